//! Commands about pinned volumes.

use std::collections::BTreeMap;

use muster_types::{
    id::{NodeId, TaskId, VolumeId},
    volume::{ExpectedContent, VolumeCopy},
};
use serde::{Deserialize, Serialize};

use crate::formats::{PROVENANCE, SAFE_DEFAULTS, VOLUMES};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum VolumeCommand {
    /// Begins to pin volumes in a cluster that an earlier version has created. Their tasks wait for `Confirm`.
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
    /// Whether the node's agent backs up only one volume at a time.
    NoteAgent {
        node: NodeId,
        is_earlier: bool,
    },
    /// Tasks have kept running with these volumes through a recovery, so their next tasks wait for no other node.
    Accept {
        names: Vec<String>,
    },
    /// The node has reported all its volumes since a recovery, or has returned with an agent that reports none.
    NoteReturn {
        node: NodeId,
    },
    /// Gives the task's service the volumes in which its node keeps the data of the image's volumes, by their targets.
    /// The task keeps running. Rejected unless it is still the service's only one.
    KeepImageVolumes {
        task: TaskId,
        volumes: BTreeMap<String, String>,
    },
}

impl VolumeCommand {
    pub(super) fn format(&self) -> u16 {
        let is_newer = |(_, copy): &(_, Option<VolumeCopy>)| {
            copy.is_some_and(|copy| {
                copy.is_finding()
                    || matches!(copy, VolumeCopy::Superseded(_) | VolumeCopy::OnDevice)
            })
        };
        match self {
            Self::Operation(command) => command.format(),
            Self::KeepImageVolumes { .. } => SAFE_DEFAULTS,
            Self::Report { changes, .. } if changes.iter().any(is_newer) => PROVENANCE,
            Self::NoteAgent { .. } | Self::Accept { .. } | Self::NoteReturn { .. } => PROVENANCE,
            Self::Begin
            | Self::Confirm
            | Self::Report { .. }
            | Self::Create { .. }
            | Self::Remove { .. }
            | Self::Replace { .. } => VOLUMES,
        }
    }
}
