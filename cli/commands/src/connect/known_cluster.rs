//! What a context has learned about its cluster, and the order in which it tries addresses.
//!
//! A cluster does not know at which address the user's machine reaches a manager. A context therefore tries each name
//! that the cluster reports, and remembers the address that worked.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use muster_proto::v1;
use serde::{Deserialize, Serialize};

use super::{host::RemoteHost, tls};

/// Maximum age of the list of managers. A host name or public address can change while the managers stay the same.
const LIST_AGE_MAX: Duration = Duration::from_secs(600);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct KnownCluster {
    pub(super) id: String,
    /// The address of the last connection.
    pub(super) last_used: Option<String>,
    /// The addresses that the user has given, by the id of the node that responded there.
    given_addresses: BTreeMap<String, String>,
    managers: Vec<KnownManager>,
    /// The managers' advertised addresses when `managers` was listed. Each connection receives the current ones.
    advertised: BTreeSet<String>,
    /// Seconds since the Unix epoch.
    listed_at: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct KnownManager {
    id: String,
    hostname: String,
    public_ips: Vec<String>,
    /// The advertised address without its port.
    advertised_host: String,
}

impl KnownCluster {
    pub(super) fn new(id: &str) -> Self {
        Self {
            id: id.to_owned(),
            ..Self::default()
        }
    }

    pub(crate) fn manager_names(&self) -> Vec<&str> {
        let managers = self.managers.iter();
        managers.map(|manager| manager.hostname.as_str()).collect()
    }

    pub(super) fn given_address(&self, node_id: &str) -> Option<RemoteHost> {
        RemoteHost::parse(self.given_addresses.get(node_id)?)
    }

    /// An address belongs to one node at a time.
    pub(super) fn set_given_address(&mut self, node_id: &str, address: &str) {
        self.given_addresses.retain(|_, other| other != address);
        self.given_addresses
            .insert(node_id.to_owned(), address.to_owned());
    }

    /// `now` is in seconds since the Unix epoch.
    pub(super) fn is_outdated(&self, member: &v1::Member, now: u64) -> bool {
        let advertised: BTreeSet<String> = member.managers.iter().cloned().collect();
        advertised != self.advertised || now.abs_diff(self.listed_at) > LIST_AGE_MAX.as_secs()
    }

    pub(super) fn set_nodes(&mut self, member: &v1::Member, nodes: &[v1::Node], now: u64) {
        self.advertised = member.managers.iter().cloned().collect();
        self.listed_at = now;
        self.given_addresses
            .retain(|id, _| nodes.iter().any(|node| node.id == *id));
        self.managers = nodes
            .iter()
            .filter(|node| node.role() == v1::Role::Manager)
            .map(KnownManager::of)
            .collect();
    }

    /// Returns the address that worked last, those that the user has given, and then the learned ones. Advertised
    /// addresses come last, because they are often private, and each that is unreachable costs a timeout.
    pub(super) fn candidates(&self, given: &[RemoteHost]) -> Vec<RemoteHost> {
        let mut candidates = given.to_vec();
        let mut others = Vec::new();
        for manager in &self.managers {
            match self.given_address(&manager.id) {
                Some(remote) => candidates.push(remote),
                None => others.push(manager),
            }
        }
        let hostnames = others.iter().map(|manager| &manager.hostname);
        let public_ips = others.iter().flat_map(|manager| &manager.public_ips);
        let advertised = others.iter().map(|manager| &manager.advertised_host);

        let ssh_template = given.iter().find(|remote| remote.is_ssh);
        // At a routed address, any certificate for the name would do. A learned one must show the token's certificate.
        let tls_template = given
            .iter()
            .find(|remote| !remote.is_ssh && !tls::may_be_routed(remote));
        for name in hostnames.chain(public_ips).chain(advertised) {
            if name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback()) {
                continue;
            }
            let templates = ssh_template.into_iter().chain(tls_template);
            candidates.extend(templates.filter_map(|template| template.with_learned_name(name)));
        }

        let mut urls = BTreeSet::new();
        candidates.retain(|remote| urls.insert(remote.url.clone()));
        candidates.sort_by_key(|remote| Some(&remote.url) != self.last_used.as_ref());
        candidates
    }
}

impl KnownManager {
    fn of(node: &v1::Node) -> Self {
        let description = node.description.as_ref();
        Self {
            id: node.id.clone(),
            hostname: description
                .map_or_else(String::new, |description| description.hostname.clone()),
            public_ips: node.public_ips.clone().unwrap_or_default().ips,
            advertised_host: without_port(&node.address),
        }
    }
}

fn without_port(address: &str) -> String {
    if let Ok(address) = address.parse::<SocketAddr>() {
        return address.ip().to_string();
    }
    match address.split_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name.to_owned(),
        Some(_) | None => address.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u8, role: v1::Role) -> v1::Node {
        v1::Node {
            id: format!("n{number}"),
            role: role.into(),
            address: format!("10.0.0.{number}:7377"),
            description: Some(v1::NodeDescription {
                hostname: format!("host{number}"),
                ..v1::NodeDescription::default()
            }),
            public_ips: Some(v1::IpAddresses {
                ips: vec![format!("2001:db8::{number}")],
            }),
            ..v1::Node::default()
        }
    }

    /// Returns a cluster of two managers and a worker. The user has reached the first manager at `address`.
    fn cluster(address: &str) -> KnownCluster {
        let mut cluster = KnownCluster::new("c");
        cluster.set_given_address("n1", address);
        let nodes = [
            node(1, v1::Role::Manager),
            node(2, v1::Role::Manager),
            node(3, v1::Role::Worker),
        ];
        cluster.set_nodes(&v1::Member::default(), &nodes, 1_000);
        cluster
    }

    fn urls(cluster: &KnownCluster, address: &str) -> Vec<String> {
        let candidates = cluster.candidates(&[RemoteHost::parse(address).unwrap()]);
        candidates.into_iter().map(|remote| remote.url).collect()
    }

    #[test]
    fn the_other_managers_are_tried_with_the_given_login_and_private_addresses_last() {
        assert_eq!(
            urls(&cluster("ssh://ops@a:2222"), "ssh://ops@a:2222"),
            [
                "ssh://ops@a:2222",
                "ssh://ops@host2:2222",
                "ssh://ops@[2001:db8::2]:2222",
                "ssh://ops@10.0.0.2:2222",
            ]
        );
    }

    #[test]
    fn the_address_that_worked_comes_first_until_its_node_is_demoted() {
        let mut cluster = cluster("https://a:7443");
        cluster.last_used = Some("https://10.0.0.2:7443".to_owned());
        assert_eq!(
            urls(&cluster, "https://a:7443")[..2],
            ["https://10.0.0.2:7443", "https://a:7443"]
        );
        let nodes = [node(1, v1::Role::Manager), node(2, v1::Role::Worker)];
        cluster.set_nodes(&v1::Member::default(), &nodes, 1_000);
        assert_eq!(urls(&cluster, "https://a:7443"), ["https://a:7443"]);
    }

    #[test]
    fn a_given_address_replaces_the_learned_ones_of_its_node() {
        let mut cluster = cluster("ssh://a");
        cluster.set_given_address("n2", "ssh+sudo://ops@b");
        assert_eq!(urls(&cluster, "ssh://a"), ["ssh://a", "ssh+sudo://ops@b"]);
    }

    #[test]
    fn no_address_is_learned_at_which_a_public_certificate_would_get_the_token() {
        for address in ["https://muster.example.com", "https://a:443"] {
            assert_eq!(urls(&cluster(address), address), [address]);
        }
    }

    #[test]
    fn the_nodes_are_listed_again_only_after_a_change_or_some_time() {
        let cluster = cluster("ssh://a");
        let mut member = v1::Member::default();
        assert!(!cluster.is_outdated(&member, 1_001));
        assert!(cluster.is_outdated(&member, 2_000));
        member.managers.push("10.0.0.3:7377".to_owned());
        assert!(cluster.is_outdated(&member, 1_001));
    }

    #[test]
    fn an_advertised_address_loses_its_port() {
        for (address, host) in [
            ("[fd00::1]:7377", "fd00::1"),
            ("fd00::1", "fd00::1"),
            ("host1:7377", "host1"),
            ("10.0.0.1", "10.0.0.1"),
        ] {
            assert_eq!(without_port(address), host);
        }
    }
}
