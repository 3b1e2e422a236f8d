//! Everything that a node knows about its networks.

use std::net::IpAddr;

use muster_types::{
    id::{NetworkId, NodeId, TaskId},
    network::{NetworkAddress, NetworkService, NodeNetwork},
};
use serde::{Deserialize, Serialize};

/// Lengths of the parts of ids that names of interfaces have. The kernel allows 15 characters in
/// all.
const ID_CHARS: usize = 11;
const HALF_ID_CHARS: usize = 7;

/// The complete desired state of a node's networks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    pub node_id: NodeId,
    /// In order of id.
    pub networks: Vec<NodeNetwork>,
    /// Services of these networks, in order of network and service.
    pub services: Vec<NetworkService>,
    /// Tasks of this node that are in a network, in order of id.
    pub tasks: Vec<LocalTask>,
}

/// A task of this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalTask {
    pub task_id: TaskId,
    /// The first one belongs to the network whose gateway the task uses.
    pub addresses: Vec<NetworkAddress>,
    /// DNS servers that the service specifies, instead of those of this host.
    pub name_servers: Vec<IpAddr>,
    /// The task is about to stop or has exited. New connections to it go to other tasks.
    pub is_leaving: bool,
    /// The health check has a name of the task's own service.
    #[serde(default)]
    pub checks_own_name: bool,
}

impl View {
    #[must_use]
    pub fn empty(node_id: NodeId) -> Self {
        Self {
            node_id,
            networks: Vec::new(),
            services: Vec::new(),
            tasks: Vec::new(),
        }
    }

    /// Returns the services of a network.
    pub fn services_of(&self, network: NetworkId) -> impl Iterator<Item = &NetworkService> {
        self.services
            .iter()
            .filter(move |service| service.network_id == network)
    }
}

/// Returns the name of the network's bridge on every host. Nodes that share a host share the
/// bridge.
#[must_use]
pub fn bridge(network: NetworkId) -> String {
    interface("mu", network)
}

/// Returns the name of the network's VXLAN device.
#[must_use]
pub fn vxlan(network: NetworkId) -> String {
    interface("mx", network)
}

/// Returns the name of the device through which encrypted frames of the network leave the node.
/// Nodes that share a host have one each.
#[must_use]
pub fn tap(network: NetworkId, node: NodeId) -> String {
    let network = network.to_string();
    let node = node.to_string();
    format!(
        "t{}{}",
        suffix(&network, HALF_ID_CHARS),
        suffix(&node, HALF_ID_CHARS)
    )
}

fn interface(kind: &str, network: NetworkId) -> String {
    format!("{kind}-{}", suffix(&network.to_string(), ID_CHARS))
}

fn suffix(id: &str, chars: usize) -> &str {
    &id[id.len() - chars..]
}
