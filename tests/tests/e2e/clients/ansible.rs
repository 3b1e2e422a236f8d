//! Ansible's modules for Docker Swarm. A playbook describes a state, so its second run changes
//! nothing.

use std::{fs, path::Path};

use muster_lab::require;
use muster_tests::daemon::Daemon;

use super::{Managers, client, present, said};

/// Debian's Python, for which the packages install their modules.
const PYTHON: &str = "/usr/bin/python3";

fn play(daemon: &Daemon, home: &Path) -> String {
    let output = client("ansible-playbook", daemon, home)
        .args(["--inventory", "localhost,", "--diff"])
        .args([
            "--extra-vars",
            "hostnames=host1,host2,host3 stack=stack.yml",
        ])
        .args([
            "--extra-vars",
            &format!("ansible_python_interpreter={PYTHON}"),
        ])
        .arg("playbook.yml")
        .env("ANSIBLE_LOCAL_TEMP", home)
        .env("ANSIBLE_REMOTE_TEMP", home)
        .env("LC_ALL", "C.UTF-8")
        .output();
    let output = output.expect("ansible-playbook runs");
    let printed = said(&output);
    assert!(output.status.success(), "{printed}\n{}", daemon.log());
    printed
}

#[muster_lab::test(full)]
fn a_playbook_finds_nothing_to_change_the_second_time() {
    let commands: &[&[&str]] = &[
        &["docker", "--version"],
        &["ansible-doc", "community.docker.docker_swarm_service"],
        &[PYTHON, "-c", "import docker, jsondiff, yaml"],
    ];
    require!(present(commands,));
    let managers = Managers::start();
    let daemon = &managers.cluster[0];
    let home = tempfile::tempdir().expect("a temporary directory");
    for (name, text) in [
        ("playbook.yml", include_str!("playbook.yml")),
        ("stack.yml", include_str!("stack.yml")),
    ] {
        fs::write(home.path().join(name), text).expect("a file");
    }
    let first = play(daemon, home.path());
    assert!(first.contains("changed=6 "), "{first}");
    daemon.wait_running("web", 2);
    daemon.wait_running("app_web", 2);
    let second = play(daemon, home.path());
    assert!(second.contains("changed=0 "), "{second}");
}
