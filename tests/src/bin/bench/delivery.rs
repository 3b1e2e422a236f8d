//! The figures of edits, images, schedules and the import. `delivery.sh` takes them.

use muster_tests::{
    busybox::ImageFiles,
    daemon::Engine,
    laptop::{Laptop, NODES},
};

/// A registry on the laptop, which all engines trust.
const REGISTRY: &str = r#"
echo "{version: 0.1, storage: {filesystem: {rootdirectory: $HOME/registry}}, http: {addr: ':5000'}}" >registry.yml
exec docker-registry serve registry.yml &>registry.log"#;

pub(crate) fn run(binary: &str, part: &str, megabytes: u64) {
    let (engine, nodes) = match part {
        "edit" => (Engine::Docker, 1),
        "edit-cluster" => (Engine::Docker, 4),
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
    // An edit is built on the last host that has an engine. In `edit-cluster`, that host leaves the cluster first.
    let host = if part.starts_with("edit") {
        nodes - 1
    } else {
        nodes
    };
    let _registry = (part == "edit-cluster").then(|| laptop.spawn(nodes, REGISTRY));
    let script = format!(
        "MEGABYTES={megabytes} NODES={nodes} LAPTOP={} ROOT='{}/..'\n{}\n{part}",
        laptop.hosts.address(nodes),
        env!("CARGO_MANIFEST_DIR"),
        include_str!("delivery.sh")
    );
    assert!(
        laptop
            .spawn(host, &script)
            .0
            .wait()
            .expect("bash exits")
            .success()
    );
}
