//! A small cluster as its managers see it. Each node gets its view from here.

use std::{collections::BTreeSet, net::Ipv4Addr};

use muster_network::{LocalTask, View, bridge};
use muster_types::{
    id::{NetworkId, NodeId, ServiceId, TaskId},
    network::{NetworkAddress, NetworkPeer, NetworkService, NetworkTask, NodeNetwork, Presence},
};

pub(crate) const MTU: u16 = 1400;

#[derive(Clone, Debug, Default)]
pub(crate) struct Cluster {
    /// Host of each node.
    pub(crate) hosts: Vec<String>,
    pub(crate) networks: Vec<Network>,
    pub(crate) services: Vec<NetworkService>,
    pub(crate) leaving: BTreeSet<Ipv4Addr>,
}

#[derive(Clone, Debug)]
pub(crate) struct Network {
    pub(crate) internal: bool,
    pub(crate) encrypted: bool,
    /// Nodes that are in the network.
    pub(crate) nodes: Vec<usize>,
}

pub(crate) fn node_id(node: usize) -> NodeId {
    NodeId::from_bits(1 + node as u128)
}

pub(crate) fn network_id(network: usize) -> NetworkId {
    NetworkId::from_bits(1 + network as u128)
}

pub(crate) fn bridge_of(network: usize) -> String {
    bridge(network_id(network))
}

pub(crate) fn at(network: usize, c: u8, d: u8) -> Ipv4Addr {
    let network = u8::try_from(network).expect("few networks");
    Ipv4Addr::new(10, 60 + network, c, d)
}

pub(crate) fn gateway(network: usize, node: usize) -> Ipv4Addr {
    at(network, 255, u8::try_from(node + 1).expect("few nodes"))
}

/// Virtual address of a network's service.
pub(crate) fn virtual_address(network: usize, service: u8) -> Ipv4Addr {
    at(network, 254, service)
}

impl Cluster {
    pub(crate) fn new(hosts: impl IntoIterator<Item = String>) -> Self {
        Self {
            hosts: hosts.into_iter().collect(),
            ..Self::default()
        }
    }

    /// Adds a network of all nodes.
    pub(crate) fn network(&mut self) -> &mut Network {
        self.networks.push(Network {
            internal: false,
            encrypted: false,
            nodes: (0..self.hosts.len()).collect(),
        });
        self.networks.last_mut().expect("it has just been added")
    }

    /// Adds a service with ready tasks, each with its node.
    pub(crate) fn service(&mut self, network: usize, tasks: &[(usize, Ipv4Addr)]) -> Ipv4Addr {
        let number = self.services.len() + 1;
        let address = virtual_address(network, u8::try_from(number).expect("few services"));
        self.services.push(NetworkService {
            network_id: network_id(network),
            service_id: ServiceId::from_bits(number as u128),
            names: vec![format!("service-{number}")],
            virtual_address: Some(address),
            tasks: tasks
                .iter()
                .map(|(node, address)| NetworkTask {
                    task_id: task_id(*address),
                    node_id: node_id(*node),
                    address: *address,
                    is_ready: true,
                    names: Vec::new(),
                    presence: Presence::default(),
                    keep_for: Default::default(),
                    is_member: false,
                    role: None,
                })
                .collect(),
            stack: String::new(),
            member_names: Vec::new(),
            has_fixed_address: false,
            awaits_successor: false,
        });
        address
    }

    pub(crate) fn view(&self, node: usize) -> View {
        let is_in = |network: &usize| self.networks[*network].nodes.contains(&node);
        let networks: Vec<usize> = (0..self.networks.len()).filter(is_in).collect();
        let services = self.services.iter().filter(|service| {
            networks
                .iter()
                .any(|network| network_id(*network) == service.network_id)
        });
        let services: Vec<NetworkService> = services.cloned().collect();
        let local = services.iter().flat_map(|service| {
            let own = service
                .tasks
                .iter()
                .filter(|task| task.node_id == node_id(node));
            own.map(|task| self.local_task(service.network_id, task))
        });
        View {
            node_id: node_id(node),
            tasks: local.collect(),
            networks: networks
                .iter()
                .map(|network| self.node_network(*network, node))
                .collect(),
            services,
        }
    }

    fn local_task(&self, network_id: NetworkId, task: &NetworkTask) -> LocalTask {
        LocalTask {
            task_id: task.task_id,
            addresses: vec![NetworkAddress {
                network_id,
                address: task.address,
            }],
            name_servers: Vec::new(),
            is_leaving: self.leaving.contains(&task.address),
            checks_own_name: false,
        }
    }

    fn node_network(&self, network: usize, node: usize) -> NodeNetwork {
        let Network {
            internal,
            encrypted,
            nodes,
        } = &self.networks[network];
        NodeNetwork {
            id: network_id(network),
            name: format!("network-{network}"),
            number: u32::try_from(network).expect("few networks"),
            subnet: format!("{}/16", at(network, 0, 0))
                .parse()
                .expect("a subnet"),
            gateway: gateway(network, node),
            node_address: format!("{}:7378", self.hosts[node]),
            internal: *internal,
            encrypted: *encrypted,
            mtu: MTU,
            containers: Vec::new(),
            peers: nodes
                .iter()
                .filter(|peer| **peer != node)
                .map(|peer| NetworkPeer {
                    node_id: node_id(*peer),
                    node_address: format!("{}:7378", self.hosts[*peer]),
                    gateway: gateway(network, *peer),
                })
                .collect(),
        }
    }
}

fn task_id(address: Ipv4Addr) -> TaskId {
    TaskId::from_bits(u32::from(address).into())
}
