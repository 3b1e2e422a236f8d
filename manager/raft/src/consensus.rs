//! Replication of the log with openraft, and its settings. Outside of tests, other crates do not use
//! openraft's types. They see [`crate::replica`] and [`crate::replication`].

pub mod alone;
pub mod election;
pub mod grpc;
pub mod inbox;
pub(crate) mod last_contact;
pub mod leadership;
pub mod members;
pub(crate) mod network;
pub mod peer_authorization;
pub mod promise;
pub(crate) mod propose_error;
pub mod proposer;
pub(crate) mod read_index;
pub(crate) mod recent;
pub(crate) mod shared;
pub(crate) mod state_clock;
pub(crate) mod state_machine;
pub mod wire;

use std::{sync::Arc, time::Duration};

use muster_core::state::RAFT_ID_BITS;
use muster_types::version::Term;

pub use crate::platform::Peer;
use crate::platform::disk::SnapshotEvery;
pub use crate::raft_types::{Batch, Raft, SnapshotMeta, Vote};
pub(crate) use crate::raft_types::{
    LogId, Metrics, Outcomes, SnapshotFile, StorageError, StoredMembership, TypeConfig, bounds_of,
};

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

/// Interval between heartbeats. A voter stands for election after four missed heartbeats at the
/// earliest, see [`election`].
const HEARTBEAT: Duration = Duration::from_millis(100);
/// Maximum time to wait for the response to one vote request.
pub(crate) const VOTE_MAX: Duration = Duration::from_millis(300);
/// Leader lease: a voter that has had contact with a leader rejects all other candidates for this long.
pub const LEASE: Duration = Duration::from_millis(400);
/// Maximum number of entries in one message to a follower. The transport also limits the message in
/// bytes.
const PAYLOAD_ENTRIES_MAX: u64 = 300;

/// Openraft's settings.
pub type Settings = openraft::Config;

/// Returns the settings that every manager runs with.
pub fn config(cluster: String, snapshot_every: SnapshotEvery) -> Arc<Settings> {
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
