//! Commands about moves, backups and restores.

use muster_types::{
    backup::BackupSettings,
    id::{NodeId, OperationId},
    node::NodeSpec,
    schedule::ScheduleCursor,
    version::Version,
};
use serde::{Deserialize, Serialize};

use super::{Command, VolumeCommand};
use crate::state::{
    BackupStore, BackupSubject, LeftCopy, OperationFailure, OperationSpec, OperationStep,
    StepOutput,
};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum OperationCommand {
    Begin(OperationSpec),
    /// Completes `step`, if the operation is still there.
    Advance {
        id: OperationId,
        step: OperationStep,
        output: StepOutput,
    },
    Progress {
        id: OperationId,
        done_bytes: u64,
        total_bytes: u64,
    },
    Fail {
        id: OperationId,
        failure: OperationFailure,
    },
    /// As [`Command::UpdateNode`], for a drain of a node with pinned volumes.
    Drain {
        id: NodeId,
        version: Version,
        spec: NodeSpec,
        keeps_volumes: bool,
    },
    /// The node has removed the data.
    ForgetCopy(LeftCopy),
    PutStore {
        store: BackupStore,
        is_update: bool,
    },
    RemoveStore {
        name: String,
    },
    /// The cluster from whose backup this one was restored is gone, and leaves it the stores and the shared storage.
    ReplaceOriginal,
    /// Replaces or removes the backup settings of these volumes. Rejected if labels set those of one.
    SetBackups(Vec<(String, Option<BackupSettings>)>),
    /// Follows a new, changed or removed schedule. Void unless the record still has the cursor `before`.
    SetCursor {
        subject: BackupSubject,
        before: Option<ScheduleCursor>,
        after: Option<ScheduleCursor>,
    },
    NoteOverdue(BackupSubject),
    /// Undoes a move whose target rejects the tasks. Void if one of them may have run there.
    Return(OperationId),
    /// Stores what the labels of services say about the backups of these volumes. A volume that no longer has the
    /// settings `before` is skipped.
    FollowLabels(Vec<SettingsChange>),
    /// The last node knows the default backups.
    BeginDefaultBackups,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SettingsChange {
    pub volume: String,
    pub before: Option<BackupSettings>,
    pub after: Option<BackupSettings>,
}

impl From<OperationCommand> for Command {
    fn from(command: OperationCommand) -> Self {
        Command::Volumes(VolumeCommand::Operation(Box::new(command)))
    }
}
