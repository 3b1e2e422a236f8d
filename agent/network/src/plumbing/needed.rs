//! Addresses that this host needs without having a route of its own to them: DNS servers, registries and
//! proxies. A network that contains one would cut the host off from it.
//!
//! Names are resolved through `/etc/hosts` only, because this runs with every change of a network.

use std::{collections::BTreeSet, env, fs, net::Ipv4Addr};

use serde_json::Value;

const RESOLV_CONFS: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];
const PROXY_VARIABLES: [&str; 4] = ["HTTP_PROXY", "HTTPS_PROXY", "http_proxy", "https_proxy"];

pub(super) fn addresses() -> BTreeSet<Ipv4Addr> {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let mut servers = in_daemon_json(&read("/etc/docker/daemon.json"));
    for text in RESOLV_CONFS.map(read) {
        let lines = text
            .lines()
            .filter_map(|line| line.trim().strip_prefix("nameserver"));
        servers.extend(lines.filter_map(|rest| Some(rest.split_whitespace().next()?.to_owned())));
    }
    let with_certificates = fs::read_dir("/etc/docker/certs.d")
        .into_iter()
        .flatten()
        .flatten();
    servers.extend(with_certificates.filter_map(|entry| entry.file_name().into_string().ok()));
    servers.extend(
        PROXY_VARIABLES
            .into_iter()
            .filter_map(|name| env::var(name).ok()),
    );
    resolve(&servers, || read("/etc/hosts"))
}

fn in_daemon_json(text: &str) -> Vec<String> {
    let settings: Value = serde_json::from_str(text).unwrap_or_default();
    let lists =
        ["insecure-registries", "registry-mirrors", "dns"].map(|key| settings[key].as_array());
    let proxies = ["http-proxy", "https-proxy"].map(|key| &settings["proxies"][key]);
    let all = lists
        .into_iter()
        .flatten()
        .flatten()
        .chain(proxies)
        .filter_map(Value::as_str);
    // A range of insecure registries names no server.
    let servers = all.filter(|entry| entry.contains("://") || !entry.contains('/'));
    servers.map(str::to_owned).collect()
}

/// `servers` are URLs, or hosts with an optional port.
fn resolve(servers: &[String], hosts_file: impl FnOnce() -> String) -> BTreeSet<Ipv4Addr> {
    let mut addresses = BTreeSet::new();
    let mut names = BTreeSet::new();
    for server in servers {
        let rest = server
            .split_once("://")
            .map_or(server.as_str(), |(_, rest)| rest);
        let rest = rest.rsplit_once('@').map_or(rest, |(_, rest)| rest);
        let host = rest.split([':', '/']).next().unwrap_or_default();
        match host.parse() {
            Ok(address) => addresses.insert(address),
            Err(_name) => names.insert(host),
        };
    }
    if !names.is_empty() {
        for line in hosts_file().lines() {
            let mut words = line
                .split('#')
                .next()
                .unwrap_or_default()
                .split_whitespace();
            let address = words.next().and_then(|word| word.parse::<Ipv4Addr>().ok());
            addresses.extend(address.filter(|_| words.any(|name| names.contains(name))));
        }
    }
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registries_mirrors_and_proxies_are_needed() {
        let servers = in_daemon_json(
            r#"{"insecure-registries": ["10.64.0.5:5000", "10.0.0.0/8", "registry.lan"], "bip": "10.1.0.1/24",
                "registry-mirrors": ["https://10.64.16.5/v2"], "proxies": {"https-proxy": "http://a:b@10.64.32.5:3128"}}"#,
        );
        let hosts = || "10.64.48.5 other registry.lan\n10.64.0.9 db # registry.lan\n".to_owned();
        let found: Vec<String> = resolve(&servers, hosts)
            .iter()
            .map(ToString::to_string)
            .collect();
        assert_eq!(
            found,
            ["10.64.0.5", "10.64.16.5", "10.64.32.5", "10.64.48.5"]
        );
    }
}
