//! The rules of leases, on a clock that is passed in.
//!
//! - A heartbeat makes a node Ready for one lease. This is the longer of the cluster's lease and
//!   the lease that the agent was sent, because the agent relies on the latter. While it is
//!   uncertain whether an agent was sent a shorter lease, the longer one continues.
//! - A node is Down only if its lease expired while the leader was awake for all of it. The leader
//!   cannot know what it slept through, so after a gap between two ticks every running lease begins
//!   anew.
//! - While the managers' hosts are starved, heartbeats are late as well. A node is then Down only some
//!   time after its lease. The next leader may grant no such grace, so the agent relies on the lease alone.
//!   An agent that was sent a grace waits longer before it gives up a silent session. Its grace
//!   therefore holds for that lease.
//! - The monotonic clock stands still while the host is suspended, but the wall clock does not. A
//!   jump of either clock counts as a gap, so a clock that is set forward costs one lease of
//!   time and no more. The wall clock has no other use here.
//! - The time at which a node went down is a time of the state's clock, on which plans are made.
//!   That clock jumps too, and the recorded times then move with it. Spans that are counted from
//!   them thus contain only time that was lived through. The same holds when it is set back.
//! - A new leader grants every node one fresh lease. The node is Unknown until the lease expires or
//!   a heartbeat arrives.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use muster_core::cluster::{
    lease_timing::LeaseTiming,
    liveness::{LEAP_MIN, Liveness, NodeRejection},
};
use muster_types::{
    id::NodeId, node::NodeState, observation::NodeObservation, standby::StandbyReport,
    time::Timestamp,
};

/// Interval between checks of the leases. The failover of a lost node waits at most this long
/// beyond the node's lease.
pub(crate) const TICK: Duration = Duration::from_millis(200);
/// A gap between two ticks is longer than a lease divided by this number. After such a gap, the
/// leader cannot distinguish a lost node from its own lateness.
const GAP_IN_A_LEASE: u32 = 3;
/// Minimum length of a gap. A tick that is less late is ordinary scheduling, even if the lease is
/// short.
const GAP_MIN: Duration = TICK.saturating_mul(3);

/// Two tasks read the state's clock, and their ticks may overtake each other. The clock itself goes back much further.
const STEP_BACK_MIN: Duration = Duration::from_secs(60);
/// Time for which the rejection of a node is remembered. A daemon that runs calls again sooner.
const REJECTION_KEPT: Duration = Duration::from_secs(75);

/// One moment on each of the leader's clocks.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClockReading {
    /// Time on tokio's clock, which stands still while the host is suspended.
    pub(super) elapsed: Duration,
    pub(super) wall: Timestamp,
    /// Time on the clock on which plans are made.
    pub(super) state: Timestamp,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// None while this manager does not lead.
    leading: Option<LeaderState>,
    liveness: Liveness,
    changed: BTreeSet<NodeId>,
    /// Time from the expiry of a lease until its node is Down.
    pub(super) grace: Duration,
    /// Each grace that agents were sent, and the time until which one of them may count on it.
    promised: BTreeMap<Duration, Duration>,
}

#[derive(Debug)]
struct LeaderState {
    timing: LeaseTiming,
    begun: ClockReading,
    ticked: ClockReading,
    /// Time that the state's clock has gained on the monotonic clock since this manager began to
    /// lead.
    ahead: Duration,
    /// Expiry of each lease. A node that is Down has none.
    expiries: BTreeMap<NodeId, Duration>,
    known: BTreeSet<NodeId>,
    /// Time of each node's last heartbeat.
    seen: BTreeMap<NodeId, Duration>,
    /// Time of the last rejection of each node that has had no heartbeat since.
    rejected: BTreeMap<NodeId, Duration>,
}

impl Ledger {
    /// `first_lease` is the lease that agents may still rely on from the previous leader.
    pub(super) fn begin(
        &mut self,
        now: ClockReading,
        timing: LeaseTiming,
        first_lease: Duration,
        nodes: impl Iterator<Item = NodeId>,
    ) {
        let known: BTreeSet<_> = nodes.collect();
        let expiries = known
            .iter()
            .map(|node| (*node, now.elapsed + first_lease.max(timing.lease)))
            .collect();
        *self = Self::default();
        self.liveness.begin(now.state);
        let begun = now;
        let ticked = now;
        self.leading = Some(LeaderState {
            timing,
            begun,
            ticked,
            ahead: Duration::ZERO,
            expiries,
            known,
            seen: BTreeMap::new(),
            rejected: BTreeMap::new(),
        });
    }

    pub(super) fn cover(&mut self, now: Duration, timing: LeaseTiming, nodes: &BTreeSet<NodeId>) {
        let Some(leading) = &mut self.leading else {
            return;
        };
        leading.timing = timing;
        for node in nodes.difference(&leading.known) {
            // The node's first heartbeat can arrive before this manager has processed the commit
            // that made the node a member.
            leading.expiries.entry(*node).or_insert(now + timing.lease);
        }
        for node in leading.known.difference(nodes) {
            leading.expiries.remove(node);
            leading.seen.remove(node);
            self.liveness.forget(*node);
            self.changed.remove(node);
        }
        leading.known.clone_from(nodes);
    }

    /// Records the start of a session in which the agent will be sent this lease. Until the agent's
    /// first message in the session, it may rely on its previous lease. Returns true if the node's
    /// state changed.
    pub(super) fn welcome(&mut self, now: Duration, node: NodeId, granted: Duration) -> bool {
        let before = self
            .leading
            .as_ref()
            .and_then(|leading| leading.expiries.get(&node).copied());
        let changed = self.renew(now, node, granted);
        if let Some((leading, before)) = self.leading.as_mut().zip(before) {
            leading
                .expiries
                .entry(node)
                .and_modify(|end| *end = before.max(*end));
        }
        changed
    }

    /// Records a heartbeat of an agent that was sent this lease. Returns true if the node's state
    /// changed.
    pub(super) fn renew(&mut self, now: Duration, node: NodeId, granted: Duration) -> bool {
        let Some(leading) = &mut self.leading else {
            return false;
        };
        leading
            .expiries
            .insert(node, now + granted.max(leading.timing.lease));
        leading.seen.insert(node, now);
        leading.rejected.remove(&node);
        self.liveness.clocks.clear_rejection(node);
        let changed = self.liveness.of(node) != NodeState::Ready;
        if changed {
            self.liveness.ready(node, leading.ticked.state);
            self.changed.insert(node);
        }
        changed
    }

    /// Records whether the node's host is shutting down. Returns true if that has changed.
    pub(super) fn set_shutting_down(&mut self, node: NodeId, is_shutting_down: bool) -> bool {
        let changed =
            self.leading.is_some() && self.liveness.set_shutting_down(node, is_shutting_down);
        if changed {
            self.changed.insert(node);
        }
        changed
    }

    /// Lets leases expire. Returns true if the state of any node changed.
    pub(super) fn tick(&mut self, now: ClockReading) -> bool {
        let Some(leading) = &mut self.leading else {
            return false;
        };
        let before = std::mem::replace(&mut leading.ticked, now);
        let step = before.state.since(now.state);
        if step >= STEP_BACK_MIN {
            self.liveness.set_back(step, now.state);
            let led_for = now.elapsed.saturating_sub(leading.begun.elapsed);
            leading.begun.state = now.state.minus(led_for);
            leading.begun.wall = now.wall.minus(led_for);
            leading.ahead = Duration::ZERO;
        }
        leading.rejected.retain(|node, rejected_at| {
            let is_recent = now.elapsed < *rejected_at + REJECTION_KEPT;
            if !is_recent {
                self.liveness.clocks.clear_rejection(*node);
            }
            is_recent
        });
        let gap = now
            .elapsed
            .saturating_sub(before.elapsed)
            .max(now.wall.since(before.wall));
        let ahead = now
            .state
            .since(leading.begun.state)
            .saturating_sub(now.elapsed.saturating_sub(leading.begun.elapsed));
        let leapt = ahead.saturating_sub(leading.ahead);
        if gap > (leading.timing.lease / GAP_IN_A_LEASE).max(GAP_MIN) {
            for end in leading.expiries.values_mut() {
                *end = (*end).max(now.elapsed + leading.timing.lease);
            }
            leading.ahead = ahead;
            self.liveness.skip(now.state.since(before.state), now.state);
            return false;
        }
        if leapt >= LEAP_MIN {
            leading.ahead = ahead;
            self.liveness.skip(leapt, now.state);
        }
        self.promised.retain(|_, until| now.elapsed < *until);
        let grace = self
            .promised
            .keys()
            .fold(self.grace, |longest, one| longest.max(*one));
        let over = leading
            .expiries
            .iter()
            .filter(|(_, end)| **end + grace <= now.elapsed);
        let expired: Vec<_> = over.map(|(node, _)| *node).collect();
        for node in &expired {
            leading.expiries.remove(node);
            self.liveness.down(*node, now.state);
            self.changed.insert(*node);
        }
        !expired.is_empty()
    }

    /// Records that an agent is sent this grace.
    pub(super) fn promise(&mut self, now: Duration, grace: Duration) {
        if let Some(leading) = &self.leading {
            self.promised
                .insert(grace, now + leading.timing.lease + grace);
        }
    }

    pub(super) fn end(&mut self) {
        *self = Self::default();
    }

    /// Returns true if the node's stalled tasks have changed.
    pub(super) fn observe(&mut self, node: NodeId, observation: &Arc<NodeObservation>) -> bool {
        let leading = self.leading.as_ref();
        if !leading.is_some_and(|leading| leading.known.contains(&node)) {
            return false;
        }
        let has_changed = match self.liveness.observation(node) {
            Some(earlier) => earlier.stalled_tasks != observation.stalled_tasks,
            None => !observation.stalled_tasks.is_empty(),
        };
        self.liveness.observe(node, observation);
        if has_changed {
            self.changed.insert(node);
        }
        has_changed
    }

    pub(super) fn note_standby(&mut self, node: NodeId, report: StandbyReport, at: Timestamp) {
        let leading = self.leading.as_ref();
        // The clock may have been set back since the request.
        if leading.is_some_and(|leading| {
            leading.known.contains(&node) && !at.is_ahead_of(leading.ticked.state)
        }) {
            self.liveness.note_standby(node, report, at);
        }
    }

    pub(super) fn note_time(&mut self, node: NodeId, node_time: Timestamp, leader_time: Timestamp) {
        let leading = self.leading.as_ref();
        if leading.is_some_and(|leading| leading.known.contains(&node)) {
            self.liveness.clocks.note_time(node, node_time, leader_time);
        }
    }

    pub(super) fn note_rejection(&mut self, now: Duration, node: NodeId, rejection: NodeRejection) {
        if let Some(leading) = &mut self.leading
            && leading.known.contains(&node)
        {
            leading.rejected.insert(node, now);
            self.liveness.clocks.note_rejection(node, rejection);
        }
    }

    pub(super) fn liveness(&self) -> &Liveness {
        &self.liveness
    }

    pub(super) fn last_seen(&self, node: NodeId) -> Option<Duration> {
        self.leading.as_ref()?.seen.get(&node).copied()
    }

    /// Returns when this manager began to lead, on the wall clock.
    pub(super) fn begun(&self) -> Option<Timestamp> {
        self.leading.as_ref().map(|leading| leading.begun.wall)
    }

    pub(super) fn take_changed(&mut self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.changed)
    }
}

#[cfg(test)]
mod tests {
    use muster_core::cluster::liveness::LossKind;

    use super::*;

    const TIMING: LeaseTiming = LeaseTiming {
        heartbeat: Duration::from_secs(1),
        lease: Duration::from_secs(3),
    };
    const A: NodeId = NodeId::from_bits(1);
    const B: NodeId = NodeId::from_bits(2);

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// All clocks agree.
    fn at(millis: u64) -> ClockReading {
        let wall = Timestamp::from_millis(1_000_000 + millis);
        ClockReading {
            elapsed: ms(millis),
            wall,
            state: wall,
        }
    }

    fn begun(nodes: &[NodeId]) -> Ledger {
        let mut ledger = Ledger::default();
        ledger.begin(at(0), TIMING, TIMING.lease, nodes.iter().copied());
        ledger
    }

    /// Ticks every 200 ms, `from` excluded and `to` included.
    fn run(ledger: &mut Ledger, from: u64, to: u64) {
        for millis in (from + 200..=to).step_by(200) {
            ledger.tick(at(millis));
        }
    }

    #[test]
    fn a_node_has_been_down_as_long_as_before_when_the_clock_is_set_back() {
        let ahead = |millis| ClockReading {
            state: at(millis).state + Duration::from_hours(70 * 24),
            ..at(millis)
        };
        let mut ledger = Ledger::default();
        ledger.begin(ahead(0), TIMING, TIMING.lease, [A].into_iter());
        for millis in (200..=5_000).step_by(200) {
            ledger.tick(ahead(millis));
        }
        ledger.tick(at(5_000));
        assert_eq!(ledger.liveness().down_since(A), Some(at(3_000).state));
        run(&mut ledger, 5_000, 6_000);
        assert_eq!(ledger.liveness().down_since(A), Some(at(3_000).state));
    }

    #[test]
    fn a_rejection_ends_with_a_heartbeat_or_when_the_node_stops_calling() {
        let mut ledger = begun(&[A, B]);
        for node in [A, B] {
            ledger.note_rejection(ms(0), node, NodeRejection::NotYetValid);
        }
        ledger.renew(ms(0), A, TIMING.lease);
        run(&mut ledger, 0, 10_000);
        assert_eq!(ledger.liveness().clocks.rejection(A), None);
        assert_eq!(
            ledger.liveness().clocks.rejection(B),
            Some(&NodeRejection::NotYetValid)
        );
        run(&mut ledger, 10_000, 80_000);
        assert_eq!(ledger.liveness().clocks.rejection(B), None);
    }

    #[test]
    fn a_silent_node_is_down_when_its_lease_expires_and_not_before() {
        let mut ledger = begun(&[A]);
        assert!(ledger.renew(ms(0), A, TIMING.lease));
        run(&mut ledger, 0, 2_800);
        assert_eq!(ledger.liveness().of(A), NodeState::Ready);
        run(&mut ledger, 2_800, 3_000);
        assert_eq!(ledger.liveness().of(A), NodeState::Down);
        assert_eq!(ledger.take_changed(), [A].into());
    }

    #[test]
    fn a_new_leader_grants_everyone_one_lease() {
        let mut ledger = begun(&[A, B]);
        ledger.renew(ms(100), A, TIMING.lease);
        run(&mut ledger, 0, 2_800);
        assert_eq!(ledger.liveness().of(B), NodeState::Unknown);
        run(&mut ledger, 2_800, 3_000);
        assert_eq!(
            (ledger.liveness().of(A), ledger.liveness().of(B)),
            (NodeState::Ready, NodeState::Down)
        );
    }

    /// This distinguishes an outage from hosts that have been off for a long time.
    #[test]
    fn a_leader_knows_which_nodes_it_has_seen_before_they_went_down() {
        let mut ledger = begun(&[A, B]);
        ledger.renew(ms(0), A, TIMING.lease);
        run(&mut ledger, 0, 3_000);
        let loss = |ledger: &Ledger, node| ledger.liveness().lost(node).map(|(_, loss)| loss);
        assert_eq!(
            (loss(&ledger, A), loss(&ledger, B)),
            (Some(LossKind::Witnessed), Some(LossKind::Inherited))
        );
        ledger.renew(ms(3_100), B, TIMING.lease);
        assert_eq!(loss(&ledger, B), None);
        run(&mut ledger, 3_000, 6_200);
        assert_eq!(loss(&ledger, B), Some(LossKind::Witnessed));
    }

    #[test]
    fn a_pause_of_the_leader_never_counts() {
        let mut ledger = begun(&[A]);
        ledger.renew(ms(0), A, TIMING.lease);
        run(&mut ledger, 0, 1_000);
        assert!(!ledger.tick(at(60_000)));
        run(&mut ledger, 60_000, 62_800);
        assert_eq!(ledger.liveness().of(A), NodeState::Ready);
        run(&mut ledger, 62_800, 63_000);
        assert_eq!(ledger.liveness().of(A), NodeState::Down);
    }

    #[test]
    fn a_heartbeat_shorter_than_a_tick_does_not_keep_lost_nodes_alive() {
        let mut ledger = Ledger::default();
        let timing = LeaseTiming {
            heartbeat: ms(50),
            lease: ms(1_000),
        };
        ledger.begin(at(0), timing, timing.lease, [A].into_iter());
        run(&mut ledger, 0, 1_000);
        assert_eq!(ledger.liveness().of(A), NodeState::Down);
    }

    #[test]
    fn a_suspended_host_shows_on_the_wall_clock_only() {
        let mut ledger = begun(&[A]);
        ledger.renew(ms(0), A, TIMING.lease);
        run(&mut ledger, 0, 2_800);
        assert!(!ledger.tick(ClockReading {
            wall: at(3_600_000).wall,
            state: at(3_600_000).state,
            ..at(3_000)
        }));
        assert_eq!(ledger.liveness().of(A), NodeState::Ready);
    }

    #[test]
    fn a_wall_clock_set_back_changes_nothing() {
        let mut ledger = begun(&[A]);
        ledger.renew(ms(0), A, TIMING.lease);
        for millis in (200..=3_000).step_by(200) {
            ledger.tick(ClockReading {
                wall: Timestamp::from_millis(5),
                ..at(millis)
            });
        }
        assert_eq!(ledger.liveness().of(A), NodeState::Down);
    }

    #[test]
    fn a_node_that_is_down_is_ready_with_its_next_heartbeat_and_stays_down_through_a_pause() {
        let mut ledger = begun(&[A]);
        run(&mut ledger, 0, 3_000);
        ledger.tick(at(9_000));
        assert_eq!(ledger.liveness().of(A), NodeState::Down);
        ledger.take_changed();
        assert!(ledger.renew(ms(9_100), A, TIMING.lease));
        assert!(!ledger.renew(ms(9_200), A, TIMING.lease));
        assert_eq!(ledger.take_changed(), [A].into());
    }

    #[test]
    fn members_come_and_go() {
        let mut ledger = begun(&[A]);
        ledger.renew(ms(0), A, TIMING.lease);
        run(&mut ledger, 0, 1_000);
        ledger.cover(ms(1_000), TIMING, &[B].into());
        assert_eq!(ledger.liveness().of(A), NodeState::Unknown);
        run(&mut ledger, 1_000, 4_000);
        assert_eq!(
            (ledger.liveness().of(A), ledger.liveness().of(B)),
            (NodeState::Unknown, NodeState::Down)
        );
    }

    /// The state's clock is ten seconds ahead of the wall clock, as after a leader whose own clock
    /// was ahead.
    #[test]
    fn a_node_is_down_since_a_time_of_the_clock_that_plans_are_made_at() {
        let ahead = |millis| ClockReading {
            state: at(millis + 10_000).state,
            ..at(millis)
        };
        let mut ledger = Ledger::default();
        ledger.begin(ahead(0), TIMING, TIMING.lease, [A].into_iter());
        for millis in (200..=3_000).step_by(200) {
            ledger.tick(ahead(millis));
        }
        assert_eq!(ledger.liveness().down_since(A), Some(ahead(3_000).state));
    }

    #[test]
    fn a_clock_jump_does_not_shorten_waits_that_begin_when_a_node_goes_down() {
        let mut ledger = begun(&[A]);
        run(&mut ledger, 0, 3_000);
        let down = at(3_000).state;
        assert_eq!(ledger.liveness().down_since(A), Some(down));
        // The wall clock jumps, and the state's clock with it.
        let jumped = |millis| ClockReading {
            elapsed: ms(millis),
            ..at(millis + 30_000)
        };
        ledger.tick(jumped(3_200));
        assert_eq!(
            ledger.liveness().down_since(A),
            Some(down + ms(30_200)),
            "nobody knows how much of it was lived"
        );
        ledger.tick(jumped(3_400));
        assert_eq!(ledger.liveness().down_since(A), Some(down + ms(30_200)));
        // An entry of another leader carries a timestamp from a clock that was ahead. The wall
        // clock does not show this jump.
        ledger.tick(ClockReading {
            state: jumped(8_600).state,
            ..jumped(3_600)
        });
        assert_eq!(ledger.liveness().down_since(A), Some(down + ms(35_200)));
        // The wall clock catches up with the state's clock, which was ahead. This is no jump of the
        // state's clock.
        ledger.tick(ClockReading {
            wall: jumped(8_800).wall,
            state: jumped(8_800).state,
            ..jumped(3_800)
        });
        assert_eq!(ledger.liveness().down_since(A), Some(down + ms(35_400)));
    }

    #[test]
    fn a_lease_that_was_shortened_is_waited_for_as_the_agent_counts_it() {
        let short = LeaseTiming {
            lease: ms(1_000),
            ..TIMING
        };
        let mut ledger = begun(&[A]);
        ledger.cover(ms(0), short, &[A].into());
        ledger.renew(ms(0), A, TIMING.lease);
        ledger.welcome(ms(200), A, short.lease);
        run(&mut ledger, 0, 2_800);
        assert_eq!(
            ledger.liveness().of(A),
            NodeState::Ready,
            "it may not have received its new lease"
        );
        ledger.renew(ms(2_800), A, short.lease);
        run(&mut ledger, 2_800, 3_600);
        assert_eq!(ledger.liveness().of(A), NodeState::Ready);
        run(&mut ledger, 3_600, 3_800);
        assert_eq!(ledger.liveness().of(A), NodeState::Down);
    }

    #[test]
    fn a_new_leader_waits_for_the_lease_that_the_one_before_may_have_granted() {
        let mut ledger = Ledger::default();
        ledger.begin(at(0), TIMING, ms(10_000), [A, B].into_iter());
        ledger.renew(ms(0), B, TIMING.lease);
        run(&mut ledger, 0, 9_800);
        assert_eq!(
            (ledger.liveness().of(A), ledger.liveness().of(B)),
            (NodeState::Unknown, NodeState::Down)
        );
        run(&mut ledger, 9_800, 10_000);
        assert_eq!(ledger.liveness().of(A), NodeState::Down);
    }

    #[test]
    fn a_former_leader_knows_no_node_states() {
        let mut ledger = begun(&[A]);
        ledger.renew(ms(0), A, TIMING.lease);
        ledger.end();
        assert!(!ledger.renew(ms(100), A, TIMING.lease));
        assert_eq!(ledger.liveness().of(A), NodeState::Unknown);
    }

    #[test]
    fn a_node_is_down_only_after_the_grace() {
        let mut ledger = begun(&[A]);
        ledger.grace = ms(2_000);
        let down = (200..).step_by(200).find(|now| ledger.tick(at(*now)));
        assert_eq!(down, Some(5_000));
    }

    #[test]
    fn a_grace_that_an_agent_was_sent_outlasts_the_starvation() {
        let mut ledger = begun(&[A]);
        ledger.promise(ms(0), ms(4_000));
        let down = (200..).step_by(200).find(|now| ledger.tick(at(*now)));
        assert_eq!(down, Some(7_000));
        ledger.renew(ms(7_000), A, ms(3_000));
        let down = (7_200..).step_by(200).find(|now| ledger.tick(at(*now)));
        assert_eq!(down, Some(10_000));
    }
}
