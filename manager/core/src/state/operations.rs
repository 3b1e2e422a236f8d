//! The replicated rows of operations on volumes, the backup stores, and the records of the backups in them.
//!
//! Only `apply` changes them. [`crate::volumes::operations`] describes the steps of an operation and its invariants.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_types::{
    backup::Retention,
    file::SealedContent,
    id::{NodeId, OperationId},
    mount::MountSource,
    schedule::{Schedule, ScheduleCursor},
    time::Timestamp,
    volume::Marker,
};
use serde::{Deserialize, Serialize};

use crate::state::{OperationFailure, VolumeOperation};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Operations {
    /// In the order of their beginning.
    pub active: Vec<VolumeOperation>,
    /// In the order of their completion.
    pub finished: Vec<VolumeOperation>,
    /// A drained node without an entry keeps its volumes, and their tasks keep running.
    pub drains: BTreeMap<NodeId, VolumeDrain>,
    pub left_behind: Vec<LeftCopy>,
    pub stores: BTreeMap<String, BackupStore>,
    pub(super) volume_backups: BTreeMap<String, BackupRecord>,
    pub(super) state_backups: BTreeMap<String, BackupRecord>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) verifications: BTreeMap<String, BackupRecord>,
    /// Set while a restored cluster keeps out of the way of its original.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub original: Option<OriginalCluster>,
    /// Set when the default backups begin, which is once all nodes have a version that knows them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_backups: Option<DefaultBackups>,
}

/// The beginning of the [default backups](crate::volumes::operations::default_backups).
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct DefaultBackups {
    pub since: Timestamp,
    /// The cluster had a store by then, so nobody has added it with these backups in mind.
    pub had_store: bool,
}

/// The cluster from whose backup this one was restored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct OriginalCluster {
    pub nodes: BTreeSet<NodeId>,
    /// The storage that its services write to, and that may be outside of its hosts.
    pub shared: Vec<MountSource>,
    /// See [`crate::state::State::is_confined`]. A restore by version 0.3 has not set it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub confines: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct VolumeDrain {
    pub keeps_volumes: bool,
    pub since: Timestamp,
}

/// The data that a move has left at its source.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LeftCopy {
    pub name: String,
    pub node: NodeId,
    pub marker: Marker,
    pub since: Timestamp,
    /// No task has run with the next generation, so this copy lacks no writes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_latest: bool,
    /// A task with another scope has written to this copy, so it is neither expired nor pruned.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_written: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BackupStore {
    pub name: String,
    pub url: String,
    /// Name of a secret.
    pub credentials: Option<String>,
    pub password: SealedContent,
    /// The schedule of the backups of the cluster's state. `keep` is their retention.
    pub schedule: Schedule,
    pub keep: Retention,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_read_only: bool,
    /// It came with a restored state, and the original cluster may still use it. It gets only backups on demand, under
    /// another owner, and nothing is removed from it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_inherited: bool,
    /// The directory below the URL that has the repositories, after a rotation of the keys.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub key_directory: String,
    /// Set if this store has the backups from before a rotation of the named store's keys. It stays read-only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<String>,
}

impl BackupStore {
    /// Returns the URL that has the repositories.
    #[must_use]
    pub fn place(&self) -> String {
        match self.key_directory.as_str() {
            "" => self.url.clone(),
            directory => format!("{}/{directory}", self.url.trim_end_matches('/')),
        }
    }

    #[must_use]
    pub fn key_generation(&self) -> u32 {
        muster_types::backup::key_generation(&self.key_directory).unwrap_or_default()
    }

    /// Returns whether this cluster may write to the store and remove backups from it.
    #[must_use]
    pub fn is_own(&self) -> bool {
        !self.is_read_only && !self.is_inherited
    }
}

/// Something that has a schedule and a [`BackupRecord`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BackupSubject {
    /// The cluster's state in the store with this name.
    State(String),
    Volume(String),
    /// The verifications of a volume's backups. They have a schedule and results, as backups do.
    Verification(String),
}

/// The schedule and the latest results of one [`BackupSubject`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BackupRecord {
    pub cursor: Option<ScheduleCursor>,
    /// The beginning and the store of the latest backup.
    pub attempt: Option<(Timestamp, String)>,
    /// The beginning and the store of the latest backup that succeeded.
    pub success: Option<(Timestamp, String)>,
    pub failure: Option<OperationFailure>,
    /// The first due time whose run has started, and that no success has followed.
    pub unmet: Option<Timestamp>,
    pub is_overdue: bool,
    pub maintained_at: Option<Timestamp>,
    pub checks_passed: u32,
    /// Damage was found, and no complete check has passed since.
    pub is_damaged: bool,
    /// The state of the latest attempt does not suit a later backup of a volume: a deployment was
    /// running, which a restore marks as failed, or a volume has got its first data or other
    /// settings since.
    #[serde(rename = "was_deploying")]
    pub is_outdated: bool,
    /// The backup of the latest verification that succeeded, by store.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub verified: BTreeMap<String, VerifiedBackup>,
    /// Id of a backup on which the command of a verification has failed since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejected: Option<String>,
    /// The node on whose disk the latest backup is, if its store is a local directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_disk_of: Option<NodeId>,
    /// Access was revoked after the latest backup of the state had begun.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_revocation: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct VerifiedBackup {
    pub id: String,
    /// The time from the beginning of the verification until its checks had passed.
    pub duration: Duration,
}

impl Operations {
    #[must_use]
    pub fn get(&self, id: OperationId) -> Option<&VolumeOperation> {
        self.newest_first()
            .find(|operation| operation.spec.id == id)
    }

    pub fn newest_first(&self) -> impl Iterator<Item = &VolumeOperation> {
        self.finished.iter().chain(&self.active).rev()
    }

    /// Returns the operation that is in progress for a volume.
    #[must_use]
    pub fn of_volume(&self, name: &str) -> Option<&VolumeOperation> {
        self.active
            .iter()
            .find(|operation| operation.spec.has_volume(name))
    }

    /// Returns whether an operation keeps all tasks off the volume.
    #[must_use]
    pub fn holds(&self, name: &str) -> bool {
        self.of_volume(name)
            .is_some_and(VolumeOperation::holds_volumes)
    }

    #[must_use]
    pub fn is_read_only(&self, store: &str) -> bool {
        self.stores
            .get(store)
            .is_some_and(|store| store.is_read_only)
    }

    #[must_use]
    pub fn is_inherited(&self, store: &str) -> bool {
        self.stores
            .get(store)
            .is_some_and(|store| store.is_inherited)
    }

    #[must_use]
    pub fn has_writable_store(&self) -> bool {
        self.stores.values().any(|store| !store.is_read_only)
    }

    /// Returns whether the node is drained, and its volumes move to other nodes.
    #[must_use]
    pub fn evacuates(&self, node: NodeId) -> bool {
        self.drains
            .get(&node)
            .is_some_and(|drain| !drain.keeps_volumes)
    }

    #[must_use]
    pub fn record(&self, subject: &BackupSubject) -> Option<&BackupRecord> {
        match subject {
            BackupSubject::State(store) => self.state_backups.get(store),
            BackupSubject::Volume(name) => self.volume_backups.get(name),
            BackupSubject::Verification(name) => self.verifications.get(name),
        }
    }

    pub fn records(&self) -> impl Iterator<Item = (BackupSubject, &BackupRecord)> {
        let kinds = [
            (&self.state_backups, BackupSubject::State as fn(_) -> _),
            (&self.volume_backups, BackupSubject::Volume),
            (&self.verifications, BackupSubject::Verification),
        ];
        kinds.into_iter().flat_map(|(records, subject)| {
            records
                .iter()
                .map(move |(name, record)| (subject(name.clone()), record))
        })
    }

    pub(crate) fn record_mut(&mut self, subject: &BackupSubject) -> &mut BackupRecord {
        match subject {
            BackupSubject::State(store) => self.state_backups.entry(store.clone()).or_default(),
            BackupSubject::Volume(name) => self.volume_backups.entry(name.clone()).or_default(),
            BackupSubject::Verification(name) => {
                self.verifications.entry(name.clone()).or_default()
            }
        }
    }

    pub(crate) fn forget_volume(&mut self, name: &str) {
        self.volume_backups.remove(name);
        self.verifications.remove(name);
        self.left_behind.retain(|copy| copy.name != name);
    }

    /// Returns the stores that have this one's backups from before its rotations, the latest first.
    #[must_use]
    pub fn predecessors(&self, store: &str) -> Vec<&BackupStore> {
        let mut predecessors: Vec<_> = self
            .stores
            .values()
            .filter(|former| former.successor.as_deref() == Some(store))
            .collect();
        predecessors.sort_by_key(|former| std::cmp::Reverse(former.key_generation()));
        predecessors
    }

    /// Returns the cluster's store if it has only one, apart from its predecessors.
    #[must_use]
    pub fn only_store(&self) -> Option<&BackupStore> {
        let mut present = self
            .stores
            .values()
            .filter(|store| store.successor.is_none());
        let store = present.next()?;
        present.next().is_none().then_some(store)
    }

    /// Keeps a store's present repositories as a read-only predecessor, when its keys are rotated.
    pub(crate) fn retire(&mut self, store: BackupStore) {
        /// Leaves room for the suffix.
        const NAME_CHARS: usize = 47;
        let stem: String = store.name.chars().take(NAME_CHARS).collect();
        let name = (u64::from(store.key_generation())..)
            .map(|number| format!("{stem}-keys{number}"))
            .find(|name| !self.stores.contains_key(name))
            .unwrap_or_default();
        self.move_records(&store.name, &name);
        let former = BackupStore {
            name: name.clone(),
            is_read_only: true,
            is_inherited: false,
            successor: Some(store.name),
            ..store
        };
        self.stores.insert(name, former);
    }

    fn move_records(&mut self, from: &str, to: &str) {
        self.state_backups.remove(from);
        for record in self
            .volume_backups
            .values_mut()
            .chain(self.verifications.values_mut())
        {
            if let Some(verified) = record.verified.remove(from) {
                record.verified.insert(to.to_owned(), verified);
            }
            if let Some((_, store)) = record.success.as_mut().filter(|(_, store)| store == from) {
                to.clone_into(store);
            }
        }
    }

    pub(crate) fn forget_store(&mut self, name: &str) {
        self.stores.remove(name);
        self.state_backups.remove(name);
        for record in self
            .volume_backups
            .values_mut()
            .chain(self.verifications.values_mut())
        {
            record.verified.remove(name);
            record.success.take_if(|(_, store)| store == name);
            if record.attempt.take_if(|(_, store)| store == name).is_some() {
                record.failure = None;
            }
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
