//! The data directory after a kill of the daemon, and damaged or incomplete ones. The daemon rejects
//! those with a way out, and never starts with an empty state instead.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use muster_tests::{
    binary,
    daemon::{Daemon, Engine},
};

fn stopped_cluster() -> Daemon {
    let mut daemon = Daemon::cluster(binary(), Engine::Sim);
    daemon.ok(&["service", "create", "--quiet", "--name", "kept", "sim:1"]);
    daemon.stop();
    daemon
}

/// Returns the largest file below a directory. It is the log's only segment.
fn largest_file(dir: &Path) -> std::path::PathBuf {
    let mut dirs = vec![dir.to_owned()];
    let mut largest = (0, dir.to_owned());
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap()) {
            let length = entry.metadata().unwrap().len();
            if entry.path().is_dir() {
                dirs.push(entry.path());
            } else if length > largest.0 {
                largest = (length, entry.path());
            }
        }
    }
    largest.1
}

#[muster_lab::test(gate)]
fn a_store_cut_short_is_rejected_and_left_alone() {
    let mut daemon = stopped_cluster();
    let file = largest_file(&daemon.data_dir().join("manager/log"));
    fs::File::options()
        .write(true)
        .open(&file)
        .unwrap()
        .set_len(0)
        .unwrap();
    let said = daemon.rejects_to_start();
    assert!(
        said.contains("is damaged") && said.contains("join again with a token"),
        "{said}"
    );
    assert_eq!(
        fs::metadata(&file).unwrap().len(),
        0,
        "the daemon wrote to a store it rejected"
    );
}

#[muster_lab::test(gate)]
fn a_store_that_is_gone_is_rejected() {
    let mut daemon = stopped_cluster();
    fs::remove_dir_all(daemon.data_dir().join("manager")).unwrap();
    let said = daemon.rejects_to_start();
    assert!(
        said.contains("missing") && said.contains("join again with a token"),
        "{said}"
    );
}

#[muster_lab::test(gate)]
fn a_lost_membership_record_is_rejected() {
    let mut daemon = stopped_cluster();
    fs::remove_file(daemon.data_dir().join("member/node.json")).unwrap();
    let said = daemon.rejects_to_start();
    assert!(said.contains("holds the state of a cluster"), "{said}");
}

#[muster_lab::test(gate)]
fn a_directory_of_another_format_is_rejected() {
    let mut daemon = stopped_cluster();
    fs::write(
        daemon.data_dir().join("FORMAT"),
        "muster data folder, format 99\n",
    )
    .unwrap();
    let said = daemon.rejects_to_start();
    assert!(said.contains("run the version that wrote it"), "{said}");
}

#[muster_lab::test(gate)]
fn a_directory_that_is_a_file_is_rejected() {
    let mut daemon = stopped_cluster();
    fs::remove_dir_all(daemon.data_dir()).unwrap();
    fs::write(daemon.data_dir(), "no directory").unwrap();
    fs::set_permissions(daemon.data_dir(), fs::Permissions::from_mode(0o400)).unwrap();
    let said = daemon.rejects_to_start();
    assert!(
        said.contains("cannot write to the data directory"),
        "{said}"
    );
}

#[muster_lab::test(gate)]
fn two_daemons_do_not_share_a_directory() {
    let daemon = Daemon::start(binary(), Engine::Sim);
    let output = std::process::Command::new(binary())
        .args(["daemon", "--engine", "sim", "--listen-addr", "127.0.0.1:0"])
        .arg("--data-dir")
        .arg(daemon.data_dir())
        .arg("--socket")
        .arg(daemon.dir.join("other.sock"))
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1));
    assert!(
        said.contains("another daemon uses the data directory"),
        "{said}"
    );
}

#[muster_lab::test(gate)]
fn acknowledged_writes_survive_a_kill() {
    let mut daemon = Daemon::cluster(binary(), Engine::Sim);
    for round in 0..5 {
        daemon.ok(&[
            "service",
            "create",
            "--detach",
            "--name",
            &format!("s{round}"),
            "--replicas",
            "0",
            "sim:1",
        ]);
        daemon.kill();
        daemon.restart();
    }
    let mut names: Vec<String> = daemon
        .ok(&["service", "ls", "--format", "{{.Name}}"])
        .lines()
        .map(str::to_owned)
        .collect();
    names.sort();
    assert_eq!(names, ["s0", "s1", "s2", "s3", "s4"]);
}
