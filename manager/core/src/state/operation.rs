//! The row of a move, a backup, a restore or a verification. [`crate::volumes::operations`] has the rules.

use std::time::Duration;

use muster_types::{
    backup::{BackupMethod, BackupPolicy},
    file::SealedContent,
    id::{NodeId, OperationId, ServiceId},
    schedule::DueRun,
    time::Timestamp,
    version::Version,
    volume::Marker,
};
use serde::{Deserialize, Serialize};

use crate::rejection::OperationError;

/// What a user or the leader requests.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct OperationSpec {
    pub id: OperationId,
    /// The requested volume comes first. A backup of the cluster's state has none.
    pub volumes: Vec<String>,
    pub kind: OperationKind,
    /// Zero is no limit.
    pub bytes_per_second: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum OperationKind {
    Move {
        to: NodeId,
        is_drain: bool,
    },
    Backup {
        policy: BackupPolicy,
        run: Option<DueRun>,
        maintenance: Maintenance,
        /// `None` in an operation that was stored before log format 16.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reason: Option<BackupReason>,
        /// One for each further volume.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        others: Vec<BackupPart>,
    },
    Restore {
        to: NodeId,
        store: String,
        /// The volume whose backup is read.
        of: String,
        backup: StoredBackup,
        key: SealedContent,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        others: Vec<RepositoryAccess>,
        /// `None` if the restore only replaces volumes with the files of their backups.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        options: Option<Box<RestoreOptions>>,
    },
    Verification {
        node: NodeId,
        store: String,
        service: ServiceId,
        command: Vec<String>,
        /// Its result counts for the first volume. The others are restored because that one may need them.
        run: Option<DueRun>,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RestoreOptions {
    /// Like `of`, for each further volume. Empty if each of those gets its own backup.
    pub others_of: Vec<String>,
    pub loads: Vec<DumpLoad>,
    pub path: Option<RestoredPath>,
}

/// A dump that a restore passes to a command, in a single run of a service.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DumpLoad {
    /// The volume that gets the loaded data.
    pub volume: String,
    pub service: ServiceId,
    pub command: Vec<String>,
}

/// The only file or directory that a restore reads.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RestoredPath {
    /// Relative to the root of the volume.
    pub path: String,
    /// It goes into the present data. The volume keeps its generation, and its tasks keep running.
    pub is_in_place: bool,
}

/// What a backup has for each of its volumes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BackupPart {
    pub policy: BackupPolicy,
    pub run: Option<DueRun>,
    pub maintenance: Maintenance,
}

/// The key of a volume's repository, and the backup to read from it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RepositoryAccess {
    pub key: Option<SealedContent>,
    pub backup: Option<StoredBackup>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum BackupReason {
    /// A due time, its repetition, or a change of the cluster's state.
    Schedule,
    Demand(BackupDemand),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BackupDemand {
    /// The retention is the request's own, and so applies to scheduled backups too.
    pub names_retention: bool,
    /// The backup may be far smaller than the one before.
    pub accepts_size: bool,
    /// Name of the service that runs the command.
    pub service: Option<String>,
}

/// How much of its repository a backup reads back before it prunes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Maintenance {
    None,
    Part(u32),
    All,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StoredBackup {
    pub id: String,
    pub created_at: u64,
    pub size_bytes: u64,
    pub added_bytes: u64,
    /// Only a verification notes this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_dump: bool,
    /// It is not the volume's own. Only a restore from an inherited store notes this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_foreign: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationStep {
    Prepare,
    Copy,
    Stop,
    FinalCopy,
    Upload,
    Start,
    Check,
    Clean,
    Done,
    Failed,
}

/// What the steps of a backup yield.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StepOutput {
    /// Opens the repository.
    pub key: Option<SealedContent>,
    pub backup: Option<StoredBackup>,
    pub is_store_local: bool,
    pub frozen_ms: u64,
    /// Why older backups were not removed.
    pub retention_error: Option<String>,
    /// The disk has no room for a copy, so `FinalCopy` includes the upload.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_direct: bool,
    /// Names of the tasks that did not stop within their grace period.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub killed_tasks: Vec<String>,
    /// For each volume of a verification that is a single file, where its node has restored it. Empty for the others.
    /// For a path that is restored in place, the new name of what was there.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub file_paths: Vec<String>,
    /// For each volume of a backup, its size before a rotation of the keys, or zero.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expected_bytes: Vec<u64>,
    /// Like `key` and `backup`, for each further volume.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<RepositoryAccess>,
    /// The end of the output of a verification's command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command_output: Option<Box<str>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VolumeOperation {
    pub spec: OperationSpec,
    /// The node and the markers of the volumes at the beginning.
    pub source: Option<NodeId>,
    pub markers: Vec<Option<Marker>>,
    pub started_at: Timestamp,
    pub step: OperationStep,
    pub step_at: Timestamp,
    pub deadline: Timestamp,
    /// The command that stopped the tasks, and their services.
    pub stopped: Option<(Version, Vec<ServiceId>)>,
    pub done_bytes: u64,
    pub total_bytes: u64,
    pub progress_at: Timestamp,
    pub output: StepOutput,
    pub failure: Option<OperationFailure>,
}

impl OperationSpec {
    #[must_use]
    pub fn steps(&self) -> &'static [OperationStep] {
        use OperationStep::{Check, Clean, Copy, FinalCopy, Prepare, Start, Stop, Upload};
        match &self.kind {
            OperationKind::Move { .. } => &[Prepare, Copy, Stop, FinalCopy],
            OperationKind::Restore { .. } if self.restores_path_in_place() => &[Copy],
            OperationKind::Restore { .. } if self.loads().is_empty() => &[Copy, Stop],
            OperationKind::Restore { .. } => &[Copy, Start, Check, Clean, Upload, Stop],
            OperationKind::Verification { .. } => &[Prepare, Copy, Start, Check, Clean],
            OperationKind::Backup { .. } if self.volumes.is_empty() => &[Upload],
            OperationKind::Backup { policy, .. } => match policy.method {
                BackupMethod::Snapshot => &[Prepare, Copy, Upload],
                BackupMethod::Stop => &[Prepare, Copy, Stop, FinalCopy, Upload],
                BackupMethod::Command(_) | BackupMethod::Live => &[Prepare, Upload],
            },
        }
    }

    /// Returns the node that gets the next generation.
    #[must_use]
    pub fn target(&self) -> Option<NodeId> {
        if self.restores_path_in_place() {
            return None;
        }
        match self.kind {
            OperationKind::Move { to, .. } | OperationKind::Restore { to, .. } => Some(to),
            OperationKind::Backup { .. } | OperationKind::Verification { .. } => None,
        }
    }

    /// Returns the node whose job writes the files.
    #[must_use]
    pub fn writer(&self) -> Option<NodeId> {
        match self.kind {
            OperationKind::Verification { node, .. }
            | OperationKind::Move { to: node, .. }
            | OperationKind::Restore { to: node, .. } => Some(node),
            OperationKind::Backup { .. } => None,
        }
    }

    #[must_use]
    pub fn restore_options(&self) -> Option<&RestoreOptions> {
        match &self.kind {
            OperationKind::Restore { options, .. } => options.as_deref(),
            OperationKind::Move { .. }
            | OperationKind::Backup { .. }
            | OperationKind::Verification { .. } => None,
        }
    }

    #[must_use]
    pub fn loads(&self) -> &[DumpLoad] {
        self.restore_options()
            .map(|options| options.loads.as_slice())
            .unwrap_or_default()
    }

    #[must_use]
    pub fn restored_path(&self) -> Option<&RestoredPath> {
        self.restore_options()?.path.as_ref()
    }

    #[must_use]
    pub fn restores_path_in_place(&self) -> bool {
        self.restored_path().is_some_and(|path| path.is_in_place)
    }

    /// Returns the volume whose repository the operation uses for `volumes[index]`.
    #[must_use]
    pub fn repository_of(&self, index: usize) -> Option<&String> {
        let OperationKind::Restore { of, .. } = &self.kind else {
            return self.volumes.get(index);
        };
        let Some(further) = index.checked_sub(1) else {
            return Some(of);
        };
        self.restore_options()
            .and_then(|options| options.others_of.get(further))
            .or(self.volumes.get(index))
    }

    /// Returns whether the files come from a store.
    #[must_use]
    pub fn reads_store(&self) -> bool {
        self.is_restore() || self.is_verification()
    }

    #[must_use]
    pub fn is_verification(&self) -> bool {
        matches!(self.kind, OperationKind::Verification { .. })
    }

    /// Returns one part for each volume of a backup, or for the cluster's state.
    #[must_use]
    pub fn backup_parts(&self) -> Vec<BackupPart> {
        let OperationKind::Backup {
            policy,
            run,
            maintenance,
            others,
            ..
        } = &self.kind
        else {
            return Vec::new();
        };
        let first = BackupPart {
            policy: policy.clone(),
            run: *run,
            maintenance: *maintenance,
        };
        [first].into_iter().chain(others.iter().cloned()).collect()
    }

    #[must_use]
    pub fn store(&self) -> Option<&str> {
        match &self.kind {
            OperationKind::Move { .. } => None,
            OperationKind::Backup { policy, .. } => Some(&policy.store),
            OperationKind::Restore { store, .. } | OperationKind::Verification { store, .. } => {
                Some(store)
            }
        }
    }

    #[must_use]
    pub fn is_restore(&self) -> bool {
        matches!(self.kind, OperationKind::Restore { .. })
    }

    #[must_use]
    pub fn noun(&self) -> &'static str {
        match self.kind {
            OperationKind::Move { .. } => "move",
            OperationKind::Backup { .. } => "backup",
            OperationKind::Restore { .. } => "restore",
            OperationKind::Verification { .. } => "verification",
        }
    }

    #[must_use]
    pub fn has_volume(&self, name: &str) -> bool {
        self.volumes.iter().any(|own| own == name)
    }
}

impl OperationStep {
    /// Returns the time after which the step fails. `Stop` also gets the grace period of its tasks.
    pub(crate) fn timeout(self) -> Duration {
        match self {
            Self::Prepare | Self::Start | Self::Clean => Duration::from_mins(30),
            Self::Check => Duration::from_hours(2),
            Self::Copy | Self::Upload => Duration::from_hours(24),
            Self::Stop => Duration::from_mins(1),
            Self::FinalCopy => Duration::from_mins(10),
            Self::Done | Self::Failed => Duration::ZERO,
        }
    }
}

impl VolumeOperation {
    #[must_use]
    pub fn is_active(&self) -> bool {
        !matches!(self.step, OperationStep::Done | OperationStep::Failed)
    }

    #[must_use]
    pub fn holds_volumes(&self) -> bool {
        matches!(self.step, OperationStep::Stop | OperationStep::FinalCopy)
    }

    /// Returns the node that reads the volumes.
    #[must_use]
    pub fn reader(&self) -> Option<NodeId> {
        self.source.filter(|_| !self.spec.reads_store())
    }

    /// Returns the key and the backup of each volume, as far as they are known.
    #[must_use]
    pub fn repositories(&self) -> Vec<RepositoryAccess> {
        let (key, backup, others) = match &self.spec.kind {
            OperationKind::Restore {
                key,
                backup,
                others,
                ..
            } => (Some(key), Some(backup), others),
            OperationKind::Move { .. }
            | OperationKind::Backup { .. }
            | OperationKind::Verification { .. } => (
                self.output.key.as_ref(),
                self.output.backup.as_ref(),
                &self.output.others,
            ),
        };
        let first = RepositoryAccess {
            key: key.cloned(),
            backup: backup.cloned(),
        };
        [first].into_iter().chain(others.iter().cloned()).collect()
    }

    /// Returns whether the present step is a job of the leader's own host.
    #[must_use]
    pub fn runs_on_leader(&self) -> bool {
        self.is_active()
            && self.spec.target().is_none()
            && (self.spec.volumes.is_empty() || self.step == OperationStep::Prepare)
    }

    /// Returns the ids of the operation's single runs. A verification has one, and a restore one for each dump.
    #[must_use]
    pub fn run_ids(&self) -> Vec<ServiceId> {
        let count = if self.spec.is_verification() {
            1
        } else {
            self.spec.loads().len()
        };
        (0_u128..)
            .take(count)
            .map(|index| ServiceId::from_bits(self.spec.id.bits() ^ index))
            .collect()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum OperationFailure {
    /// Has the error as the host has reported it.
    #[error("{0}")]
    Job(String),
    #[error("{0}")]
    Damaged(String),
    #[error("node {0} is down or has left; start that host, and try again")]
    NodeLost(String),
    #[error("it did not finish its step in time; check the hosts, and try again")]
    DeadlineExceeded,
    #[error("the volume or its services have changed meanwhile; try again")]
    Changed,
    #[error("{0}")]
    Rejected(OperationError),
    #[error("it was cancelled")]
    Cancelled,
    #[error("the cluster was recovered or restored meanwhile; try again")]
    Interrupted,
}
