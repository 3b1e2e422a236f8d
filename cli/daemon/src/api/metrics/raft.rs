//! Metrics that each manager reports about its part in the managers' group.

use muster_manager::Handle;
use muster_raft::consensus::{leadership::Leadership, raft_term};
use muster_types::{id::NodeId, timings::TimingCounts};

use super::{cluster::hostname_of, exposition::Exposition};

#[derive(Clone, Debug, Default)]
pub(super) struct RaftMetrics {
    pub(super) is_leader: bool,
    pub(super) has_leader: bool,
    pub(super) term: u64,
    /// Index of the last entry in this manager's log.
    pub(super) last: u64,
    pub(super) applied: u64,
    pub(super) writes: TimingCounts,
    /// Only known to the leader.
    pub(super) followers: Vec<Follower>,
}

#[derive(Clone, Debug)]
pub(super) struct Follower {
    pub(super) node_id: NodeId,
    pub(super) hostname: String,
    pub(super) is_responsive: bool,
    /// Number of entries that it lacks.
    pub(super) lag: u64,
}

pub(super) fn read(manager: &Handle) -> RaftMetrics {
    let replica = manager.replica();
    let leadership = replica.leadership().borrow().clone();
    let term = match &leadership {
        Leadership::Me { term } | Leadership::Other { term, .. } => *term,
        Leadership::Nobody => replica.read(|state| state.applied().term),
    };
    let group = manager.members().now();
    let own = manager.raft_id().0;
    let follower = |(id, matched): (&u64, &u64)| {
        let node_id = group.peers.get(id)?.node_id;
        let hostname =
            replica.read(|state| state.node(node_id).map(|node| hostname_of(node).to_owned()));
        Some(Follower {
            node_id,
            hostname: hostname.unwrap_or_default(),
            is_responsive: group.is_reachable(*id, own),
            lag: group.last.saturating_sub(*matched),
        })
    };
    let is_leader = leadership.leading().is_some();
    let followers = group
        .matched
        .iter()
        .filter(|(id, _)| is_leader && **id != own);
    RaftMetrics {
        is_leader,
        has_leader: leadership.is_known(),
        term: raft_term(term),
        last: group.last,
        applied: *replica.changes().borrow(),
        writes: replica.writes(),
        followers: followers.filter_map(follower).collect(),
    }
}

pub(super) fn write(out: &mut Exposition, raft: &RaftMetrics) {
    out.gauge("muster_raft_is_leader", "Whether this manager leads.")
        .add(&[], raft.is_leader);
    let help = "Whether this manager knows a leader. Without one, nothing can be changed.";
    out.gauge("muster_raft_has_leader", help)
        .add(&[], raft.has_leader);
    let help = "Term of the leader. It grows with each election.";
    out.gauge("muster_raft_term", help).add(&[], raft.term);
    let help = "Index of the last entry in this manager's log.";
    out.gauge("muster_raft_last_log_index", help)
        .add(&[], raft.last);
    let help = "Index of the last entry that this manager has applied.";
    out.gauge("muster_raft_applied_index", help)
        .add(&[], raft.applied);
    let help = "Time until a change that this manager proposed was on the disks of a majority and applied here.";
    out.histogram("muster_raft_write_seconds", help)
        .add_timings(&[], &raft.writes);
    let mut is_responsive = out.gauge(
        "muster_raft_follower_answers",
        "Whether another manager responds to the leader. Only the leader knows.",
    );
    each(&raft.followers, |labels, follower| {
        is_responsive.add(labels, follower.is_responsive)
    });
    let mut lag = out.gauge(
        "muster_raft_follower_lag_entries",
        "Entries that another manager still lacks. Only the leader knows.",
    );
    each(&raft.followers, |labels, follower| {
        lag.add(labels, follower.lag)
    });
}

fn each(followers: &[Follower], mut add: impl FnMut(&[(&str, &str)], &Follower)) {
    for follower in followers {
        let id = follower.node_id.to_string();
        add(
            &[("node_id", &id), ("hostname", &follower.hostname)],
            follower,
        );
    }
}
