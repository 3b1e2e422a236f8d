//! Closed list of the changes that a plan can make. Applying an action needs no lookup and no
//! choice. Each action names the version of the object that it was made for. If the object has
//! changed since, the action is skipped and the rest of the plan is applied.

use muster_types::{id::VolumeId, volume::UnsearchedNodes};
use std::{collections::BTreeMap, net::Ipv4Addr};

use muster_types::{
    host_storage::HostStorage,
    id::{NetworkId, NodeId, ServiceId, TaskId},
    network::NetworkAddress,
    restart::RestartRecord,
    rollout::Rollout,
    task::Slot,
    task_state::DesiredState,
    time::Timestamp,
    version::{TemplateVersion, Version},
    waiting::WaitingOn,
};
use serde::{Deserialize, Serialize};

/// Addresses that a task gets in one network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressGrant {
    pub network_id: NetworkId,
    pub address: Ipv4Addr,
    /// Address of the task's node in the network. The node keeps the one that it has already.
    pub gateway: Ipv4Addr,
    /// The network was full, so its nodes without tasks give up their addresses first.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub makes_room: bool,
}

impl AddressGrant {
    /// Returns the address of the task.
    #[must_use]
    pub fn address(&self) -> NetworkAddress {
        NetworkAddress {
            network_id: self.network_id,
            address: self.address,
        }
    }
}

/// A pinned volume of a task that gets a node. The action is stale if the volume is on another node. A volume
/// without a node is bound to the task's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeBinding {
    pub name: String,
    /// For a volume that does not exist yet, like `labels`.
    pub id: VolumeId,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The node has data under the name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_existing: bool,
    /// Other nodes may have some too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_provisional: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<HostStorage>,
    /// The service that uses this data of a bind mount from now on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unsearched: Option<UnsearchedNodes>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Action {
    /// Creates a new task for a slot. Stale if the service is gone or no longer knows the template.
    CreateTask {
        id: TaskId,
        service_id: ServiceId,
        slot: Slot,
        /// Highest version among the slot's tasks. The action is stale if one of them has changed
        /// since.
        slot_version: Version,
        template_version: TemplateVersion,
        /// Ready or Running.
        desired: DesiredState,
        start_after: Option<Timestamp>,
        restarts: RestartRecord,
        /// The chosen node, or the reason why the task waits without one.
        placement: Result<NodeId, WaitingOn>,
        /// One for each network of the template. Empty without a node.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        grants: Vec<AddressGrant>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        volumes: Vec<VolumeBinding>,
    },
    /// Assigns the task to a node. The fence is the log index of this command.
    AssignTask {
        id: TaskId,
        version: Version,
        node_id: NodeId,
        /// As in [`Action::CreateTask`].
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        grants: Vec<AddressGrant>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        volumes: Vec<VolumeBinding>,
    },
    SetDesired {
        id: TaskId,
        version: Version,
        desired: DesiredState,
    },
    SetWaiting {
        id: TaskId,
        version: Version,
        waiting: Option<WaitingOn>,
    },
    /// Switches the task to another template of its service. The container is valid for both: they
    /// differ only in settings that the managers apply and in the stop grace period.
    ChangeTemplate {
        id: TaskId,
        version: Version,
        template_version: TemplateVersion,
    },
    /// Marks the task as orphaned. Its node is gone, so the fate of the task is unknown.
    OrphanTask { id: TaskId, version: Version },
    /// Cancels the task's move. The move has become impossible, or the replacement task failed.
    KeepTask { id: TaskId, version: Version },
    /// Supersedes the task's claim to be the primary, or lets it count again from `since` on.
    SetClaim {
        id: TaskId,
        version: Version,
        since: Option<Timestamp>,
    },
    /// Deletes the task's row. The agent has confirmed the removal, the task never had a node, or
    /// its node is gone.
    ForgetTask { id: TaskId, version: Version },
    /// Pins the volumes of a running task at its node. It was placed before they were pinned.
    BindVolumes {
        id: TaskId,
        version: Version,
        volumes: Vec<VolumeBinding>,
    },
    /// Stores the progress of the rollout.
    SetRollout {
        service_id: ServiceId,
        version: Version,
        rollout: Box<Rollout>,
    },
    /// Restores the previous spec. `rollout` describes the rollback.
    StartRollback {
        service_id: ServiceId,
        version: Version,
        rollout: Box<Rollout>,
    },
}
