//! Clients that people use with Docker Swarm, against a cluster of three test hosts. They speak
//! Docker's API at the socket of a manager and know nothing about Muster.

mod ansible;
mod autolock;
mod docker_cli;
mod docker_py;
mod http;
mod kept;
mod prometheus;
mod sockets;
mod traefik;
mod transcript;

use std::{
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
};

use muster_lab::hosts::{self, Hosts};
use muster_tests::{
    binary,
    cluster::Cluster,
    daemon::{Daemon, DaemonAddress, Engine},
};

/// Sets the name of the host before the daemon starts. Network namespaces share the machine's name.
const NAMED: &str = r#"hostname "$0" && exec "$@""#;

/// Checks that this machine can make test hosts, and has the commands.
fn present(commands: &[&[&str]]) -> Result<(), String> {
    hosts::present()?;
    commands
        .iter()
        .try_for_each(|words| muster_lab::require::command(words))
}

/// Starts a daemon on each of three hosts, `host1` to `host3`.
fn daemons(hosts: &Hosts) -> Vec<Daemon> {
    let start = |number: usize| {
        let DaemonAddress {
            mut prefix,
            listen,
            address,
        } = hosts.place(number);
        let name = format!("host{}", number + 1);
        prefix.extend(["unshare", "--uts", "sh", "-c", NAMED, &name].map(Into::into));
        let place = DaemonAddress {
            prefix,
            listen,
            address,
        };
        Daemon::start_at(binary(), Engine::Sim, place)
    };
    (0..hosts.count()).map(start).collect()
}

/// Three managers on test hosts.
struct Managers {
    // Fields are dropped in this order.
    cluster: Cluster,
    _hosts: Hosts,
}

impl Managers {
    fn start() -> Self {
        let hosts = Hosts::make(3);
        let cluster = Cluster::form(daemons(&hosts), hosts.count());
        cluster.wait_ready(0);
        Self {
            cluster,
            _hosts: hosts,
        }
    }
}

fn docker_socket(daemon: &Daemon) -> PathBuf {
    daemon.socket().with_file_name("docker.sock")
}

/// Prepares a client that finds the daemon as it finds Docker Engine. It keeps its own files in
/// `home`.
fn client(binary: &str, daemon: &Daemon, home: &Path) -> Command {
    let mut command = Command::new(binary);
    for name in [
        "DOCKER_CONTEXT",
        "DOCKER_TLS_VERIFY",
        "DOCKER_CERT_PATH",
        "DOCKER_API_VERSION",
    ] {
        command.env_remove(name);
    }
    command
        .env(
            "DOCKER_HOST",
            format!("unix://{}", docker_socket(daemon).display()),
        )
        .env("DOCKER_CONFIG", home)
        .env("HOME", home)
        .current_dir(home)
        .stdin(Stdio::null());
    command
}

/// Returns everything that a command has printed, and its exit code if that is not 0.
fn said(output: &Output) -> String {
    let mut text = String::from_utf8_lossy(&output.stdout).into_owned();
    text += &String::from_utf8_lossy(&output.stderr);
    match output.status.code() {
        Some(0) => text,
        code => format!("{}\n[exit {}]\n", text.trim_end(), code.unwrap_or(-1)),
    }
}
