//! The settings for registries in Docker Engine's `daemon.json`: mirrors, proxies, and registries without TLS
//! or without a trusted certificate. Users have written them down there already.

use std::{
    fs,
    io::ErrorKind,
    net::{IpAddr, Ipv6Addr},
    path::Path,
};

use muster_types::registry::Registry;
use serde::Deserialize;

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct DaemonJson {
    insecure_registries: Vec<String>,
    registry_mirrors: Vec<String>,
    pub(super) proxies: Proxies,
}

/// They have priority over the variables of the same names.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct Proxies {
    pub(super) http_proxy: String,
    pub(super) https_proxy: String,
    pub(super) no_proxy: String,
}

/// The registries in `insecure-registries`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct InsecureRegistries {
    /// `host` or `host:port`, in lower case.
    hosts: Vec<String>,
    ranges: Vec<Range>,
}

/// Addresses that begin with the same bits.
#[derive(Debug, PartialEq, Eq)]
struct Range {
    first: IpAddr,
    prefix: u32,
}

impl DaemonJson {
    /// Reads Docker Engine's `daemon.json`. Most hosts without Docker Engine have none.
    pub(crate) fn read(file: &Path) -> Self {
        let text = match fs::read(file) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Self::default(),
            text => text,
        };
        let parsed = text
            .map_err(|error| error.to_string())
            .and_then(|text| serde_json::from_slice(&text).map_err(|error| error.to_string()));
        parsed.unwrap_or_else(|error| {
            tracing::warn!(
                "the settings for registries in {} cannot be read: {error}",
                file.display()
            );
            Self::default()
        })
    }

    /// Returns URLs. As in Docker Engine, only Docker Hub has mirrors.
    pub(super) fn mirrors_of(&self, registry: &Registry) -> &[String] {
        if *registry == Registry::docker_hub() {
            &self.registry_mirrors
        } else {
            &[]
        }
    }

    pub(super) fn insecure(&self) -> InsecureRegistries {
        InsecureRegistries::of(&self.insecure_registries)
    }
}

impl InsecureRegistries {
    fn of(registries: &[String]) -> Self {
        let mut insecure = Self::default();
        for registry in registries {
            let registry = registry.to_ascii_lowercase();
            // Docker Engine ignores schemes.
            let name = registry
                .split_once("://")
                .map_or(&*registry, |(_, name)| name);
            match Range::parse(name) {
                Some(range) => insecure.ranges.push(range),
                None => insecure.hosts.push(name.trim_end_matches('/').to_owned()),
            }
        }
        insecure
    }

    /// `registry` is a host with an optional port, and `host` the same without the port.
    pub(crate) async fn contains(&self, registry: &str, host: &str) -> bool {
        if self.hosts.iter().any(|name| name == registry) {
            return true;
        }
        if self.ranges.is_empty() {
            return false;
        }
        let in_range = |ip: IpAddr| self.ranges.iter().any(|range| range.contains(ip));
        match host.parse() {
            Ok(ip) => in_range(ip),
            Err(_) => match tokio::net::lookup_host((host, 0)).await {
                Ok(mut addresses) => addresses.any(|address| in_range(address.ip())),
                Err(_) => false,
            },
        }
    }
}

impl Range {
    fn parse(text: &str) -> Option<Self> {
        let (first, prefix) = text.split_once('/')?;
        let first = first.parse().ok()?;
        let prefix = prefix.parse().ok()?;
        let range = Self { first, prefix };
        (prefix <= range.bits()).then_some(range)
    }

    fn bits(&self) -> u32 {
        match self.first {
            IpAddr::V4(_) => 32,
            IpAddr::V6(_) => Ipv6Addr::BITS,
        }
    }

    fn contains(&self, ip: IpAddr) -> bool {
        let different = match (self.first, ip) {
            (IpAddr::V4(first), IpAddr::V4(ip)) => u128::from(first.to_bits() ^ ip.to_bits()),
            (IpAddr::V6(first), IpAddr::V6(ip)) => first.to_bits() ^ ip.to_bits(),
            (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => return false,
        };
        let rest = self.bits() - self.prefix;
        different.checked_shr(rest).unwrap_or_default() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> InsecureRegistries {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("daemon.json");
        fs::write(&file, text).expect("written");
        DaemonJson::read(&file).insecure()
    }

    #[tokio::test]
    async fn hosts_ports_and_ranges_are_listed() {
        let insecure = read(
            r#"{"debug": true, "insecure-registries":
                ["Registry.lan:5000", "http://old.lan", "10.1.0.0/16", "fd00::/8", "192.168.7.7/32"]}"#,
        );
        for (registry, host, listed) in [
            ("registry.lan:5000", "registry.lan", true),
            ("registry.lan", "registry.lan", false),
            ("old.lan", "old.lan", true),
            ("10.1.255.1:5000", "10.1.255.1", true),
            ("10.2.0.1:5000", "10.2.0.1", false),
            ("[fd12::1]:5000", "fd12::1", true),
            ("[fe80::1]:5000", "fe80::1", false),
            ("192.168.7.7", "192.168.7.7", true),
            ("192.168.7.6", "192.168.7.6", false),
        ] {
            assert_eq!(
                insecure.contains(registry, host).await,
                listed,
                "{registry}"
            );
        }
        let all = read(r#"{"insecure-registries": ["0.0.0.0/0"]}"#);
        assert!(all.contains("8.8.8.8", "8.8.8.8").await);
        // A name counts by its address.
        assert!(all.contains("localhost:5000", "localhost").await);
    }

    #[test]
    fn missing_and_damaged_files_list_nothing() {
        assert_eq!(
            DaemonJson::read(Path::new("/none")).insecure(),
            InsecureRegistries::default()
        );
        for text in ["", "{", "[]", r#"{"insecure-registries": 5}"#, "{}"] {
            assert_eq!(read(text), InsecureRegistries::default(), "{text}");
        }
    }

    #[test]
    fn mirrors_are_for_docker_hub_alone() {
        let text = r#"{"registry-mirrors": ["https://mirror.test"], "proxies": {"https-proxy": "http://proxy.test:3128"}}"#;
        let settings: DaemonJson = serde_json::from_str(text).expect("settings");
        assert_eq!(
            settings.mirrors_of(&Registry::docker_hub()),
            ["https://mirror.test"]
        );
        assert!(
            settings
                .mirrors_of(&Registry::of_image("registry.test/app"))
                .is_empty()
        );
        assert_eq!(settings.proxies.https_proxy, "http://proxy.test:3128");
    }
}
