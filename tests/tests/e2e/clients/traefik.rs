//! Traefik is in no package of Debian, so its requests are repeated here as versions 2.11.2, 3.0.0 and 3.6.12
//! made them. The addresses are found in the responses as Traefik finds them.

use std::{collections::BTreeSet, os::unix::net::UnixStream};

use muster_lab::{require, wait};
use muster_tests::daemon::Daemon;
use serde_json::Value;

use super::{Managers, docker_socket, http, present};

fn connect(daemon: &Daemon) -> UnixStream {
    UnixStream::connect(docker_socket(daemon)).expect("the daemon listens")
}

fn list(response: &Value) -> &[Value] {
    response.as_array().expect("a list")
}

/// Returns the addresses of a service's servers. `version` begins each path.
fn servers(daemon: &Daemon, version: &str, label: &str) -> BTreeSet<String> {
    let get = |path: &str| http::get(connect(daemon), &format!("/{version}/{path}"));
    let services = get("services");
    assert!(get("version")["ApiVersion"].is_string());
    let networks = get("networks?filters=%7B%22scope%22%3A%7B%22swarm%22%3Atrue%7D%7D");
    let networks: BTreeSet<&str> = list(&networks)
        .iter()
        .filter_map(|network| network["Id"].as_str())
        .collect();
    let mut servers = BTreeSet::new();
    for service in list(&services) {
        let id = service["ID"].as_str().expect("a service has an id");
        let tasks = get(&format!(
            "tasks?filters=%7B%22desired-state%22%3A%7B%22running%22%3Atrue%7D%2C%22service%22%3A%\
             7B%22{id}%22%3Atrue%7D%7D"
        ));
        for task in list(&tasks) {
            let node = task["NodeID"].as_str().expect("the task has a node");
            // Only new versions inspect the node.
            if version != "v1.24" {
                let node = get(&format!("nodes/{node}"));
                assert!(node["Status"]["Addr"].is_string(), "{node}");
            }
            if task["Status"]["State"] != "running" || service["Spec"]["Labels"][label] != "true" {
                continue;
            }
            let attached = list(&task["NetworksAttachments"]).iter();
            let shared = attached.filter(|attached| {
                let network = attached["Network"]["ID"].as_str().unwrap_or_default();
                networks.contains(network)
            });
            servers.extend(shared.filter_map(|attached| {
                let address = attached["Addresses"][0].as_str()?;
                // Without its prefix length it is no address for Traefik.
                Some(address.split_once('/')?.0.to_owned())
            }));
        }
    }
    servers
}

#[muster_lab::test(gate)]
fn traefik_finds_the_addresses_of_tasks() {
    require!(present(&[]));
    let managers = Managers::start();
    let daemon = &managers.cluster[1];
    daemon.ok(&["network", "create", "back"]);
    for (name, label) in [
        ("shop", "traefik.enable=true"),
        ("other", "traefik.enable=false"),
    ] {
        let flags = [
            "--network",
            "back",
            "--replicas",
            "2",
            "--label",
            label,
            "alpine",
        ];
        daemon.ok(&[
            &["service", "create", "--quiet", "--name", name],
            &flags[..],
        ]
        .concat());
    }

    let (head, body) = http::send(connect(daemon), "HEAD /_ping");
    let head = head.to_lowercase();
    assert!(
        head.contains(" 200 ok") && body.is_empty(),
        "{head}\n{body}"
    );
    let newest = head
        .lines()
        .find_map(|line| line.strip_prefix("api-version: "));
    let newest = format!("v{}", newest.expect("a header with the version"));
    let mut found = Vec::new();
    for version in ["v1.24", "v1.41", &newest] {
        found.push(wait::until("an address for each task", || {
            let servers = servers(daemon, version, "traefik.enable");
            if servers.len() == 2 {
                Ok(servers)
            } else {
                Err(servers)
            }
        }));
    }
    assert!(found.windows(2).all(|pair| pair[0] == pair[1]), "{found:?}");
}
