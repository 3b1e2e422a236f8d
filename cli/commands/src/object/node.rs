//! A node as the daemon reports it.

use std::{collections::BTreeMap, fmt};

use muster_proto::{convert::ConvertError, v1};
use muster_types::{
    endpoint::ClosedPort,
    node::{Availability, NodeDescription, NodeState, Role, SystemMemory},
    time::Timestamp,
};

use super::{read, service::ClosedOn, unreadable};
use crate::error::Error;

#[derive(Clone, Debug)]
pub struct Node {
    pub id: String,
    pub version: u64,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
    pub role: Role,
    pub availability: Availability,
    pub labels: BTreeMap<String, String>,
    /// `None` until the first session of the node's agent.
    pub description: Option<NodeDescription>,
    pub system_memory: Option<SystemMemory>,
    pub public_ips: Vec<String>,
    pub address: String,
    pub state: NodeState,
    pub leader: bool,
    /// The node's part in Raft as the leader sees it. `None` for a node without a part in Raft.
    pub manager: Option<v1::ManagerStatus>,
    /// Time at which the node was last seen by a leader.
    pub last_seen: Option<Timestamp>,
    pub certificate_expires_at: Option<Timestamp>,
    /// Published ports that the node could not open.
    pub closed_ports: Vec<ClosedPort>,
}

/// The node's part in the cluster's decisions, in one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ManagerStatus {
    /// The node is a worker.
    None,
    Leader,
    Reachable,
    Unreachable,
    /// The node has to catch up before it gets a vote.
    Learner,
    /// The node is to become a worker, but the other managers still count on it.
    Leaving,
}

impl fmt::Display for ManagerStatus {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(match self {
            ManagerStatus::None => "",
            ManagerStatus::Leader => "Leader",
            ManagerStatus::Reachable => "Reachable",
            ManagerStatus::Unreachable => "Unreachable",
            ManagerStatus::Learner => "Learner",
            ManagerStatus::Leaving => "Leaving",
        })
    }
}

impl Node {
    /// Returns the hostname, or the id if the node never reported a hostname.
    #[must_use]
    pub fn hostname(&self) -> &str {
        self.description
            .as_ref()
            .map_or(&self.id, |description| &description.hostname)
    }

    /// Returns the closed ports in the form that is used for services.
    pub fn closed_ports(&self) -> impl Iterator<Item = ClosedOn> + '_ {
        let on_node = |port: &ClosedPort| ClosedOn {
            port: port.clone(),
            node_id: self.id.clone(),
            node_name: self.hostname().to_owned(),
        };
        self.closed_ports.iter().map(on_node)
    }

    /// Returns the status of the node. A node that was just promoted has no part in Raft yet, and a
    /// node that was just demoted may still have one.
    #[must_use]
    pub fn manager_status(&self) -> ManagerStatus {
        match (self.role, self.manager) {
            _ if self.leader => ManagerStatus::Leader,
            (Role::Manager, Some(part)) if part.voter && part.reachable => ManagerStatus::Reachable,
            (Role::Manager, Some(part)) if part.voter => ManagerStatus::Unreachable,
            (Role::Manager, _) => ManagerStatus::Learner,
            (Role::Worker, Some(_)) => ManagerStatus::Leaving,
            (Role::Worker, None) => ManagerStatus::None,
        }
    }
}

impl TryFrom<v1::Node> for Node {
    type Error = Error;

    fn try_from(node: v1::Node) -> Result<Self, Error> {
        let role = read("a node's role", node.role())?;
        let availability = read("a node's availability", node.availability())?;
        let closed_ports: Result<_, ConvertError> = node
            .closed_ports
            .iter()
            .cloned()
            .map(ClosedPort::try_from)
            .collect();
        let state = match node.state() {
            // A node that the leader has not seen yet has no state, which means Unknown.
            v1::NodeState::Unspecified | v1::NodeState::Unknown => NodeState::Unknown,
            v1::NodeState::Ready => NodeState::Ready,
            v1::NodeState::Down => NodeState::Down,
        };
        let description = node.description.map(TryInto::try_into).transpose();
        Ok(Self {
            id: node.id,
            version: node.version,
            created_at: Timestamp::from_millis(node.created_at),
            updated_at: Timestamp::from_millis(node.updated_at),
            role,
            availability,
            labels: node.labels.into_iter().collect(),
            description: description.map_err(|why| unreadable("a node's description", why))?,
            system_memory: node.system_memory.map(Into::into),
            public_ips: node.public_ips.unwrap_or_default().ips,
            address: node.address,
            state,
            leader: node.leader,
            manager: node.manager,
            last_seen: node.last_seen.map(Timestamp::from_millis),
            certificate_expires_at: node.certificate_expires_at.map(Timestamp::from_millis),
            closed_ports: closed_ports.map_err(|why| unreadable("a closed port", why))?,
        })
    }
}

/// Returns the node's hostname, or its id if another node has the same hostname.
#[must_use]
pub fn name(nodes: &[Node], id: &str) -> String {
    let hostname = nodes
        .iter()
        .find(|node| node.id == id)
        .map_or(id, Node::hostname);
    let is_shared = nodes
        .iter()
        .filter(|node| node.hostname() == hostname)
        .count()
        > 1;
    if is_shared { id } else { hostname }.to_owned()
}
