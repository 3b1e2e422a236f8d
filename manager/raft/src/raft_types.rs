//! Openraft's type configuration and the entries of the log, which [`crate::storage`] stores and
//! [`crate::consensus`] replicates.

pub(crate) mod batch;
pub(crate) mod entry;
pub(crate) mod runtime;

use std::{
    ops::{Bound, RangeBounds},
    path::PathBuf,
};

use muster_core::state::CommandOutcome;
use serde::{Deserialize, Serialize};

pub use self::batch::Batch;
use crate::platform::Peer;

/// The outcomes of a [`Batch`], in its order. Empty for entries that openraft makes itself.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Outcomes(pub(crate) Vec<CommandOutcome>);

/// A snapshot's file: saved here, or being received from another manager.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    pub(crate) path: PathBuf,
}

openraft::declare_raft_types!(
    pub TypeConfig:
        D = Batch,
        R = Outcomes,
        NodeId = u64,
        Node = Peer,
        Entry = openraft::Entry<TypeConfig>,
        SnapshotData = SnapshotFile,
        AsyncRuntime = runtime::Runtime,
);

pub type Raft = openraft::Raft<TypeConfig>;
pub(crate) type LogId = openraft::LogId<u64>;
pub type Vote = openraft::Vote<u64>;
pub(crate) type StoredMembership = openraft::StoredMembership<u64, Peer>;
pub type SnapshotMeta = openraft::SnapshotMeta<u64, Peer>;
pub(crate) type StorageError = openraft::StorageError<u64>;
pub(crate) type Metrics = openraft::RaftMetrics<u64, Peer>;

/// Returns the first index of a range of entries, and the index after its last one.
pub(crate) fn bounds_of(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(before) => before + 1,
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(last) => last + 1,
        Bound::Excluded(to) => *to,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}
