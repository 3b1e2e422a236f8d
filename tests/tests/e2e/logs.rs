//! The merged logs of a stack, with simulated containers.

use std::{collections::BTreeSet, fs, process::Stdio};

use muster_lab::wait;
use muster_tests::{
    binary,
    cluster::Cluster,
    daemon::{Daemon, Engine},
};

/// Deploys the stack `shop` with the services `s0`, `s1` and so on. Each logs `from` and its name.
fn deploy(daemon: &Daemon, services: usize, replicas: usize) {
    let mut text = "services:\n".to_owned();
    for n in 0..services {
        text.push_str(&format!(
            "  s{n}: {{image: 'sim:1', scale: {replicas}, environment: {{MUSTER_SIM_LOG: from \
             s{n}}}}}\n"
        ));
    }
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("compose.yml");
    fs::write(&file, text).expect("a file");
    let file = file.to_str().expect("UTF-8");
    daemon.ok(&["stack", "deploy", "--quiet", "-c", file, "shop"]);
}

#[muster_lab::test(gate)]
fn the_logs_of_100_services_on_one_node_are_complete() {
    let daemon = Daemon::cluster(binary(), Engine::Sim);
    deploy(&daemon, 100, 2);
    let tasks = |services: &[&str]| {
        let logs = daemon.ok(&[&["stack", "logs", "--no-task-ids", "shop"][..], services].concat());
        let lines = logs.lines().filter(|line| line.contains("| from s"));
        lines
            .filter_map(|line| Some(line.split_once('@')?.0.to_owned()))
            .collect::<BTreeSet<_>>()
    };
    assert_eq!(tasks(&[]).len(), 200);
    assert_eq!(tasks(&["--search", "FROM S7"]).len(), 22);
    assert_eq!(Vec::from_iter(tasks(&["s7"])), ["shop_s7.1", "shop_s7.2"]);
}

#[muster_lab::test(full)]
fn a_followed_stack_gains_services_before_and_after_a_leader_change() {
    let mut cluster = Cluster::of(binary(), 3);
    cluster.wait_ready(0);
    let leader = cluster.leader();
    let via = cluster.after(leader);
    deploy(&cluster[via], 1, 1);
    let file = tempfile::NamedTempFile::new().expect("a file");
    let mut follow = cluster[via]
        .muster(&["stack", "logs", "--follow", "shop"])
        .stdout(file.reopen().expect("the file"))
        .stderr(Stdio::null())
        .spawn()
        .expect("muster runs");
    let shows = |line: &str| {
        wait::until(line, || {
            let text = fs::read_to_string(file.path()).expect("the file");
            if text.contains(line) {
                Ok(())
            } else {
                Err(text)
            }
        });
    };
    shows("| from s0");
    deploy(&cluster[via], 2, 1);
    shows("| from s1");
    cluster[leader].kill();
    cluster[leader].restart();
    cluster.wait_ready(via);
    deploy(&cluster[via], 3, 1);
    shows("| from s2");
    follow
        .kill()
        .and_then(|()| follow.wait())
        .expect("it is ours");
}
