//! Messages between managers and agents. Both directions are level-triggered: the complete set
//! comes first, then the differences.

use crate::volume::Claim;
use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    endpoint::PortConfig,
    engine_options::is_ipc_sysctl,
    id::{NodeId, ServiceId, TaskId},
    network::AssignedNetwork,
    resources::Limits,
    task::{Slot, TaskStatus, Template},
    task_state::DesiredState,
    version::Fence,
    writer::DataOwner,
};

/// Version of the session protocol that an agent sends in its Hello. Changes that the other side
/// could misread increment it.
pub const SESSION_PROTOCOL: u32 = 1;

/// Maximum size of a message from an agent to a manager. Agents split their reports and log chunks
/// to stay below it.
pub const AGENT_MESSAGE_BYTES_MAX: usize = 4 << 20;

/// Maximum size of a message from a manager to an agent. It fits the complete set of a node that
/// has thousands of tasks.
pub const MANAGER_MESSAGE_BYTES_MAX: usize = 64 << 20;

/// One task of this node. The agent persists it before it acts on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    pub task_id: TaskId,
    pub service_id: ServiceId,
    pub service_name: String,
    pub slot: Slot,
    pub fence: Fence,
    pub desired: DesiredState,
    pub template: Arc<Template>,
    /// The template's limits with the cluster's defaults filled in.
    pub limits: Limits,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<AssignedNetwork>,
    /// The template's choice, or else the cluster's default.
    #[serde(default = "crate::cluster::on")]
    pub no_new_privileges: bool,
    /// The pinned volumes that the task must find on this node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<Claim>,
    /// The task must not start yet, because a node may have a newer generation of its volumes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_volumes: bool,
    /// The task does not start beside a foreign writer of its pinned volumes, or beside another stack's writer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_writers: bool,
    /// Set for a task that writes to data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_owner: Option<DataOwner>,
    /// The service has asked for an IPC namespace of its own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_private_ipc: bool,
    /// The health check of the image does not apply.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skips_image_check: bool,
    /// The task may connect to nothing outside of its networks, because its cluster may be a rehearsal of a restore.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_confined: bool,
    /// The leader adds these from the reports of the nodes.
    #[serde(default, skip_serializing_if = "AwaitedPorts::is_empty")]
    pub awaited_ports: AwaitedPorts,
}

/// The published TCP ports at which the predecessor of a task listened. The task is not ready until it listens too.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AwaitedPorts {
    /// Ports in the container.
    pub targets: BTreeSet<u16>,
    /// The task belongs to an update that can still be rolled back. Any other task waits only for a limited time.
    pub are_required: bool,
    /// Ports of such an update about which the predecessor's node has not reported yet. The task waits a few seconds
    /// for them, in which the leader may add them to `targets`.
    pub undecided: BTreeSet<u16>,
}

impl AwaitedPorts {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.targets.is_empty() && self.undecided.is_empty()
    }
}

impl Assignment {
    /// Returns the group whose IPC namespace the task joins. PostgreSQL finds another server on its files only by
    /// their shared memory. A task with IPC settings of its own keeps them.
    #[must_use]
    pub fn ipc_group(&self) -> Option<&DataOwner> {
        let options = &self.template.spec.container.options;
        let has_settings = self.has_private_ipc
            || options.privileges.host_ipc
            || options.sysctls.keys().any(|name| is_ipc_sysctl(name));
        self.data_owner.as_ref().filter(|_| !has_settings)
    }
}

/// A ready task that an ingress port may send connections to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backend {
    pub task_id: TaskId,
    pub node_id: NodeId,
    /// IP address of the container, as its own node reaches it.
    pub address: IpAddr,
    /// Address at which other nodes reach that node: `host:port`.
    pub node_address: String,
}

/// One service with ingress ports. Every node gets it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IngressService {
    pub service_id: ServiceId,
    pub ports: Vec<PortConfig>,
    /// Ordered by task id. Tasks that are to stop are left out.
    pub backends: Vec<Backend>,
    /// The only backend is the service's primary, and connections to its other tasks are reset.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_primary: bool,
}

/// An agent's report on one of its tasks. `fence` is the fence of the assignment that the agent
/// acts on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskReport {
    pub task_id: TaskId,
    pub fence: Fence,
    pub status: TaskStatus,
}
