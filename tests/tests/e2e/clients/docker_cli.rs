//! Docker's command line. The transcripts were recorded with Docker Swarm, so a user reads the same
//! here. The commands for the cluster itself are in [`a_cluster_is_created_and_dissolved`].

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
};

use muster_lab::{hosts::Hosts, require, wait};
use muster_tests::daemon::Daemon;
use tempfile::TempDir;

use super::{Managers, client, daemons, present, said, transcript::replay};

const TRANSCRIPTS: &[&str] = &[
    include_str!("files.txt"),
    include_str!("networks.txt"),
    include_str!("nodes.txt"),
    include_str!("services.txt"),
    include_str!("stack.txt"),
    include_str!("rejected.txt"),
];

/// Returns the different versions of the client on this machine. Debian's package has an old one.
fn versions() -> Vec<PathBuf> {
    let dirs = std::env::var("PATH").unwrap_or_default();
    let found = dirs.split(':').map(|dir| Path::new(dir).join("docker"));
    let mut versions: Vec<(Vec<u8>, PathBuf)> = Vec::new();
    for binary in found.filter(|binary| binary.is_file()) {
        let Ok(output) = Command::new(&binary).arg("--version").output() else {
            continue;
        };
        if output.status.success() && !versions.iter().any(|(known, _)| *known == output.stdout) {
            versions.push((output.stdout, binary));
        }
    }
    versions.into_iter().map(|(_, binary)| binary).collect()
}

#[muster_lab::test(full)]
fn output_reads_as_with_docker_swarm() {
    require!(present(&[&["docker", "--version"]],));
    let managers = Managers::start();
    for (number, version) in versions().iter().enumerate() {
        let home = home_of(version);
        let bin_dir = home.path().join("bin");
        // Each version calls another manager.
        let daemon = &managers.cluster[number % managers.cluster.nodes().len()];
        for transcript in TRANSCRIPTS {
            replay(transcript, daemon, &bin_dir, home.path());
        }
    }
}

/// Makes a directory for one version of the client, which is `bin/docker` there.
fn home_of(version: &Path) -> TempDir {
    eprintln!("with {}", version.display());
    let home = tempfile::tempdir().expect("a temporary directory");
    fs::write(home.path().join("stack.yml"), include_str!("stack.yml")).expect("a stack file");
    fs::create_dir(home.path().join("bin")).expect("a directory");
    symlink(version, home.path().join("bin/docker")).expect("a link");
    home
}

fn command(daemon: &Daemon, home: &TempDir) -> Command {
    let binary = home.path().join("bin/docker");
    client(&binary.to_string_lossy(), daemon, home.path())
}

/// Runs a command that must succeed, and returns its output.
fn docker(daemon: &Daemon, home: &TempDir, args: &[&str]) -> String {
    let output = command(daemon, home).args(args).output();
    let output = output.expect("docker runs");
    let printed = said(&output);
    assert!(
        output.status.success(),
        "docker {args:?}: {printed}\n{}",
        daemon.log()
    );
    printed.trim_end().to_owned()
}

/// Runs a command that must fail, and returns its message.
fn rejected(daemon: &Daemon, home: &TempDir, args: &[&str]) -> String {
    let output = command(daemon, home).args(args).output();
    let output = output.expect("docker runs");
    let printed = said(&output);
    assert!(!output.status.success(), "docker {args:?}: {printed}");
    printed
}

#[muster_lab::test(full, lease = 10)]
fn a_cluster_is_created_and_dissolved() {
    require!(present(&[&["docker", "--version"]]));
    for version in versions() {
        create_and_dissolve(home_of(&version));
    }
}

fn create_and_dissolve(home: TempDir) {
    let hosts = Hosts::make(3);
    let nodes = daemons(&hosts);
    let outside = rejected(&nodes[0], &home, &["node", "ls"]);
    assert!(
        outside.contains("This node is not a swarm manager."),
        "{outside}"
    );

    let printed = docker(&nodes[0], &home, &["swarm", "init"]);
    assert!(printed.contains("is now a manager."), "{printed}");
    join_as_printed(&nodes[1], &home, &printed);
    let printed = docker(&nodes[0], &home, &["swarm", "join-token", "manager"]);
    join_as_printed(&nodes[2], &home, &printed);
    let again = rejected(&nodes[2], &home, &["swarm", "init"]);
    assert!(
        again.contains("This node is already part of a swarm."),
        "{again}"
    );

    let shown = |format| docker(&nodes[0], &home, &["node", "ls", "--format", format]);
    let roles = "{{.Hostname}} {{.Status}} {{.ManagerStatus}}";
    wait_for(
        || shown(roles),
        "host1 Ready Leader\nhost2 Ready \nhost3 Ready Reachable",
    );
    docker(&nodes[0], &home, &["node", "promote", "host2"]);
    wait_for(
        || shown(roles),
        "host1 Ready Leader\nhost2 Ready Reachable\nhost3 Ready Reachable",
    );
    docker(&nodes[2], &home, &["node", "demote", "host2"]);
    wait_for(
        || shown(roles),
        "host1 Ready Leader\nhost2 Ready \nhost3 Ready Reachable",
    );
    wait_rejected_as_worker(&nodes[1], &home);

    rotate_worker_token(&nodes[0], &home);
    docker(&nodes[1], &home, &["swarm", "leave"]);
    // Docker Swarm lists such a node as down until it is removed.
    wait_for(|| shown("{{.Hostname}}"), "host1\nhost3");
    docker(&nodes[2], &home, &["swarm", "leave", "--force"]);
    let state = docker(
        &nodes[2],
        &home,
        &["info", "--format", "{{.Swarm.LocalNodeState}}"],
    );
    assert_eq!(state, "inactive");
}

/// The manager of a demoted host needs a moment to stop.
fn wait_rejected_as_worker(node: &Daemon, home: &TempDir) {
    wait::until("the worker to reject", || {
        let mut list = command(node, home);
        let said = said(&list.args(["service", "ls"]).output().expect("docker runs"));
        let is_worker = said.contains("This node is not a swarm manager.");
        if is_worker { Ok(()) } else { Err(said) }
    });
}

fn rotate_worker_token(node: &Daemon, home: &TempDir) {
    let token = |role| docker(node, home, &["swarm", "join-token", "--quiet", role]);
    let worker = token("worker");
    let manager = token("manager");
    docker(node, home, &["swarm", "join-token", "--rotate", "worker"]);
    assert!(token("worker") != worker && token("manager") == manager);
}

/// Runs the command that another node has printed for joining.
fn join_as_printed(node: &Daemon, home: &TempDir, said: &str) {
    let printed = said
        .lines()
        .find_map(|line| line.trim().strip_prefix("docker swarm join "));
    let words: Vec<&str> = printed
        .unwrap_or_else(|| panic!("no command in {said}"))
        .split(' ')
        .collect();
    docker(node, home, &[&["swarm", "join"], &words[..]].concat());
}

fn wait_for(mut poll: impl FnMut() -> String, expected: &str) {
    wait::until(expected, || {
        let seen = poll();
        // The command line trims trailing whitespace.
        let same = seen
            .lines()
            .map(str::trim_end)
            .eq(expected.lines().map(str::trim_end));
        if same { Ok(()) } else { Err(seen) }
    });
}
