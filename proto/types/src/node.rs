//! A node: its operator's settings (spec) and its agent's description. Liveness is not part of it.
//! The leader keeps liveness in memory and never replicates it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, SocketAddr},
};

use serde::{Deserialize, Serialize};

use crate::privileges::NodeDevices;
use crate::{
    as_written::AsWritten,
    id::NodeId,
    migrate::SettingsLevel,
    network::Networking,
    resources::Resources,
    time::Timestamp,
    trust::{Digest, NodeCertificate},
    version::{RaftId, Version},
};

/// Port on which daemons listen for each other by default.
pub const PORT_DEFAULT: u16 = 7377;

/// Where a daemon listens for other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListenAddress {
    /// `None` stands for all addresses in the families of the host's membership.
    pub ip: Option<IpAddr>,
    pub port: u16,
}

impl From<SocketAddr> for ListenAddress {
    fn from(address: SocketAddr) -> Self {
        Self {
            ip: Some(address.ip()),
            port: address.port(),
        }
    }
}

#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
pub enum Role {
    #[default]
    Worker,
    Manager,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Availability {
    #[default]
    Active,
    /// Keeps its tasks but gets no new ones.
    Pause,
    /// Its tasks move to other nodes.
    Drain,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSpec {
    pub role: Role,
    pub availability: Availability,
    pub labels: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "AsWritten::is_empty")]
    pub as_written: AsWritten,
    #[serde(default, skip_serializing_if = "SystemMemory::is_auto")]
    pub system_memory: SystemMemory,
    /// The addresses at which clients reach the node.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub public_ips: BTreeSet<IpAddr>,
}

/// Memory that a node keeps from its tasks, for its host and its daemon.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SystemMemory {
    #[default]
    Auto,
    Bytes(u64),
}

impl SystemMemory {
    #[must_use]
    pub fn is_auto(&self) -> bool {
        *self == Self::Auto
    }

    /// A setting that leaves nothing of a host that has shrunk counts as [`Self::Auto`].
    #[must_use]
    pub fn bytes(self, description: &NodeDescription) -> u64 {
        let total = description.resources.memory_bytes;
        match self {
            Self::Bytes(bytes) if bytes < total => bytes,
            Self::Auto | Self::Bytes(_) if description.is_simulated() => 0,
            Self::Auto | Self::Bytes(_) => (total / 10).clamp(256 << 20, 1 << 30).min(total / 2),
        }
    }
}

/// Changes to a node that an operator requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeChange {
    /// `None` keeps the role.
    pub role: Option<Role>,
    pub availability: Availability,
    pub labels: BTreeMap<String, String>,
    /// `None` keeps it.
    pub as_written: Option<AsWritten>,
    /// `None` keeps it.
    pub system_memory: Option<SystemMemory>,
    /// `None` keeps them.
    pub public_ips: Option<BTreeSet<IpAddr>>,
}

/// Ability of the node's executor to take work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EngineHealth {
    Ok,
    /// Holds the reason, as a message for the user.
    Unavailable(String),
}

impl EngineHealth {
    /// Returns why the engine is unavailable.
    #[must_use]
    pub fn problem(&self) -> Option<&String> {
        match self {
            Self::Ok => None,
            Self::Unavailable(why) => Some(why),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDescription {
    pub hostname: String,
    pub os: String,
    pub arch: String,
    pub resources: Resources,
    /// `docker` or `sim`.
    pub engine: String,
    pub engine_version: String,
    pub engine_labels: BTreeMap<String, String>,
    pub engine_health: EngineHealth,
    /// Problems of the node that do not stop it from taking work, one sentence each. An
    /// example is an engine that runs rootless.
    pub problems: Vec<String>,
    pub muster_version: String,
    #[serde(default, skip_serializing_if = "Networking::is_default")]
    pub networking: Networking,
    /// Always set. A leader of version 0.3 gives no task with secrets or configs to a node without it.
    #[serde(default, skip_serializing_if = "is_off")]
    pub takes_files: bool,
    /// Only a leader of version 0.3 acts on it.
    #[serde(default, skip_serializing_if = "SettingsLevel::is_first")]
    pub settings: SettingsLevel,
    #[serde(default, skip_serializing_if = "NodeDevices::is_empty")]
    pub devices: NodeDevices,
    /// Sources of bind mounts that a task has needed, and that the host does not have.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub missing_paths: BTreeSet<String>,
}

impl NodeDescription {
    /// Returns whether the node still runs the release from which a cluster upgrades to this version.
    #[must_use]
    pub fn is_previous_release(&self) -> bool {
        self.muster_version.starts_with("0.3.")
    }

    /// Simulated containers use nothing of a host.
    #[must_use]
    pub fn is_simulated(&self) -> bool {
        self.engine == "sim"
    }
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
fn is_off(takes_files: &bool) -> bool {
    !*takes_files
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub id: NodeId,
    pub version: Version,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
    pub spec: NodeSpec,
    /// `None` until the agent's first session.
    pub description: Option<NodeDescription>,
    /// Address at which other nodes reach this one: `host:port`.
    pub address: String,
    /// Set on managers only.
    pub raft_id: Option<RaftId>,
    pub certificate: Option<NodeCertificate>,
    /// Time at which the last of the node's certificates becomes useless, even for requesting a new
    /// one.
    pub certified_until: Option<Timestamp>,
    /// Newest format of log entries that the node's version of Muster reads.
    pub log_format: u16,
    /// Last sign of life of a node that is down, as recorded by the leader that lost it. Leaders
    /// that were elected later have never seen the node. `None` while the node is up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_seen: Option<Timestamp>,
}

impl Node {
    /// Returns the memory that all tasks may use together.
    #[must_use]
    pub fn task_memory(&self) -> u64 {
        self.description.as_ref().map_or(0, |description| {
            description.resources.memory_bytes - self.spec.system_memory.bytes(description)
        })
    }

    /// Returns whether the node is known to have a certificate of this root.
    #[must_use]
    pub fn has_shown(&self, root: Digest) -> bool {
        self.certificate
            .as_ref()
            .is_some_and(|held| held.shown == Some(root))
    }
}

/// Expected state of a node, apart from its tasks. A node in another state requests what it
/// lacks from the managers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeOrders {
    pub role: Role,
    /// Digests of all roots that the cluster trusts, separated by commas. The root that signs comes
    /// first. Empty if there is no root.
    pub roots_digest: String,
    /// Addresses of all managers, each as `host:port`.
    pub managers: Vec<String>,
    /// A new root waits until this node has presented its certificate of that root.
    pub show_certificate: bool,
    /// Removed nodes whose certificates have not all expired, in order of id.
    pub removed: Vec<NodeId>,
    /// All managers, in order of id. Only they may run commands in this node's containers.
    #[serde(default)]
    pub manager_ids: Vec<NodeId>,
    /// Digests of the managers' public keys, while the CA's signature does not prove a manager. Otherwise empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub manager_keys: Vec<Digest>,
}

/// Liveness of a node, from the leader's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum NodeState {
    /// The node has had no session with this leader yet, and the lease that it got at the start of
    /// this leader's term is still running.
    Unknown,
    Ready,
    Down,
}

impl fmt::Display for Role {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(match self {
            Role::Worker => "worker",
            Role::Manager => "manager",
        })
    }
}

impl fmt::Display for Availability {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(match self {
            Availability::Active => "Active",
            Availability::Pause => "Pause",
            Availability::Drain => "Drain",
        })
    }
}

impl fmt::Display for NodeState {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(match self {
            NodeState::Unknown => "Unknown",
            NodeState::Ready => "Ready",
            NodeState::Down => "Down",
        })
    }
}
