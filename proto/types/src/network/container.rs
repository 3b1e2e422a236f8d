//! Containers that were started without Muster and have joined a network.

use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

use crate::id::{NodeId, TaskId};

/// A container as the daemon of its host describes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForeignContainer {
    /// Id that the engine gave to the container.
    pub id: String,
    /// Name that the engine has for the container. Others in the network can use it too, unless it
    /// belongs to a service.
    pub name: String,
    /// Further names of the container in this network.
    pub aliases: Vec<String>,
    /// DNS servers that the container was started with, instead of those of its host.
    pub name_servers: Vec<IpAddr>,
}

/// A container with its place in a network. It keeps the address until it is removed from its host or
/// disconnected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachedContainer {
    /// Nodes see the container as if it were a task with this id.
    pub task_id: TaskId,
    pub node_id: NodeId,
    pub address: Ipv4Addr,
    pub container: ForeignContainer,
}

impl AttachedContainer {
    #[must_use]
    pub fn is(&self, node: NodeId, container: &str) -> bool {
        self.node_id == node && self.container.id == container
    }
}
