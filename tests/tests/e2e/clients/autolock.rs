//! The docker command with managers that need a key after each start.

use std::{
    io::Write,
    process::{Output, Stdio},
};

use muster_tests::{
    binary,
    daemon::{Daemon, Engine},
};
use tempfile::TempDir;

use super::{client, said};

fn docker(daemon: &Daemon, home: &TempDir, args: &[&str], input: &str) -> Output {
    let mut command = client("docker", daemon, home.path());
    command.args(args).stdin(Stdio::piped());
    let mut child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("docker runs");
    // Most commands exit without reading it.
    let _ = child
        .stdin
        .take()
        .map(|mut stdin| stdin.write_all(input.as_bytes()));
    child.wait_with_output().expect("docker runs")
}

#[muster_lab::test(full)]
fn docker_unlocks_a_manager() {
    muster_lab::require!(muster_lab::require::command(&["docker", "--version"]));
    let home = tempfile::tempdir().expect("a temporary directory");
    let mut daemon = Daemon::start(binary(), Engine::Sim);
    let ok = |daemon: &Daemon, args: &[&str]| {
        let output = docker(daemon, &home, args, "");
        assert!(output.status.success(), "{args:?}: {}", said(&output));
        said(&output).trim_end().to_owned()
    };
    let printed = ok(&daemon, &["swarm", "init", "--autolock"]);
    let key = ok(&daemon, &["swarm", "unlock-key", "--quiet"]);
    assert!(
        printed.contains(&key) && printed.contains("docker swarm unlock"),
        "{printed}"
    );
    daemon.stop();
    daemon.restart();
    let state = ["info", "--format", "{{.Swarm.LocalNodeState}}"];
    assert_eq!(ok(&daemon, &state), "locked");
    let rejected = said(&docker(&daemon, &home, &["node", "ls"], ""));
    assert!(rejected.contains("Swarm is encrypted"), "{rejected}");
    let wrong = said(&docker(
        &daemon,
        &home,
        &["swarm", "unlock"],
        "MSTKEY-1-x\n",
    ));
    assert!(wrong.contains("invalid key provided"), "{wrong}");
    let unlocked = docker(&daemon, &home, &["swarm", "unlock"], &format!("{key}\n"));
    assert!(unlocked.status.success(), "{}", said(&unlocked));
    assert_eq!(ok(&daemon, &state), "active");

    let rotated = ok(&daemon, &["swarm", "unlock-key", "--rotate", "--quiet"]);
    assert_ne!(rotated, key);
    ok(&daemon, &["swarm", "update", "--autolock=false"]);
    let none = said(&docker(&daemon, &home, &["swarm", "unlock-key"], ""));
    assert!(none.contains("no unlock key is set"), "{none}");
}
