//! Liveness of the nodes: the leader's memory, renewed by heartbeats.
//!
//! The dispatcher renews leases. The leader loop begins, ticks and expires them. The planner and the
//! RPCs read them. Leases are never replicated: a new leader starts afresh and grants every node
//! one lease. The rules are in [`ledger`].

mod ledger;

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use muster_core::{
    cluster::{
        lease_timing,
        lease_timing::LeaseTiming,
        liveness::{Liveness, NodeRejection},
    },
    state::State,
};
use muster_raft::platform::{Slowdown, clock::Clock};
use muster_types::{
    id::NodeId, lock::MutexExt, node::NodeState, observation::NodeObservation,
    standby::StandbyReport, time::Timestamp,
};
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

pub(crate) use crate::leases::ledger::TICK;
use crate::leases::ledger::{ClockReading, Ledger};

#[derive(Clone, Debug)]
pub struct Leases(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// Origin of the elapsed time, on tokio's clock.
    origin: Instant,
    clock: Arc<dyn Clock>,
    slowdown: Slowdown,
    ledger: Mutex<Ledger>,
    changed: Notify,
    /// Nodes that are down, for readers that must not direct traffic there.
    down: watch::Sender<Arc<BTreeSet<NodeId>>>,
    /// Nodes whose hosts are shutting down, for the same readers.
    shutting_down: watch::Sender<Arc<BTreeSet<NodeId>>>,
}

impl Leases {
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>, slowdown: Slowdown) -> Self {
        Self(Arc::new(Inner {
            origin: Instant::now(),
            clock,
            slowdown,
            ledger: Mutex::new(Ledger::default()),
            changed: Notify::new(),
            down: watch::Sender::default(),
            shutting_down: watch::Sender::default(),
        }))
    }

    /// Records the start of a session in which the agent is sent this lease.
    pub(crate) fn welcome(&self, node: NodeId, granted: Duration) {
        let now = self.elapsed();
        let mut ledger = self.ledger();
        if ledger.welcome(now, node, granted) {
            self.0.changed.notify_one();
            self.publish(&ledger);
        }
    }

    /// Records a heartbeat of an agent that was sent this lease. Has no effect on a manager that
    /// does not lead.
    pub fn renew(&self, node: NodeId, granted: Duration) {
        let now = self.elapsed();
        let mut ledger = self.ledger();
        if ledger.renew(now, node, granted) {
            self.0.changed.notify_one();
            self.publish(&ledger);
        }
    }

    /// Records whether the node's host is shutting down. Must precede the renewal of its lease, or a plan
    /// could cancel the successors that an earlier leader started.
    pub(crate) fn set_shutting_down(&self, node: NodeId, is_shutting_down: bool) {
        let mut ledger = self.ledger();
        if ledger.set_shutting_down(node, is_shutting_down) {
            self.0.changed.notify_one();
            self.publish(&ledger);
        }
    }

    /// Starts a plan only for stalled tasks, because nothing else in an observation moves a task.
    pub(crate) fn observe(&self, node: NodeId, observation: &Arc<NodeObservation>) {
        let mut ledger = self.ledger();
        if ledger.observe(node, observation) {
            self.0.changed.notify_one();
            self.publish(&ledger);
        }
    }

    /// Records what a node has reported about its standbys, in response to a request that was sent at `at`.
    pub fn note_standby(&self, node: NodeId, report: StandbyReport, at: Timestamp) {
        self.ledger().note_standby(node, report, at);
    }

    /// Records what the node's clock showed in a heartbeat that has just arrived.
    pub(crate) fn note_time(&self, node: NodeId, node_time: Timestamp) {
        let leader_time = self.wall_time();
        self.ledger().note_time(node, node_time, leader_time);
    }

    /// Records why the node gets no session. Has no effect on a manager that does not lead.
    pub(crate) fn note_rejection(&self, node: NodeId, rejection: NodeRejection) {
        let now = self.elapsed();
        self.ledger().note_rejection(now, node, rejection);
    }

    /// Returns the time on this host's clock, with which the clocks of the nodes are compared.
    pub(crate) fn wall_time(&self) -> Timestamp {
        self.0.clock.now()
    }

    /// Returns how long after the expiry of its lease a node is still not down.
    pub(crate) fn grace(&self) -> Duration {
        self.0.slowdown.lease_grace()
    }

    /// Returns the grace to send to an agent. It then holds, also if the hosts recover.
    pub(crate) fn promise_grace(&self) -> Duration {
        let now = self.elapsed();
        let grace = self.grace();
        self.ledger().promise(now, grace);
        grace
    }

    pub(crate) fn shutting_down(&self) -> watch::Receiver<Arc<BTreeSet<NodeId>>> {
        self.0.shutting_down.subscribe()
    }

    #[must_use]
    pub fn state(&self, node: NodeId) -> NodeState {
        self.ledger().liveness().of(node)
    }

    /// Returns when the node's last heartbeat reached this manager as leader.
    #[must_use]
    pub fn last_seen(&self, node: NodeId) -> Option<Timestamp> {
        let now = self.elapsed();
        let wall = self.0.clock.now();
        let ago = now.saturating_sub(self.ledger().last_seen(node)?);
        Some(Timestamp::from_millis(wall.millis().saturating_sub(
            u64::try_from(ago.as_millis()).unwrap_or(u64::MAX),
        )))
    }

    /// Like [`Leases::last_seen`], but with a fallback for a node that this leader has never
    /// seen. Such a node was up under the previous leader, so it went down at about the time when
    /// this manager began to lead. Returns None on a manager that does not lead.
    pub(crate) fn last_seen_or_begun(&self, node: NodeId) -> Option<Timestamp> {
        self.last_seen(node).or_else(|| self.ledger().begun())
    }

    #[must_use]
    pub fn liveness(&self) -> Liveness {
        self.ledger().liveness().clone()
    }

    /// Grants every node one fresh lease. Called once this manager leads and knows what earlier
    /// leaders have committed. `now` is read from the state's clock, before the state is read.
    pub(crate) fn begin(&self, now: Timestamp, state: &State) {
        let first_lease = lease_timing::longest_lease(state, now);
        let now = self.now(now);
        let mut ledger = self.ledger();
        ledger.begin(
            now,
            LeaseTiming::of(state),
            first_lease,
            state.nodes().map(|node| node.id),
        );
        self.publish(&ledger);
    }

    /// Takes over the nodes and the cluster's settings from the state. New nodes get a lease, and
    /// removed nodes are forgotten.
    pub(crate) fn cover(&self, state: &State) {
        let now = self.elapsed();
        let mut ledger = self.ledger();
        ledger.cover(
            now,
            LeaseTiming::of(state),
            &state.nodes().map(|node| node.id).collect(),
        );
        self.publish(&ledger);
    }

    /// Lets leases expire. `now` is read from the state's clock. Also called before each plan so
    /// that no plan is made at a time that the leases have not reached.
    pub(crate) fn tick(&self, now: Timestamp) {
        let now = self.now(now);
        let mut ledger = self.ledger();
        ledger.grace = self.grace();
        if ledger.tick(now) {
            self.0.changed.notify_one();
            self.publish(&ledger);
        }
    }

    /// Forgets all nodes, because this manager no longer leads.
    pub(crate) fn end(&self) {
        let mut ledger = self.ledger();
        ledger.end();
        self.publish(&ledger);
    }

    /// Returns a channel with the nodes that are down. The set is empty while this manager does not
    /// lead.
    pub(crate) fn down(&self) -> watch::Receiver<Arc<BTreeSet<NodeId>>> {
        self.0.down.subscribe()
    }

    /// Returns the nodes that are down. A node that this leader has not seen yet is not among
    /// them: it has one lease to show that it is up.
    pub(crate) fn down_now(&self) -> Arc<BTreeSet<NodeId>> {
        self.0.down.borrow().clone()
    }

    /// Wakes the watchers of a set of nodes only if it has changed.
    fn publish(&self, ledger: &Ledger) {
        let shutting_down = ledger.liveness().shutting_down();
        if **self.0.shutting_down.borrow() != *shutting_down {
            let nodes = Arc::new(shutting_down.clone());
            self.0.shutting_down.send_replace(nodes);
        }
        self.0.down.send_if_modified(|granted| {
            let same = ledger
                .liveness()
                .all_down()
                .map(|(node, _)| node)
                .eq(granted.iter().copied());
            if !same {
                *granted = Arc::new(ledger.liveness().all_down().map(|(node, _)| node).collect());
            }
            !same
        });
    }

    /// Returns the nodes whose state has changed since the last call, once there are any.
    /// Cancel-safe.
    pub(crate) async fn changed(&self) -> BTreeSet<NodeId> {
        loop {
            let changed = self.ledger().take_changed();
            if !changed.is_empty() {
                changed.iter().for_each(|node| self.log_change(*node));
                return changed;
            }
            self.0.changed.notified().await;
        }
    }

    /// Logs the change so that the log explains later why tasks were replaced.
    fn log_change(&self, node: NodeId) {
        match self.state(node) {
            NodeState::Down => tracing::warn!(%node, "the node is down: its lease is over"),
            NodeState::Ready if self.0.shutting_down.borrow().contains(&node) => {
                tracing::info!(%node, "the node's host is shutting down");
            }
            NodeState::Ready => tracing::info!(%node, "the node is ready"),
            NodeState::Unknown => {}
        }
    }

    fn now(&self, state: Timestamp) -> ClockReading {
        ClockReading {
            elapsed: self.elapsed(),
            wall: self.0.clock.now(),
            state,
        }
    }

    fn elapsed(&self) -> Duration {
        self.0.origin.elapsed()
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.0.ledger.locked()
    }
}
