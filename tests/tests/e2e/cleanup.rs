//! `muster image prune --cluster` with a real registry.

use muster_lab::{require, wait};
use muster_tests::{
    binary,
    daemon::{Daemon, Engine},
    engine::{self, Images},
    registry::{self, Registry},
};

#[muster_lab::test(gate(embedded), full(docker))]
fn a_clean_up_keeps_what_specs_need_and_what_cannot_be_pulled() {
    require!(registry::present());
    let mut registry = Registry::start();
    let versions = ["1", "2", "3", "foreign"];
    let pushed = versions.map(|version| registry.push(version, "app", version));
    let pulled = versions.map(|version| registry.name(&format!("app:{version}")));
    let loaded = Images::make(&["used", "unused"]);
    let daemon = Daemon::cluster(binary(), engine::real());
    let muster = |line: String| daemon.ok(&line.split(' ').collect::<Vec<_>>());

    muster(format!("image pull {}", pulled[3]));
    muster(format!(
        "service create --quiet --name web --update-monitor 100ms {}",
        loaded.name("used")
    ));
    for image in &pulled[..3] {
        muster(format!("service update --quiet --image {image} web"));
    }
    wait::until("the earlier tasks to stop", || {
        let states = muster("service ps --format {{.CurrentState}} web".to_owned());
        let stopped = states.lines().filter(|state| state.starts_with("Shutdown"));
        (stopped.count() == 3).then_some(()).ok_or(states.clone())
    });
    let held = || {
        let pulled = pushed.iter().map(|image| image.id.clone());
        let all = pulled.chain(["used", "unused"].map(|version| loaded.name(version)));
        all.map(|name| engine::image_id(&name).is_some())
            .collect::<Vec<_>>()
    };
    let counts = |table: &str| {
        let row = table.lines().find(|row| row.ends_with("done"));
        let cells = row.expect("a node is done").split_whitespace().rev();
        let cells: Vec<&str> = cells.skip(2).take(2).collect();
        format!("{} containers, {} images", cells[1], cells[0])
    };

    let table = muster("image prune --cluster --force".to_owned());
    assert_eq!(counts(&table), "3 containers, 1 images", "{table}");
    assert_eq!(held(), [false, true, true, true, true, true]);
    assert_eq!(engine::containers(&daemon.cluster_id()).len(), 1);
    wait::until("the logs to leave out the removed containers", || {
        let logs = daemon.run(&["service", "logs", "web"]);
        let is_clean = logs.status.success() && logs.stderr.is_empty();
        is_clean.then_some(()).ok_or(logs)
    });

    let mut absent = Daemon::start(binary(), Engine::Sim);
    absent.join(&daemon, "worker");
    absent.kill();
    let printed = daemon.run(&["image", "prune", "--cluster", "--all", "--force"]);
    assert_eq!(printed.status.code(), Some(1), "{printed:?}");
    assert!(printed.stdout.contains("unreachable"), "{printed:?}");
    assert_eq!(counts(&printed.stdout), "0 containers, 1 images");
    assert_eq!(held(), [false, true, true, true, false, true]);
}

#[muster_lab::test(full(embedded), lease = 15)]
fn the_pushed_images_of_a_removed_stack_free_their_space_at_once() {
    use muster_tests::{busybox, daemon::Engine, laptop::Laptop};

    require!(busybox::present());
    let laptop = Laptop::new(binary(), &Engine::Embedded, 1);
    for version in ["1", "2", "3"] {
        let files = busybox::ImageFiles::default().file("version", 0o644, version.as_bytes());
        let image = files.into_image("app:1", &serde_json::json!({}));
        let archive = image.archive("app:1").expect("an archive");
        std::fs::write(laptop.home().join(version), archive).expect("a file");
    }
    laptop.write("compose.yml", "services: {web: {image: preview_web}}");
    laptop.ok(
        "blobs() { find {$DATA0,$DATA1,$DATA2}/agent/blobs -type f | wc -l; }
        for version in 1 2; do admin image push --archive $version preview_web; done
        admin image push --archive 3 tool:1; [ $(blobs) = 18 ]
        admin stack deploy -c compose.yml preview
        admin image prune --cluster --force 2>&1 | grep '1 pushed image removed, .*MiB free again$'; [ $(blobs) = 12 ]
        admin image rm --cluster tool:1; [ $(blobs) = 6 ]
        admin image prune --cluster --all --force; [ $(blobs) = 6 ]
        admin stack rm preview; admin image prune --cluster --force; [ $(blobs) = 6 ]
        admin image prune --cluster --all --force; [ $(blobs) = 0 ]; admin status",
    );
}
