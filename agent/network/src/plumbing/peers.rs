//! Finds the hosts of the other nodes. Several nodes can share a host.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use futures_util::future::join_all;
use muster_types::{
    id::{NetworkId, NodeId},
    network::{NetworkPeer, NodeNetwork},
};
use tokio::{
    net::lookup_host,
    time::{Instant, timeout},
};

use crate::view::View;

/// Time for the lookup of a host's name. It is shorter than the resolver's own so that one missing
/// DNS server does not hold up all networks.
const LOOKUP: Duration = Duration::from_secs(3);
/// Time until a name is resolved again. Hosts rarely change their addresses, and a missing DNS
/// server must not delay every change of a task.
const KEPT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeerLocation {
    /// The node shares this host. Its containers are on the same bridges.
    Here,
    /// Another host, with the address to which frames for the node go.
    Host(Ipv4Addr),
    /// Another host that only has an IPv6 address. Encrypted networks reach it.
    Ipv6Host,
}

pub(super) type PeerLocations = BTreeMap<NodeId, PeerLocation>;

/// Addresses that the names of hosts had last.
#[derive(Debug, Default)]
pub(super) struct HostAddressCache(BTreeMap<String, CachedAddress>);

#[derive(Debug)]
struct CachedAddress {
    address: Option<IpAddr>,
    /// Time of the last lookup.
    at: Instant,
}

impl HostAddressCache {
    /// Returns the place of each peer in the view, and the networks that cannot reach one.
    pub(super) async fn places(
        &mut self,
        view: &View,
        own: &BTreeSet<IpAddr>,
    ) -> (PeerLocations, Vec<(NetworkId, String)>) {
        let peers = || view.networks.iter().flat_map(|network| &network.peers);
        let own_names = view.networks.iter().map(|n| host(&n.node_address));
        let peer_names = peers().map(|peer| host(&peer.node_address));
        let hosts: BTreeSet<&str> = peer_names.chain(own_names).collect();
        self.0.retain(|name, _| hosts.contains(name.as_str()));
        let is_due = |name: &&str| self.0.get(*name).is_none_or(|n| n.at.elapsed() >= KEPT);
        let due = hosts.into_iter().filter(is_due);
        let found = join_all(due.map(|name| async move { (name, find(name).await) })).await;
        for (name, address) in found {
            // The last address stays while the DNS server does not respond.
            let old = self.0.get(name).and_then(|old| old.address);
            let address = address.or(old);
            let at = Instant::now();
            self.0
                .insert(name.to_owned(), CachedAddress { address, at });
        }
        let places = peers()
            .filter_map(|peer| Some((peer.node_id, self.place(peer, own).ok()?)))
            .collect();
        let problems = view
            .networks
            .iter()
            .flat_map(|network| network.peers.iter().map(move |peer| (network, peer)))
            .filter_map(|(network, peer)| {
                let problem = match self.place(peer, own) {
                    Err(problem) => problem,
                    Ok(PeerLocation::Ipv6Host) if !network.encrypted => ipv4_needed(peer),
                    Ok(PeerLocation::Here | PeerLocation::Host(_) | PeerLocation::Ipv6Host) => {
                        return None;
                    }
                };
                Some((network.id, format!("network {}: {problem}", network.name)))
            })
            .collect();
        (places, problems)
    }

    /// Returns the address of this host from which the network's frames must come. Hosts can have
    /// several, and the kernel may prefer one that the peers do not know. Nodes that share this host
    /// share the VXLAN device, so they all choose the lowest of their addresses. Returns `None` if the
    /// host does not have the address itself, for example behind a NAT gateway.
    pub(super) fn source(&self, network: &NodeNetwork, own: &BTreeSet<IpAddr>) -> Option<Ipv4Addr> {
        let peers = network.peers.iter().map(|peer| &peer.node_address);
        let all = peers.chain([&network.node_address]);
        let found = all.filter_map(|address| self.0.get(host(address))?.address);
        let here = found.filter_map(|address| match address {
            IpAddr::V4(v4) if own.contains(&address) && !v4.is_loopback() => Some(v4),
            IpAddr::V4(_) | IpAddr::V6(_) => None,
        });
        here.min()
    }

    fn place(&self, peer: &NetworkPeer, own: &BTreeSet<IpAddr>) -> Result<PeerLocation, String> {
        let node = peer.node_id;
        let host = host(&peer.node_address);
        match self.0.get(host).and_then(|name| name.address) {
            Some(address) if address.is_loopback() || own.contains(&address) => {
                Ok(PeerLocation::Here)
            }
            Some(IpAddr::V4(address)) => Ok(PeerLocation::Host(address)),
            Some(IpAddr::V6(_)) => Ok(PeerLocation::Ipv6Host),
            None => Err(format!(
                "the host name {host} of node {node} has no address; check the DNS servers of \
                 this host"
            )),
        }
    }
}

fn ipv4_needed(peer: &NetworkPeer) -> String {
    format!(
        "node {} has the IPv6 address {}, but networks without encryption need IPv4; give the node \
         an IPv4 address or encrypt the network",
        peer.node_id,
        host(&peer.node_address)
    )
}

/// Returns the host in `host:port`.
fn host(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

/// Prefers IPv4, which VXLAN devices need.
async fn find(host: &str) -> Option<IpAddr> {
    if let Ok(address) = host.parse() {
        return Some(address);
    }
    let found: Vec<IpAddr> = timeout(LOOKUP, lookup_host((host, 0)))
        .await
        .ok()?
        .ok()?
        .map(|address| address.ip())
        .collect();
    found
        .iter()
        .find(|address| address.is_ipv4())
        .or(found.first())
        .copied()
}

#[cfg(test)]
mod tests {
    use muster_types::network::Subnet;

    use super::*;

    fn view(encrypted: bool) -> View {
        let addresses = [
            "127.0.0.2:7377",
            "192.0.2.1:7377",
            "192.0.2.9:7377",
            "[2001:db8::1]:7377",
            "no such name:7377",
        ];
        let peers = addresses.into_iter().zip(1_u8..);
        let peers = peers.map(|(address, number)| NetworkPeer {
            node_id: NodeId::from_bits(number.into()),
            node_address: address.to_owned(),
            gateway: Ipv4Addr::new(10, 0, 255, number),
        });
        let mut view = View::empty(NodeId::from_bits(100));
        view.networks.push(NodeNetwork {
            id: NetworkId::from_bits(1),
            name: "app".to_owned(),
            number: 1,
            subnet: Subnet::around(Ipv4Addr::new(10, 0, 0, 0), 16),
            gateway: Ipv4Addr::new(10, 0, 255, 100),
            node_address: "192.0.2.1:7377".to_owned(),
            internal: false,
            encrypted,
            mtu: 1450,
            containers: Vec::new(),
            peers: peers.collect(),
        });
        view
    }

    #[tokio::test]
    async fn peers_are_here_or_on_other_hosts() {
        let own = BTreeSet::from(["192.0.2.1".parse().expect("an address")]);
        for (encrypted, count) in [(true, 1), (false, 2)] {
            let view = view(encrypted);
            let (places, problems) = HostAddressCache::default().places(&view, &own).await;
            let expected = [
                PeerLocation::Here,
                PeerLocation::Here,
                PeerLocation::Host(Ipv4Addr::new(192, 0, 2, 9)),
                PeerLocation::Ipv6Host,
            ];
            assert!(places.into_values().eq(expected));
            assert_eq!(problems.len(), count, "{problems:?}");
        }
    }
}
