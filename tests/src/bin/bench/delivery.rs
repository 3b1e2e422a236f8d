//! The figures of images, schedules and the import. `delivery.sh` takes them on a laptop beside the hosts.

use muster_tests::{
    busybox::ImageFiles,
    daemon::Engine,
    laptop::{Laptop, NODES},
};

pub(crate) fn run(binary: &str, part: &str) {
    let (engine, nodes) = match part {
        "images" => (Engine::Docker, 5),
        "switch" => (Engine::Docker, NODES),
        _ => (Engine::Sim, NODES),
    };
    let laptop = Laptop::with_nodes(binary, &engine, nodes, 1);
    std::fs::write(
        laptop.home().join("root.tar"),
        ImageFiles::default()
            .into_image("box:1", &serde_json::json!({}))
            .layer,
    )
    .expect("a file");
    let script = format!(
        "NODES={nodes} LAPTOP={} ROOT='{}/..'\n{}\n{part}",
        laptop.hosts.address(nodes),
        env!("CARGO_MANIFEST_DIR"),
        include_str!("delivery.sh")
    );
    assert!(
        laptop
            .spawn(nodes, &script)
            .0
            .wait()
            .expect("bash exits")
            .success()
    );
}
