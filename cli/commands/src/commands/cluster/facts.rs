//! The facts of a host on which `cluster setup` and `cluster upgrade` decide.

use std::{collections::BTreeMap, net::IpAddr};

use muster_types::parse::{self, Address};

use super::packages::{PackageFormat, Version};
use crate::format::text::one_line;

/// Prints what [`HostFacts::parse`] reads.
pub(super) const SCRIPT: &str = include_str!("facts.sh");

#[derive(Clone, Debug, Default)]
pub struct HostFacts {
    /// The output of `uname -s`.
    pub kernel: String,
    /// The output of `uname -m`.
    pub machine: String,
    /// The name of the distribution, for messages.
    pub system: String,
    /// The format that the distribution installs.
    pub native_format: PackageFormat,
    /// The kernel's boot id and the network namespace. Two addresses with one identity lead to one host.
    pub identity: String,
    pub has_systemd: bool,
    /// The format from which muster was installed.
    pub installed_format: Option<PackageFormat>,
    /// The version of the installed binary.
    pub version: Option<Version>,
    /// Whether the daemon responds at its usual socket.
    pub is_running: bool,
    /// Whether the usual data directory belongs to a node.
    pub has_node_data: bool,
    /// Whether an installation has begun and not succeeded.
    pub is_interrupted: bool,
    /// The ids in the usual data directory. Empty if it belongs to no node.
    pub cluster_id: String,
    pub node_id: String,
    /// What `cluster upgrade` has stored until the node returns. Empty if no upgrade has begun.
    pub upgrade_baseline: String,
    /// The daemon's own `--advertise-addr`.
    pub configured_address: Option<Address>,
    /// The host's address at which the ssh connection has arrived.
    pub ssh_address: Option<IpAddr>,
    /// The IPv4 address of the interface that leads to other networks.
    pub outward_address: Option<IpAddr>,
    pub firewall: Option<Firewall>,
}

/// A firewall that drops or rejects incoming connections by default.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Firewall {
    Ufw,
    /// Has the zone of the interface that leads to other networks.
    Firewalld(String),
    Iptables,
    /// Has the family, the table and the name of the chain, such as `inet filter input`.
    Nftables(String),
}

impl Firewall {
    fn parse(value: &str) -> Option<Self> {
        let (name, detail) = value.split_once(' ').unwrap_or((value, ""));
        match name {
            "ufw" => Some(Self::Ufw),
            "firewalld" => Some(Self::Firewalld(one_line(detail))),
            "iptables" => Some(Self::Iptables),
            "nftables" => Some(Self::Nftables(one_line(detail))),
            _ => None,
        }
    }
}

impl HostFacts {
    pub(super) fn parse(output: &str) -> Self {
        let values: BTreeMap<&str, &str> = output
            .lines()
            .filter_map(|line| line.split_once('='))
            .collect();
        let value = |name: &str| values.get(name).map_or("", |value| value.trim());
        let is_debian = value("family")
            .split(' ')
            .any(|id| id == "debian" || id == "ubuntu");
        Self {
            kernel: one_line(value("kernel")),
            machine: one_line(value("machine")),
            system: one_line(value("system")),
            native_format: if is_debian {
                PackageFormat::Deb
            } else {
                PackageFormat::Archive
            },
            identity: value("identity").to_owned(),
            has_systemd: value("systemd") == "yes",
            installed_format: match value("installed") {
                "deb" => Some(PackageFormat::Deb),
                "archive" => Some(PackageFormat::Archive),
                _ => None,
            },
            version: value("version").parse().ok(),
            is_running: value("running") == "yes",
            has_node_data: value("member") == "yes",
            is_interrupted: value("interrupted") == "yes",
            cluster_id: value("cluster_id").to_owned(),
            node_id: value("node_id").to_owned(),
            upgrade_baseline: value("baseline").to_owned(),
            configured_address: parse::address(value("configured_address")).ok(),
            ssh_address: value("ssh_address").parse().ok(),
            outward_address: value("outward_address").parse().ok(),
            firewall: Firewall::parse(value("firewall")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn facts_are_read_and_empty_values_are_absent() {
        let facts = HostFacts::parse(
            "kernel=Linux\nmachine=aarch64\nfamily=linuxmint ubuntu\nsystemd=yes\nversion=\nconfigured_address=\n\
             ssh_address=10.0.0.1\nfirewall=nftables inet filter input\n",
        );
        assert_eq!(facts.native_format, PackageFormat::Deb);
        assert!(facts.has_systemd && !facts.is_running);
        assert_eq!(facts.version, None);
        assert!(facts.configured_address.is_none());
        assert_eq!(facts.ssh_address, Some([10, 0, 0, 1].into()));
        assert_eq!(
            facts.firewall,
            Some(Firewall::Nftables("inet filter input".to_owned()))
        );
        let rocky = HostFacts::parse("family=rocky rhel centos fedora\nversion=0.3.0\n");
        assert_eq!(rocky.native_format, PackageFormat::Archive);
        assert_eq!(rocky.version, Some(Version::new(0, 3, 0)));
    }
}
