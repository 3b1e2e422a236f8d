//! Reads the settings for registries from Docker Engine's `daemon.json`: mirrors, proxies, and registries without TLS
//! or without a trusted certificate.
//!
//! The embedded engine uses the same file, because many users have these settings there already. A missing or
//! damaged file counts as empty, so it never stops a pull.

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

/// Proxy settings. They take precedence over the environment variables of the same names.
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
    ranges: Vec<Subnet>,
}

/// A range of addresses in CIDR notation, such as `10.1.0.0/16`.
#[derive(Debug, PartialEq, Eq)]
struct Subnet {
    address: IpAddr,
    prefix_bits: u32,
}

impl DaemonJson {
    /// Reads Docker Engine's `daemon.json`. Most hosts without Docker Engine have none.
    pub(crate) fn read(file: &Path) -> Self {
        let parsed: Result<Self, String> = match fs::read(file) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| error.to_string()),
            Err(error) if error.kind() == ErrorKind::NotFound => return Self::default(),
            Err(error) => Err(error.to_string()),
        };
        parsed.unwrap_or_else(|error| {
            tracing::warn!(
                "the settings for registries in {} cannot be read: {error}",
                file.display()
            );
            Self::default()
        })
    }

    /// Returns the URLs of a registry's mirrors. As in Docker Engine, only Docker Hub has mirrors.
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
            match Subnet::parse(name) {
                Some(range) => insecure.ranges.push(range),
                None => insecure.hosts.push(name.trim_end_matches('/').to_owned()),
            }
        }
        insecure
    }

    /// Returns whether a registry is listed, by its name or by one of its addresses. `registry` is a host with an
    /// optional port, and `host` is the same without the port.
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

impl Subnet {
    fn parse(text: &str) -> Option<Self> {
        let (address, prefix_bits) = text.split_once('/')?;
        let subnet = Self {
            address: address.parse().ok()?,
            prefix_bits: prefix_bits.parse().ok()?,
        };
        (subnet.prefix_bits <= subnet.address_bits()).then_some(subnet)
    }

    fn address_bits(&self) -> u32 {
        match self.address {
            IpAddr::V4(_) => 32,
            IpAddr::V6(_) => Ipv6Addr::BITS,
        }
    }

    fn contains(&self, ip: IpAddr) -> bool {
        let differing_bits = match (self.address, ip) {
            (IpAddr::V4(address), IpAddr::V4(ip)) => u128::from(address.to_bits() ^ ip.to_bits()),
            (IpAddr::V6(address), IpAddr::V6(ip)) => address.to_bits() ^ ip.to_bits(),
            (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => return false,
        };
        let host_bits = self.address_bits() - self.prefix_bits;
        differing_bits.checked_shr(host_bits).unwrap_or_default() == 0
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
        let text = r#"{"registry-mirrors": ["https://mirror.test"],
            "proxies": {"https-proxy": "http://proxy.test:3128"}}"#;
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
