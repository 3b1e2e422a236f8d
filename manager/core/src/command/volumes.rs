//! Defines the commands that change pinned volumes and record what the nodes report about them.
//!
//! The commands are stored in the Raft log, so a variant that only an earlier version proposes must remain readable. A
//! command carries the id of any volume that it creates by a user's request.

use std::collections::BTreeMap;

use muster_types::{
    id::{NodeId, TaskId, VolumeId},
    volume::{ExpectedContent, VolumeCopy},
};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum VolumeCommand {
    /// Begins to pin volumes in a cluster that has never pinned one. Tasks with volumes wait for `Confirm`.
    /// [`crate::migrate::first_command`] returns this command.
    Begin,
    /// The nodes have reported their volumes since `Begin` or since a recovery.
    Confirm,
    /// Changes of the volumes that a node has. `None` stands for a volume that is gone.
    Report {
        node: NodeId,
        changes: Vec<(String, Option<VolumeCopy>)>,
    },
    Create {
        id: VolumeId,
        name: String,
        labels: BTreeMap<String, String>,
        node: Option<NodeId>,
    },
    /// Forgets a volume. Rejected while a service mounts it.
    Remove {
        name: String,
    },
    /// Begins the next generation, and stops the tasks that use other data. `id` is for a name that is not
    /// pinned yet.
    Replace {
        id: VolumeId,
        name: String,
        node: Option<NodeId>,
        content: ExpectedContent,
    },
    Operation(Box<super::OperationCommand>),
    /// Adds the node to `earlier_agents` in the state, or removes it. This version never proposes the command. It
    /// applies the entries of stored logs and of a leader of the previous release.
    NoteAgent {
        node: NodeId,
        is_earlier: bool,
    },
    /// Tasks have kept running with these volumes through a recovery, so their next tasks wait for no other node.
    Accept {
        names: Vec<String>,
    },
    /// The node has reported all its volumes since a recovery.
    NoteReturn {
        node: NodeId,
    },
    /// Gives the task's service the volumes in which its node keeps the data of the image's volumes, by their targets.
    /// The task keeps running. Rejected unless it is still the service's only one.
    KeepImageVolumes {
        task: TaskId,
        volumes: BTreeMap<String, String>,
    },
    Standby(Box<super::StandbyCommand>),
}
