//! The table of Ethernet addresses: which node has an address of a network.
//!
//! It follows from the view alone. Nothing is learned from traffic, so a node cannot take over the
//! addresses of another one.

use std::collections::HashMap;

use muster_types::{
    id::{NetworkId, NodeId},
    network::{NodeNetwork, ethernet_address},
};

use super::frames::Mac;
use crate::view::View;

/// The encrypted networks by number.
#[derive(Debug, Default)]
pub(super) struct Table {
    networks: HashMap<u32, Addresses>,
}

#[derive(Debug, Default)]
struct Addresses {
    owners: HashMap<Mac, NodeId>,
    /// Host of each peer, as its address names it.
    hosts: HashMap<NodeId, String>,
}

impl Table {
    pub(super) fn new(view: &View) -> Self {
        let encrypted = || view.networks.iter().filter(|network| network.encrypted);
        let numbers: HashMap<NetworkId, u32> = encrypted()
            .map(|network| (network.id, network.number))
            .collect();
        let mut networks: HashMap<u32, Addresses> = encrypted()
            .map(|network| (network.number, Addresses::of_peers(network)))
            .collect();
        for service in &view.services {
            let number = numbers.get(&service.network_id);
            let Some(addresses) = number.and_then(|number| networks.get_mut(number)) else {
                continue;
            };
            for task in &service.tasks {
                if addresses.hosts.contains_key(&task.node_id) {
                    let address = ethernet_address(task.address);
                    addresses.owners.insert(address, task.node_id);
                }
            }
        }
        Self { networks }
    }

    /// Returns the peer to which frames for this address go. Addresses of this node and of groups
    /// have none.
    pub(super) fn owner(&self, network: u32, address: Mac) -> Option<NodeId> {
        self.networks.get(&network)?.owners.get(&address).copied()
    }

    /// Returns whether the peer may send frames from this address. Nodes that share a host share the
    /// bridge, which sends the frames of all of them through the tunnel of one.
    pub(super) fn may_send(&self, network: u32, peer: NodeId, source: Mac) -> bool {
        let Some(addresses) = self.networks.get(&network) else {
            return false;
        };
        let (Some(owner), Some(host)) = (addresses.owners.get(&source), addresses.hosts.get(&peer))
        else {
            return false;
        };
        *owner == peer || addresses.hosts.get(owner) == Some(host)
    }
}

impl Addresses {
    fn of_peers(network: &NodeNetwork) -> Self {
        let owner = |peer: &muster_types::network::NetworkPeer| {
            (ethernet_address(peer.gateway), peer.node_id)
        };
        Self {
            owners: network.peers.iter().map(owner).collect(),
            hosts: network
                .peers
                .iter()
                .map(|peer| (peer.node_id, host(&peer.node_address).to_owned()))
                .collect(),
        }
    }
}

/// Returns the host of `host:port`, without the brackets of an IPv6 address.
pub(super) fn host(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use muster_types::{
        id::{ServiceId, TaskId},
        network::{NetworkPeer, NetworkService, NetworkTask, Subnet},
    };

    use super::*;

    const NETWORK: u32 = 7;
    const HERE: NodeId = NodeId::from_bits(1);
    const PEER: NodeId = NodeId::from_bits(2);
    /// A node on the host of `PEER`.
    const SIBLING: NodeId = NodeId::from_bits(3);
    const OTHER: NodeId = NodeId::from_bits(4);

    fn address(last: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, 0, last)
    }

    fn mac(last: u8) -> Mac {
        ethernet_address(address(last))
    }

    /// A network in which node N has the gateway N and the task 10 + N.
    fn view(encrypted: bool) -> View {
        let peer = |node_id: NodeId, node_address: &str| NetworkPeer {
            node_id,
            node_address: node_address.to_owned(),
            gateway: address(node_id.bits() as u8),
        };
        let task = |node_id: NodeId| NetworkTask {
            task_id: TaskId::from_bits(node_id.bits()),
            node_id,
            address: address(10 + node_id.bits() as u8),
            is_ready: true,
            names: Vec::new(),
            presence: muster_types::network::Presence::default(),
            keep_for: Default::default(),
            is_member: false,
            role: None,
        };
        let id = NetworkId::from_bits(1);
        let mut view = View::empty(HERE);
        view.networks.push(NodeNetwork {
            id,
            name: "app".to_owned(),
            number: NETWORK,
            subnet: Subnet::around(address(0), 24),
            gateway: address(1),
            node_address: String::new(),
            internal: false,
            encrypted,
            mtu: 1450,
            containers: Vec::new(),
            peers: vec![
                peer(PEER, "192.0.2.2:7377"),
                peer(SIBLING, "192.0.2.2:7378"),
                peer(OTHER, "[2001:db8::4]:7377"),
            ],
        });
        view.services.push(NetworkService {
            network_id: id,
            service_id: ServiceId::from_bits(1),
            names: Vec::new(),
            virtual_address: Some(address(100)),
            tasks: vec![task(HERE), task(PEER), task(SIBLING), task(OTHER)],
            stack: String::new(),
            member_names: Vec::new(),
            has_fixed_address: false,
            awaits_successor: false,
        });
        view
    }

    #[test]
    fn only_addresses_of_peers_have_an_owner() {
        let table = Table::new(&view(true));
        assert_eq!(table.owner(NETWORK, mac(2)), Some(PEER));
        assert_eq!(table.owner(NETWORK, mac(14)), Some(OTHER));
        for unknown in [mac(1), mac(11), mac(100), [0xff; 6], [1, 0, 0x5e, 0, 0, 1]] {
            assert_eq!(table.owner(NETWORK, unknown), None, "{unknown:?}");
        }
        assert_eq!(table.owner(NETWORK + 1, mac(2)), None);
        assert_eq!(Table::new(&view(false)).owner(NETWORK, mac(2)), None);
    }

    #[test]
    fn peers_send_only_from_addresses_of_their_host() {
        let table = Table::new(&view(true));
        assert!(table.may_send(NETWORK, PEER, mac(12)));
        assert!(table.may_send(NETWORK, PEER, mac(13)));
        assert!(!table.may_send(NETWORK, PEER, mac(14)));
        assert!(!table.may_send(NETWORK, PEER, mac(11)));
        assert!(!table.may_send(NETWORK, NodeId::from_bits(9), mac(12)));
        assert!(!table.may_send(NETWORK + 1, PEER, mac(12)));
    }

    #[test]
    fn hosts_of_addresses() {
        for (address, expected) in [
            ("192.0.2.2:1", "192.0.2.2"),
            ("[2001:db8::4]:1", "2001:db8::4"),
            ("one.example:1", "one.example"),
        ] {
            assert_eq!(host(address), expected);
        }
    }
}
