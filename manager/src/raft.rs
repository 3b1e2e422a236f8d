//! Openraft's type configuration and settings. Openraft's own types stay inside this crate: callers
//! see [`crate::replica`].

pub mod alone;
pub(crate) mod batch;
pub(crate) mod disk_watch;
pub(crate) mod election;
pub(crate) mod entry;
pub mod group;
pub mod grpc;
pub mod inbox;
pub(crate) mod last_contact;
pub mod leadership;
pub mod members;
pub(crate) mod network;
pub mod peer_authorization;
pub mod promise;
pub(crate) mod propose_error;
pub(crate) mod proposer;
pub(crate) mod read_index;
pub(crate) mod recent;
pub(crate) mod runtime;
pub mod service;
pub(crate) mod shared;
pub(crate) mod state_clock;
pub(crate) mod state_machine;
pub mod transport;
pub mod wire;

use std::{
    fmt,
    ops::{Bound, RangeBounds},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use muster_core::{command::Outcome, recovery::RAFT_ID_BITS};
use muster_types::{id::NodeId, version::Term};
use serde::{Deserialize, Serialize};

pub(crate) use self::batch::Batch;
use crate::platform::disk::SnapshotEvery;

/// The outcomes of a [`Batch`], in its order. Empty for entries that openraft makes itself.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Outcomes(pub(crate) Vec<Outcome>);

/// A member of the Raft group, as the membership entries name it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    pub node_id: NodeId,
    /// `host:port`.
    pub address: String,
}

/// A snapshot's file: saved here, or being received from another manager.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotFile {
    pub(crate) path: PathBuf,
}

/// Openraft requires a default for members that are added without a node. Muster never adds such
/// members.
impl Default for Peer {
    fn default() -> Self {
        Self {
            node_id: NodeId::from_bits(0),
            address: String::new(),
        }
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} at {}", self.node_id, self.address)
    }
}

openraft::declare_raft_types!(
    pub(crate) TypeConfig:
        D = Batch,
        R = Outcomes,
        NodeId = u64,
        Node = Peer,
        Entry = openraft::Entry<TypeConfig>,
        SnapshotData = SnapshotFile,
        AsyncRuntime = runtime::Runtime,
);

/// Returns the term of a leader in the form that everything outside Raft uses. Two managers can
/// lead one after the other in the same openraft term. So the low [`RAFT_ID_BITS`] bits of the
/// leader's Raft id are part of this term: it is unique, and that of the later leader is higher.
/// The other bits of the Raft id are the same for all managers of an incarnation.
pub(crate) fn term_of(leader: openraft::LeaderId<u64>) -> Term {
    Term((leader.term << RAFT_ID_BITS) | (leader.node_id & ((1 << RAFT_ID_BITS) - 1)))
}

/// Returns openraft's part of a term.
#[must_use]
pub fn raft_term(term: Term) -> u64 {
    term.0 >> RAFT_ID_BITS
}

pub(crate) type Raft = openraft::Raft<TypeConfig>;
pub(crate) type LogId = openraft::LogId<u64>;
pub(crate) type Vote = openraft::Vote<u64>;
pub(crate) type StoredMembership = openraft::StoredMembership<u64, Peer>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<u64, Peer>;
pub(crate) type StorageError = openraft::StorageError<u64>;
pub(crate) type Metrics = openraft::RaftMetrics<u64, Peer>;

/// Interval between heartbeats. A voter stands for election after four missed heartbeats at the
/// earliest, see [`election`].
const HEARTBEAT: Duration = Duration::from_millis(100);
/// Maximum time to wait for the answer to one vote request.
pub(crate) const VOTE_MAX: Duration = Duration::from_millis(300);
/// Leader lease: a voter that has heard from a leader refuses all other candidates for this long.
pub(crate) const LEASE: Duration = Duration::from_millis(400);
/// Maximum number of entries in one message to a follower. The transport also limits the message in
/// bytes.
const PAYLOAD_ENTRIES_MAX: u64 = 300;

pub(crate) fn config(cluster: String, snapshot_every: SnapshotEvery) -> Arc<openraft::Config> {
    Arc::new(openraft::Config {
        cluster_name: cluster,
        heartbeat_interval: millis(HEARTBEAT),
        // [`election`] calls the elections. Openraft also derives the timeout of a vote request and
        // the leader lease from these two settings.
        election_timeout_min: millis(VOTE_MAX),
        election_timeout_max: millis(LEASE),
        max_payload_entries: PAYLOAD_ENTRIES_MAX,
        // Disables openraft's own snapshots and log purging. [`crate::storage::compaction`] decides
        // when a snapshot is taken, and what is purged.
        snapshot_policy: openraft::SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        replication_lag_threshold: 2 * snapshot_every.entries,
        ..openraft::Config::default()
    })
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the first index of a range of entries, and the index after its last one.
pub(crate) fn ends_of(range: &impl RangeBounds<u64>) -> (u64, u64) {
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
