//! Real containers: limits, health checks and all ways to exit.

use std::collections::BTreeSet;

use muster_lab::{reserve_port, wait};
use muster_tests::{
    binary,
    daemon::Daemon,
    engine::{self, Images, inside::ContainerProcess},
};

/// Numbers of capabilities.
const CAP_CHOWN: u32 = 0;
const CAP_NET_ADMIN: u32 = 12;

/// Waits until `service ps` shows all of `words`.
fn wait_shown(daemon: &Daemon, service: &str, words: &[&str]) {
    wait::until("service ps to show the expected words", || {
        let shown = daemon.ok(&["service", "ps", "--no-trunc", service]);
        if words.iter().all(|word| shown.contains(word)) {
            Ok(())
        } else {
            Err(shown)
        }
    });
}

#[muster_lab::test(gate(embedded, docker))]
fn a_published_service_responds_from_every_replica() {
    let images = Images::make(&["1.0.0"]);
    let daemon = Daemon::cluster(binary(), engine::real());
    let port = reserve_port();
    daemon.ok(&[
        "service",
        "create",
        "--quiet",
        "--name",
        "web",
        "--replicas",
        "3",
        "-p",
        &format!("{port}:8000"),
        &images.name("1.0.0"),
    ]);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let mut seen = BTreeSet::new();
    wait::until("responses from three replicas", || {
        let response = runtime.block_on(muster_demo::load::get(
            (std::net::Ipv4Addr::LOCALHOST, port).into(),
        ));
        seen.extend(response);
        if seen.len() == 3 {
            Ok(())
        } else {
            Err(seen.clone())
        }
    });
    assert!(
        daemon
            .ok(&["service", "logs", "web"])
            .contains("listening on port 8000")
    );
}

#[muster_lab::test(gate(embedded, docker))]
fn limits_and_settings_reach_the_engine() {
    let images = Images::make(&["1.0.0"]);
    let daemon = Daemon::cluster(binary(), engine::real());
    let image = images.name("1.0.0");
    let mut create = vec!["service", "create", "--quiet", "--name", "web"];
    create.extend([
        "--limit-memory",
        "64m",
        "--limit-cpu",
        "0.5",
        "--limit-pids",
        "50",
        "--env",
        "A=b",
        "--user",
        "1000",
    ]);
    create.extend([
        "--hostname",
        "box",
        "--workdir",
        "/",
        "--read-only",
        "--cap-add",
        "NET_ADMIN",
        "--cap-drop",
        "CHOWN",
    ]);
    create.extend([
        "--ulimit",
        "nofile=100:200",
        "--mount",
        "type=tmpfs,target=/t",
        "--container-label",
        "x=y",
        &image,
    ]);
    daemon.ok(&create);
    let container = engine::containers(&daemon.cluster_id()).remove(0);
    let inside = ContainerProcess::of(&container.id).expect("the container runs");
    assert_eq!(
        inside.limit("memory", ("memory.limit_in_bytes", "memory.max")),
        (64 << 20).to_string()
    );
    assert_eq!(inside.limit("pids", ("pids.max", "pids.max")), "50");
    let cpu = inside.limit("cpu", ("cpu.cfs_quota_us", "cpu.max"));
    assert!(cpu.starts_with("50000"), "half of 100 ms: {cpu}");
    assert_eq!(inside.field("status", "NoNewPrivs:"), ["0"]);
    assert_eq!(inside.field("status", "Uid:"), ["1000"; 4]);
    assert_eq!(
        inside.field("limits", "Max open files"),
        ["100", "200", "files"]
    );
    let capabilities = inside.field("status", "CapBnd:").concat();
    let capabilities = u64::from_str_radix(&capabilities, 16).expect("a number");
    let has = |number: u32| capabilities & (1 << number) != 0;
    assert!(has(CAP_NET_ADMIN) && !has(CAP_CHOWN), "{capabilities:x}");
    let mounts = inside.read("mounts");
    let root = mounts.lines().find(|line| line.contains(" / "));
    assert!(root.is_some_and(|root| root.contains(" ro,")), "{mounts}");
    assert!(mounts.contains(" /t tmpfs "), "{mounts}");
    let environment = inside.read("environ");
    let mut environment = environment.split('\0');
    assert!(environment.any(|entry| entry == "A=b"));
    let shown = daemon.ok(&["exec", "web", "/demo-app", "echo"]);
    assert_eq!(shown, "no terminal");
}

#[muster_lab::test(full(embedded, docker))]
fn a_task_over_its_memory_limit_is_reported_as_out_of_memory() {
    let images = Images::make(&["1.0.0"]);
    let daemon = Daemon::cluster(binary(), engine::real());
    let mut create = vec![
        "service",
        "create",
        "--detach",
        "--name",
        "hungry",
        "--limit-memory",
        "16m",
    ];
    let image = images.name("1.0.0");
    create.extend(["--restart-max-attempts", "1", &image, "alloc", "64"]);
    daemon.ok(&create);
    wait_shown(&daemon, "hungry", &["Failed", "out of memory"]);
}

#[muster_lab::test(full(embedded, docker))]
fn exits_of_every_kind_are_distinguished() {
    let images = Images::make(&["1.0.0"]);
    let daemon = Daemon::cluster(binary(), engine::real());
    let image = images.name("1.0.0");
    let create = |name: &str, flags: &[&str], args: &[&str]| {
        let mut words = vec!["service", "create", "--detach", "--name", name];
        words.extend(flags);
        words.push(&image);
        words.extend(args);
        daemon.ok(&words);
    };
    create("exits", &["--restart-max-attempts", "1"], &["exit", "7"]);
    create("done", &["--restart-condition", "none"], &["exit", "0"]);
    create(
        "nocommand",
        &["--restart-max-attempts", "1", "--entrypoint", "/not/there"],
        &[],
    );
    create(
        "sick",
        &[
            "--restart-max-attempts",
            "1",
            "--env",
            "UNHEALTHY=1",
            "--health-http",
            "8000/healthz",
            "--health-interval",
            "100ms",
            "--health-retries",
            "2",
        ],
        &[],
    );
    wait_shown(&daemon, "exits", &["Failed", "exit code 7"]);
    wait_shown(&daemon, "done", &["Complete"]);
    wait_shown(&daemon, "nocommand", &["Rejected", "/not/there"]);
    wait_shown(&daemon, "sick", &["Failed", "unhealthy"]);
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_missing_image_is_retried_and_reported() {
    let daemon = Daemon::cluster(binary(), engine::real());
    // The registry refuses connections immediately, so no name has to be resolved.
    let printed = daemon.run(&[
        "service",
        "create",
        "--detach",
        "--name",
        "ghost",
        "127.0.0.1:9/ghost:1",
    ]);
    assert!(
        printed.status.success() && printed.stderr.contains("127.0.0.1:9/ghost:1"),
        "no warning: {printed:#?}"
    );
    wait::until("a second attempt", || {
        let shown = daemon.ok(&["service", "ps", "--no-trunc", "ghost"]);
        if shown.matches("could not be pulled").count() >= 2 {
            Ok(())
        } else {
            Err(shown)
        }
    });
    assert_eq!(daemon.ok(&["service", "rm", "ghost"]), "ghost");
}

#[muster_lab::test(full(embedded, docker))]
fn daemons_share_an_engine_and_touch_only_their_own() {
    let images = Images::make(&["1.0.0"]);
    let one = Daemon::cluster(binary(), engine::real());
    let other = Daemon::cluster(binary(), engine::real());
    for daemon in [&one, &other] {
        daemon.ok(&[
            "service",
            "create",
            "--quiet",
            "--name",
            "web",
            &images.name("1.0.0"),
        ]);
    }
    let before = engine::containers(&other.cluster_id());
    one.ok(&["leave", "--force"]);
    assert_eq!(engine::containers(&one.cluster_id()), []);
    assert_eq!(engine::containers(&other.cluster_id()), before);
}
