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
use crate::formats::{OPERATIONS, PROVENANCE, SAFE_DEFAULTS};
use crate::state::{
    BackupStore, BackupSubject, LeftCopy, OperationFailure, OperationKind, OperationSpec,
    OperationStep, StepOutput,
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

impl OperationCommand {
    pub(super) fn format(&self) -> u16 {
        let is_newer = match self {
            Self::FollowLabels(_) | Self::BeginDefaultBackups => return SAFE_DEFAULTS,
            Self::Begin(spec)
                if spec
                    .backup_parts()
                    .iter()
                    .any(|part| part.policy.is_default || part.policy.declines_default) =>
            {
                return SAFE_DEFAULTS;
            }
            Self::SetBackups(changes)
                if changes
                    .iter()
                    .filter_map(|(_, settings)| settings.as_ref())
                    .any(|settings| settings.policy.declines_default) =>
            {
                return SAFE_DEFAULTS;
            }
            Self::Begin(spec) => match &spec.kind {
                OperationKind::Move { .. } => false,
                OperationKind::Backup { reason, others, .. } => {
                    reason.is_some() || !others.is_empty()
                }
                OperationKind::Restore { others, .. } => !others.is_empty(),
                OperationKind::Verification { .. } => true,
            },
            Self::Advance { output, .. } => output.is_direct || !output.killed_tasks.is_empty(),
            Self::SetCursor { subject, .. } => matches!(subject, BackupSubject::Verification(_)),
            Self::Drain { spec, .. } => {
                !spec.system_memory.is_auto() || !spec.public_ips.is_empty()
            }
            Self::ForgetCopy(copy) => copy.is_latest,
            Self::PutStore { store, .. } => {
                store.is_read_only || store.is_inherited || !store.key_directory.is_empty()
            }
            Self::Return(_) | Self::SetBackups(_) | Self::ReplaceOriginal => true,
            Self::Progress { .. }
            | Self::Fail { .. }
            | Self::RemoveStore { .. }
            | Self::NoteOverdue(_) => false,
        };
        if is_newer { PROVENANCE } else { OPERATIONS }
    }
}

impl From<OperationCommand> for Command {
    fn from(command: OperationCommand) -> Self {
        Command::Volumes(VolumeCommand::Operation(Box::new(command)))
    }
}
