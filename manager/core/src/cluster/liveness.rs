//! Liveness of the nodes, and what they have measured. The leader keeps both in memory, and hands them to
//! the planner as a value.

mod clocks;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use muster_types::{
    id::{NodeId, ServiceId},
    node::NodeState,
    observation::NodeObservation,
    standby::{CopyReport, SenderReport, Standby, StandbyReport},
    time::Timestamp,
};

pub use self::clocks::{NodeClocks, NodeRejection};
use crate::state::State;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Liveness {
    nodes: BTreeMap<NodeId, LeaseState>,
    absences: BTreeMap<NodeId, Absences>,
    /// Nodes whose hosts are shutting down, until their leases expire.
    shutting_down: BTreeSet<NodeId>,
    /// Since this time, the leader has been awake whenever its clock advanced.
    lived_since: Timestamp,
    observations: Arc<BTreeMap<NodeId, Arc<NodeObservation>>>,
    /// The largest of each service in `observations`.
    memory_peaks: Arc<BTreeMap<ServiceId, u64>>,
    /// The latest report of each node that has a part in a standby, and when it was requested.
    standby_reports: BTreeMap<NodeId, (Arc<StandbyReport>, Timestamp)>,
    pub clocks: NodeClocks,
}

/// Minimum size of a clock jump. Smaller differences are drift between two clocks. They add up
/// until they reach this size.
pub const LEAP_MIN: Duration = Duration::from_millis(100);

/// Time for a node that has returned to report the tasks that it has lost, for example in a reboot.
pub(crate) const REPORT_TIME: Duration = Duration::from_secs(5);

/// Time for which a node has to stay up until its earlier absences are forgotten.
const ABSENCE_MEMORY: Duration = Duration::from_secs(120);
/// Each absence counts at least this long, because its clients have also waited through the lease.
const ABSENCE_MIN: Duration = Duration::from_secs(5);
/// Number of absences from which a node flaps.
const FLAPPING_MIN: u32 = 3;

/// The times that a node was down and returned, with less than [`ABSENCE_MEMORY`] between two of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Absences {
    count: u32,
    total: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaseState {
    Ready {
        since: Timestamp,
    },
    /// The lease expired at `since`.
    Down {
        since: Timestamp,
        loss: LossKind,
    },
}

/// Distinguishes nodes that this leader has lost from nodes that it has never seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LossKind {
    /// The leader had seen the node before the lease expired.
    Witnessed,
    /// The leader has never seen the node. It may have been off for weeks when the leader
    /// took over.
    Inherited,
}

impl Liveness {
    pub fn ready(&mut self, node: NodeId, now: Timestamp) {
        match self.nodes.get(&node) {
            Some(LeaseState::Ready { .. }) => return,
            Some(LeaseState::Down { since, .. }) => {
                let absences = self.absences.entry(node).or_default();
                absences.count = absences.count.saturating_add(1);
                absences.total += now.since(*since).max(ABSENCE_MIN);
            }
            None => {}
        }
        self.nodes.insert(node, LeaseState::Ready { since: now });
    }

    /// Marks a node as down. Its lease expired at `since` or earlier.
    pub fn down(&mut self, node: NodeId, since: Timestamp) {
        let loss = match self.nodes.get(&node) {
            Some(LeaseState::Ready { since: returned }) => {
                if *returned + ABSENCE_MEMORY <= since {
                    self.absences.remove(&node);
                }
                LossKind::Witnessed
            }
            Some(LeaseState::Down { loss, .. }) => *loss,
            None => LossKind::Inherited,
        };
        self.nodes.insert(node, LeaseState::Down { since, loss });
        self.shutting_down.remove(&node);
    }

    pub fn forget(&mut self, node: NodeId) {
        self.nodes.remove(&node);
        self.absences.remove(&node);
        self.shutting_down.remove(&node);
        self.standby_reports.remove(&node);
        self.clocks.forget(node);
        self.observe(node, &Arc::default());
        Arc::make_mut(&mut self.observations).remove(&node);
    }

    /// An observation stays when its node goes down, because it has the sizes of the tasks to replace.
    pub fn observe(&mut self, node: NodeId, new: &Arc<NodeObservation>) {
        if self.observations.get(&node) == Some(new) {
            return;
        }
        let old = Arc::make_mut(&mut self.observations).insert(node, Arc::clone(new));
        let peaks = Arc::make_mut(&mut self.memory_peaks);
        for (service, bytes) in &new.memory_peaks {
            let peak = peaks.entry(*service).or_default();
            *peak = (*peak).max(*bytes);
        }
        for (service, bytes) in old.iter().flat_map(|old| &old.memory_peaks) {
            if new.memory_peaks.get(service) < Some(bytes) {
                let all = self.observations.values();
                match all.filter_map(|one| one.memory_peaks.get(service)).max() {
                    Some(peak) => peaks.insert(*service, *peak),
                    None => peaks.remove(service),
                };
            }
        }
    }

    #[must_use]
    pub fn observation(&self, node: NodeId) -> Option<&NodeObservation> {
        self.observations.get(&node).map(Arc::as_ref)
    }

    /// Records a report that was requested at `at`. The report stays when its node goes down. A jump of the clock does
    /// not move `at`, so it can only make a copy seem older.
    pub fn note_standby(&mut self, node: NodeId, report: StandbyReport, at: Timestamp) {
        self.standby_reports.insert(node, (Arc::new(report), at));
    }

    /// Returns what the standby's primary has last reported about it, and when that was requested.
    #[must_use]
    pub fn sender_report(&self, standby: &Standby) -> Option<(&SenderReport, Timestamp)> {
        let (report, at) = self.standby_reports.get(&standby.primary)?;
        Some((report.sends.get(&standby.id)?, *at))
    }

    /// Returns what the node with the standby's copy has last reported about it, and when that was requested.
    #[must_use]
    pub fn copy_report(&self, standby: &Standby) -> Option<(&CopyReport, Timestamp)> {
        let (report, at) = self.standby_reports.get(&standby.node)?;
        Some((report.copies.get(&standby.id)?, *at))
    }

    pub(crate) fn memory_peaks(&self) -> &BTreeMap<ServiceId, u64> {
        &self.memory_peaks
    }

    /// Records whether the node's host is shutting down. Returns true if that has changed.
    pub fn set_shutting_down(&mut self, node: NodeId, is_shutting_down: bool) -> bool {
        if is_shutting_down {
            self.shutting_down.insert(node)
        } else {
            self.shutting_down.remove(&node)
        }
    }

    #[must_use]
    pub fn shutting_down(&self) -> &BTreeSet<NodeId> {
        &self.shutting_down
    }

    /// Starts a leader's term at `now`. The leader knows of no time before.
    pub fn begin(&mut self, now: Timestamp) {
        self.lived_since = now;
    }

    /// Records a jump of the clock to `now`, of which the leader has missed `gap`. The times in
    /// here move along, so spans counted from them exclude the gap.
    pub fn skip(&mut self, gap: Duration, now: Timestamp) {
        self.lived_since = now;
        for known in self.nodes.values_mut() {
            let (LeaseState::Ready { since } | LeaseState::Down { since, .. }) = known;
            *since = *since + gap;
        }
    }

    /// Records that the clock was set back by `step` to `now`. The reports of standbys are dropped, because their
    /// copies would seem younger than they are.
    pub fn set_back(&mut self, step: Duration, now: Timestamp) {
        self.lived_since = now;
        self.standby_reports.clear();
        for known in self.nodes.values_mut() {
            let (LeaseState::Ready { since } | LeaseState::Down { since, .. }) = known;
            *since = since.minus(step);
        }
    }

    /// Returns the earliest time from which to count a span whose start is stored in the state.
    #[must_use]
    pub fn lived_since(&self) -> Timestamp {
        self.lived_since
    }

    /// Returns the state of a node. A node that this leader has not seen yet is Unknown: it
    /// gets no new tasks, and it does not count as lost.
    #[must_use]
    pub fn of(&self, node: NodeId) -> NodeState {
        match self.nodes.get(&node) {
            None => NodeState::Unknown,
            Some(LeaseState::Ready { .. }) => NodeState::Ready,
            Some(LeaseState::Down { .. }) => NodeState::Down,
        }
    }

    /// Returns when the node's lease expired, or None if the node is not down.
    #[must_use]
    pub fn down_since(&self, node: NodeId) -> Option<Timestamp> {
        self.lost(node).map(|(since, _)| since)
    }

    /// Returns when the node's lease expired, and whether this leader had seen the node
    /// before. None if the node is not down.
    #[must_use]
    pub fn lost(&self, node: NodeId) -> Option<(Timestamp, LossKind)> {
        match self.nodes.get(&node) {
            Some(LeaseState::Down { since, loss }) => Some((*since, *loss)),
            Some(LeaseState::Ready { .. }) | None => None,
        }
    }

    /// Returns when the node returned, or this leader first saw it. None if it is not ready.
    #[must_use]
    pub fn ready_since(&self, node: NodeId) -> Option<Timestamp> {
        match self.nodes.get(&node)? {
            LeaseState::Ready { since } => Some(*since),
            LeaseState::Down { .. } => None,
        }
    }

    /// Returns the length of the node's latest series of absences, without one that still lasts.
    pub(crate) fn downtime(&self, node: NodeId) -> Duration {
        self.absences
            .get(&node)
            .map_or(Duration::ZERO, |absences| absences.total)
    }

    /// Returns until when a ready node counts as flapping, if it does now.
    #[must_use]
    pub fn flaps_until(&self, node: NodeId, now: Timestamp) -> Option<Timestamp> {
        let count = self.absences.get(&node)?.count;
        Some(self.ready_since(node)? + ABSENCE_MEMORY)
            .filter(|until| count >= FLAPPING_MIN && *until > now)
    }

    /// Returns the nodes that are down, in order of id.
    pub fn all_down(&self) -> impl Iterator<Item = (NodeId, Timestamp)> + '_ {
        self.nodes.iter().filter_map(|(node, known)| match known {
            LeaseState::Down { since, .. } => Some((*node, *since)),
            LeaseState::Ready { .. } => None,
        })
    }
}

/// The cluster as the leader knows it.
#[derive(Clone, Copy, Debug)]
pub struct ClusterView<'a> {
    pub state: &'a State,
    pub liveness: &'a Liveness,
    pub now: Timestamp,
}
