//! Commands about moves, backups and restores.

use muster_types::{
    id::{NodeId, OperationId},
    node::NodeSpec,
    schedule::ScheduleCursor,
    version::Version,
};
use serde::{Deserialize, Serialize};

use super::{Command, VolumeCommand};
use crate::{
    operations::{OperationFailure, OperationSpec, OperationStep, StepOutput},
    state::{BackupStore, BackupSubject, LeftCopy},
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
    /// Follows a new, changed or removed schedule. Void unless the record still has the cursor `before`.
    SetCursor {
        subject: BackupSubject,
        before: Option<ScheduleCursor>,
        after: Option<ScheduleCursor>,
    },
    NoteOverdue(BackupSubject),
}

impl From<OperationCommand> for Command {
    fn from(command: OperationCommand) -> Self {
        Command::Volumes(VolumeCommand::Operation(Box::new(command)))
    }
}
