//! A node together with what only the leader knows of it: its state, its part in Raft and its closed ports.

use std::{collections::BTreeMap, fmt};

use muster_proto::v1;
use muster_types::{
    endpoint::ClosedPort,
    node::{Availability, NodeDescription, NodeState, Role, SystemMemory},
    time::Timestamp,
};
use serde_json::{Value, json};

use super::closed_ports::ClosedOn;
use crate::{error::Error, response::read};

#[derive(Clone, Debug)]
pub struct NodeView {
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

impl NodeView {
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

impl TryFrom<v1::Node> for NodeView {
    type Error = Error;

    fn try_from(node: v1::Node) -> Result<Self, Error> {
        let role = read("a node's role", node.role())?;
        let availability = read("a node's availability", node.availability())?;
        // A node that the leader has not seen yet has no state.
        let state = NodeState::try_from(node.state()).unwrap_or(NodeState::Unknown);
        let description = node
            .description
            .map(|description| read("a node's description", description));
        let closed_ports = node
            .closed_ports
            .into_iter()
            .map(|port| read("a closed port", port));
        Ok(Self {
            id: node.id,
            version: node.version,
            created_at: Timestamp::from_millis(node.created_at),
            updated_at: Timestamp::from_millis(node.updated_at),
            role,
            availability,
            labels: node.labels.into_iter().collect(),
            description: description.transpose()?,
            system_memory: node.system_memory.map(Into::into),
            public_ips: node.public_ips.unwrap_or_default().ips,
            address: node.address,
            state,
            leader: node.leader,
            manager: node.manager,
            last_seen: node.last_seen.map(Timestamp::from_millis),
            certificate_expires_at: node.certificate_expires_at.map(Timestamp::from_millis),
            closed_ports: closed_ports.collect::<Result<_, _>>()?,
        })
    }
}

/// Returns the node's hostname, or its id if another node has the same hostname.
#[must_use]
pub fn name(nodes: &[NodeView], id: &str) -> String {
    let hostname = nodes
        .iter()
        .find(|node| node.id == id)
        .map_or(id, NodeView::hostname);
    let is_shared = nodes
        .iter()
        .filter(|node| node.hostname() == hostname)
        .count()
        > 1;
    if is_shared { id } else { hostname }.to_owned()
}

/// Returns the JSON of `inspect`.
#[must_use]
pub fn node(node: &NodeView) -> Value {
    json!({
        "ID": node.id,
        "Version": {"Index": node.version},
        "CreatedAt": node.created_at.to_string(),
        "UpdatedAt": node.updated_at.to_string(),
        "Spec": muster_docker::node::write_spec(node.role, node.availability, &node.labels),
        "Description": node.description.as_ref().map(description),
        "Status": {
            "State": node.state.to_string().to_lowercase(),
            "Addr": node.address,
            "LastSeen": node.last_seen.map(|at| at.to_string()),
        },
        "SystemMemoryBytes": node.system_memory.zip(node.description.as_ref()).map(|(kept, host)| kept.bytes(host)),
        "PublicAddrs": node.public_ips,
        "ManagerStatus": manager_status(node),
        "CertificateExpiresAt": node.certificate_expires_at.map(|at| at.to_string()),
    })
}

fn manager_status(node: &NodeView) -> Value {
    let status = node.manager_status();
    if status == ManagerStatus::None {
        return Value::Null;
    }
    json!({
        "Leader": node.leader,
        // The released value for the leader is `leader`. Docker's API has `reachable`.
        "Reachability": status.to_string().to_lowercase(),
        "Addr": node.address,
        "RaftID": node.manager.map(|manager| manager.raft_id),
        "Voter": node.manager.map(|manager| manager.voter),
        "Lag": node.manager.map(|manager| manager.lag),
    })
}

fn description(description: &NodeDescription) -> Value {
    json!({
        "Hostname": description.hostname,
        "Platform": {"Architecture": description.arch, "OS": description.os},
        "Resources": {
            "NanoCPUs": description.resources.nano_cpus,
            "MemoryBytes": description.resources.memory_bytes,
        },
        "Engine": {
            "Name": description.engine,
            "EngineVersion": description.engine_version,
            "Labels": description.engine_labels,
            "Unavailable": description.engine_health.problem(),
        },
        "MusterVersion": description.muster_version,
        "Problems": description.problems,
    })
}
