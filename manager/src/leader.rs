//! The leader loop: inspects changes, plans, and proposes the plan. There is one plan at a time.
//!
//! The loop acts only while this manager leads. It plans only once everything that was committed
//! before its term is applied here. A plan carries the term in which it was made so that a plan
//! that outlives its leader is void. The data kept between events only hints what to check. Losing
//! all of it costs one pass over everything.

mod agenda;
mod backoff;
mod clock;
pub(crate) mod discovery;
pub(crate) mod ids;
pub(crate) mod image_volumes;
pub(crate) mod images;
mod last_seen;
pub(crate) mod operations;
mod planning;
pub(crate) mod root_rotation;
pub(crate) mod routes;
pub(crate) mod runs;
pub(crate) mod stacks;
pub(crate) mod standbys;
pub(crate) mod volumes;

use std::{collections::BTreeSet, future::Future, pin::Pin, sync::Arc, time::Duration};

use futures_util::future::OptionFuture;
use muster_core::{
    cluster::liveness::ClusterView,
    command::{Command, Move},
    plan::{
        DirtySet, Plan,
        affected::{OutageWatch, slots_of_nodes},
        rebalance,
        rebalance::{HoldReason, Rebalance, Relocation},
    },
    services::memory,
    state::{CommandOutcome, State},
};
use muster_raft::{
    changes::ChangeScope,
    consensus::leadership::Leadership,
    platform::{Random, clock::Clock},
    replica::{ProposeError, Replica},
};
use muster_types::{id::NodeId, time::Timestamp, version::Term};
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;

use crate::{
    leader::{
        agenda::Agenda,
        backoff::Backoff,
        clock::ClockWatch,
        ids::RandomIds,
        planning::{ExecutionResult, PlanBasis, PlanJob},
    },
    leases::{self, Leases},
};

/// Maximum sleep before the clock is read again, because the clock may have been set.
const WAKE_SLEEP_MAX: Duration = Duration::from_secs(30);

/// Interval between checks for tasks to rebalance automatically, if the cluster's settings allow
/// it.
const BALANCE_TICK: Duration = Duration::from_secs(5);

/// Every event that can wake the loop.
#[derive(Debug)]
enum Event {
    Leadership(Leadership),
    Changed(ChangeScope),
    /// Nodes became ready or were lost.
    Nodes(BTreeSet<NodeId>),
    LeaseTick,
    BalanceTick,
    /// A wake-up time of a plan has come.
    Due,
    /// The backoff after a failure is over.
    Rested,
    CaughtUp(Result<(), ProposeError>),
    /// A long plan was made.
    Planned(Box<(PlanJob, Plan)>),
    Executed(DirtySet, Result<ExecutionResult, ProposeError>),
    Moved(Result<CommandOutcome, ProposeError>),
    Noted(Result<CommandOutcome, ProposeError>),
    ClockSetBack(Result<CommandOutcome, ProposeError>),
    Stop,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Following,
    /// Leads, but does not know yet what earlier leaders committed last.
    CatchingUp(Term),
    Leading(Term),
}

type Work = Pin<Box<dyn Future<Output = Event> + Send>>;

pub(crate) struct Service {
    replica: Replica,
    leases: Leases,
    clock: Arc<dyn Clock>,
    phase: Phase,
    agenda: Agenda,
    outage: OutageWatch,
    backoff: Backoff,
    ids: RandomIds,
    /// Time at which a node last came or went, as far as this leader knows.
    nodes_changed: Timestamp,
    /// Reason why no task moves automatically, as it was last logged.
    balance_held: Option<HoldReason>,
    /// A check for tasks to rebalance is due.
    balance_due: bool,
    /// The state may lack heartbeat times or memory estimates that this leader knows.
    notes_due: bool,
    clock_watch: ClockWatch,
    /// A comparison of the state's time with this host's clock is due.
    clock_check_due: bool,
    /// The last reading of `clock`.
    clock_reading: Timestamp,
    /// The one proposal or barrier under way.
    work: Option<Work>,
}

impl Service {
    pub(crate) fn new(
        replica: Replica,
        leases: Leases,
        clock: Arc<dyn Clock>,
        random: Arc<dyn Random>,
    ) -> Self {
        Self {
            replica,
            leases,
            clock,
            phase: Phase::Following,
            agenda: Agenda::default(),
            outage: OutageWatch::default(),
            backoff: Backoff::default(),
            ids: RandomIds(random),
            nodes_changed: Timestamp::EPOCH,
            balance_held: None,
            balance_due: false,
            notes_due: false,
            clock_watch: ClockWatch::default(),
            clock_check_due: false,
            clock_reading: Timestamp::EPOCH,
            work: None,
        }
    }

    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let mut leadership = self.replica.leadership();
        leadership.mark_changed();
        let changes = self.replica.watch_to_plan();
        let mut lease_tick = interval(leases::TICK);
        lease_tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut balance_tick = interval(BALANCE_TICK);
        balance_tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.follow_clock();
            self.begin_work();
            let due = self.agenda.sleep(self.clock.now(), WAKE_SLEEP_MAX);
            let event = tokio::select! {
                () = stop.cancelled() => Event::Stop,
                changed = leadership.changed() => match changed {
                    Ok(()) => Event::Leadership(leadership.borrow_and_update().clone()),
                    Err(_closed) => Event::Stop,
                },
                changed = changes.changed() => Event::Changed(changed),
                nodes = self.leases.changed() => Event::Nodes(nodes),
                _ = lease_tick.tick() => Event::LeaseTick,
                _ = balance_tick.tick() => Event::BalanceTick,
                () = sleep(due.unwrap_or_default()), if due.is_some() => Event::Due,
                () = self.backoff.rest() => Event::Rested,
                Some(event) = OptionFuture::from(self.work.as_mut()) => {
                    self.work = None;
                    event
                }
            };
            match event {
                Event::Leadership(now) => self.take_leadership(&now),
                Event::Changed(changed) => self.check_changed(changed),
                Event::Nodes(nodes) => {
                    self.nodes_changed = self.clock.now();
                    self.notes_due = true;
                    self.check_nodes(&nodes);
                }
                Event::LeaseTick => self.leases.tick(self.clock.now()),
                Event::BalanceTick => {
                    self.balance_due = true;
                    self.notes_due = true;
                    self.clock_check_due = true;
                }
                Event::Due => self.agenda.take_due(self.clock.now()),
                Event::Rested => self.backoff.rested(),
                Event::CaughtUp(result) => self.caught_up(&result),
                Event::Moved(result) => self.moved(&result),
                Event::Noted(result) => self.noted(&result),
                Event::ClockSetBack(result) => self.clock_set_back(&result),
                Event::Planned(planned) => self.work = self.planned(planned.0, planned.1),
                Event::Executed(dirty, result) => self.executed(dirty, result),
                Event::Stop => break,
            }
        }
        self.leases.end();
    }

    fn take_leadership(&mut self, now: &Leadership) {
        match (now.leading(), self.phase) {
            (Some(term), Phase::CatchingUp(same) | Phase::Leading(same)) if term == same => {}
            (Some(term), Phase::Following | Phase::CatchingUp(_) | Phase::Leading(_)) => {
                tracing::info!(%term, "this manager leads");
                self.leases.end();
                self.restart(Phase::CatchingUp(term));
            }
            (None, Phase::Following) => {}
            (None, Phase::CatchingUp(_) | Phase::Leading(_)) => {
                tracing::info!("this manager no longer leads");
                self.leases.end();
                self.restart(Phase::Following);
            }
        }
    }

    /// Drops the work under way. If its proposal is committed all the same, the term in it shows
    /// whether it counts.
    fn restart(&mut self, phase: Phase) {
        self.phase = phase;
        self.agenda = Agenda::default();
        self.outage = OutageWatch::default();
        self.backoff = Backoff::default();
        self.clock_watch = ClockWatch::default();
        self.work = None;
        self.nodes_changed = self.clock.now();
    }

    /// Plans everything again if the clock has gone back, because the wake-up times are then far ahead.
    fn follow_clock(&mut self) {
        let now = self.clock.now();
        let earlier = std::mem::replace(&mut self.clock_reading, now);
        if now < earlier && self.phase != Phase::Following {
            self.leases.tick(now);
            self.nodes_changed = now;
            self.outage = OutageWatch::default();
            self.agenda.add(DirtySet::Everything);
        }
    }

    /// Sets the state's time back after a clock that was ahead. No plan is under way meanwhile, so none brings the
    /// wrong time back.
    fn check_clock(&mut self) -> Option<Work> {
        if !std::mem::take(&mut self.clock_check_due) || self.replica.is_disk_full() {
            return None;
        }
        let to = self.leases.wall_time();
        let liveness = self.leases.liveness();
        let (from, is_ahead) = self
            .replica
            .read(|state| (state.stamped(), clock::is_state_ahead(state, &liveness, to)));
        if !self.clock_watch.is_due(is_ahead) {
            return None;
        }
        tracing::warn!(%from, %to, "a leader's clock was ahead; setting the cluster's time back");
        let has_witness = liveness.has_clock_witness();
        let replica = self.replica.clone();
        Some(Box::pin(async move {
            Event::ClockSetBack(
                replica
                    .propose(Command::SetClockBack { to, has_witness })
                    .await,
            )
        }))
    }

    fn clock_set_back(&mut self, result: &Result<CommandOutcome, ProposeError>) {
        if let Err(why) = result {
            tracing::warn!(error = %why, "the cluster's time could not be set back; trying again");
            self.backoff.failed();
        }
    }

    fn check_changed(&mut self, changed: ChangeScope) {
        if self.phase == Phase::Following {
            return;
        }
        match changed {
            ChangeScope::Everything => {
                self.cover_nodes();
                self.agenda.add(DirtySet::Everything);
            }
            ChangeScope::Some(touched) => {
                self.agenda.add(touched.dirty);
                if touched.capacity {
                    let nodes = self.cover_nodes();
                    self.check_nodes(&nodes);
                }
            }
        }
    }

    /// Returns the nodes that were added, changed or removed since the last call.
    fn cover_nodes(&mut self) -> BTreeSet<NodeId> {
        self.replica.read(|state| {
            self.leases.cover(state);
            self.agenda.note_nodes(state.nodes())
        })
    }

    fn check_nodes(&mut self, nodes: &BTreeSet<NodeId>) {
        if self.phase == Phase::Following {
            return;
        }
        let slots = self.replica.read(|state| slots_of_nodes(state, nodes));
        self.agenda.add(slots);
    }

    fn caught_up(&mut self, result: &Result<(), ProposeError>) {
        match (result, self.phase) {
            (Ok(()), Phase::CatchingUp(term)) => {
                self.phase = Phase::Leading(term);
                self.backoff.succeeded();
                // The leases begin only after the catch-up, because the last committed entries may
                // have extended the lease that agents rely on.
                let now = self.clock.now();
                self.replica.read(|state| self.leases.begin(now, state));
                self.cover_nodes();
                self.agenda.add(DirtySet::Everything);
            }
            (Ok(()), Phase::Following | Phase::Leading(_)) => {}
            (Err(why), Phase::Following | Phase::CatchingUp(_) | Phase::Leading(_)) => {
                tracing::warn!(error = %why, "this manager leads and cannot catch up; trying again");
                self.backoff.failed();
            }
        }
    }

    fn executed(&mut self, dirty: DirtySet, result: Result<ExecutionResult, ProposeError>) {
        match result {
            Ok(ExecutionResult {
                rejection: Some(why),
                ..
            }) => {
                tracing::debug!(%why, "a plan was rejected");
                self.agenda.add(DirtySet::Everything);
                self.backoff.failed();
            }
            Ok(ExecutionResult {
                actions,
                stale,
                void,
                is_cut,
                rejection: None,
            }) => {
                if stale > 0 {
                    tracing::debug!(stale, actions, "some actions of a plan were stale");
                }
                self.agenda.add(void);
                if is_cut {
                    self.agenda.add(dirty);
                }
                // If every action was stale, the same plan could be made again at once, and again.
                if stale < actions || actions == 0 {
                    self.backoff.succeeded()
                } else {
                    self.backoff.failed()
                }
            }
            Err(why) => {
                tracing::warn!(error = %why, "a plan was not carried out; planning again");
                self.agenda.add(DirtySet::Everything);
                self.backoff.failed();
            }
        }
    }

    fn begin_work(&mut self) {
        if self.work.is_some() || self.backoff.until().is_some() {
            return;
        }
        self.work = match self.phase {
            Phase::Following => None,
            Phase::CatchingUp(_) => {
                let replica = self.replica.clone();
                Some(Box::pin(
                    async move { Event::CaughtUp(replica.barrier().await) },
                ))
            }
            Phase::Leading(term) => self
                .check_clock()
                .or_else(|| self.plan(term))
                .or_else(|| self.note())
                .or_else(|| self.balance()),
        };
    }

    /// Moved tasks are planned like any other change. The next tick checks for further moves.
    fn moved(&mut self, result: &Result<CommandOutcome, ProposeError>) {
        match result {
            Ok(outcome) => tracing::debug!(?outcome, "tasks are marked to move"),
            Err(why) => {
                tracing::warn!(error = %why, "tasks could not be marked to move");
                self.backoff.failed();
            }
        }
    }

    /// Commits what a later leader cannot learn from the nodes.
    fn note(&mut self) -> Option<Work> {
        if !std::mem::take(&mut self.notes_due) {
            return None;
        }
        let liveness = &self.leases.liveness();
        let now = self.clock.now();
        let (nodes, estimates) = self.replica.read(|state| {
            (
                last_seen::notes(state, &self.leases),
                memory::to_commit(ClusterView {
                    state,
                    liveness,
                    now,
                }),
            )
        });
        self.notes_due = nodes.len() == last_seen::NOTES_MAX;
        let command = match (
            nodes.is_empty(),
            estimates.is_empty() || self.replica.is_disk_full(),
        ) {
            (false, _) => Command::NoteLastSeen { nodes },
            (true, false) => Command::NoteMemory(estimates),
            (true, true) => return None,
        };
        let replica = self.replica.clone();
        Some(Box::pin(async move {
            Event::Noted(replica.propose(command).await)
        }))
    }

    /// A failed note is repeated with the next tick.
    fn noted(&mut self, result: &Result<CommandOutcome, ProposeError>) {
        if let Err(why) = result {
            tracing::warn!(error = %why, "heartbeat times or memory estimates could not be saved; trying again");
            self.backoff.failed();
        }
    }

    /// Runs only if there is no other work.
    fn balance(&mut self) -> Option<Work> {
        if !std::mem::take(&mut self.balance_due) {
            return None;
        }
        let liveness = self.leases.liveness();
        let now = self.clock.now();
        let Rebalance { moves, held, .. } = self
            .replica
            .read(|state| rebalance::automatic(state, &liveness, now, self.nodes_changed));
        if held != self.balance_held {
            if let Some(why) = &held {
                tracing::info!("tasks are not rebalanced automatically: {why}");
            }
            self.balance_held = held;
        }
        let moves: Vec<Move> = moves.iter().map(Relocation::as_move).collect();
        if moves.is_empty() {
            return None;
        }
        tracing::info!(moves = moves.len(), "moving tasks to nodes that run fewer");
        let replica = self.replica.clone();
        Some(Box::pin(async move {
            Event::Moved(replica.propose(Command::MoveTasks { moves }).await)
        }))
    }

    fn plan(&mut self, term: Term) -> Option<Work> {
        let now = self.clock.now();
        self.leases.tick(now);
        let liveness = self.leases.liveness();
        let held = self
            .replica
            .read(|state| self.outage.changed(state, &liveness, now));
        self.agenda.add(held);
        let mut input = PlanJob {
            term,
            now,
            liveness,
            dirty: self.agenda.take()?,
            ids: self.ids.clone(),
            basis: PlanBasis {
                down: self.leases.down_now(),
                ..PlanBasis::default()
            },
        };
        let planned = self
            .replica
            .read(|state| input.is_short(state).then(|| input.plan(state)));
        if let Some(plan) = planned {
            return self.planned(input, plan);
        }
        let state = self.replica.read(State::clone);
        Some(Box::pin(async move {
            Event::Planned(Box::new(input.plan_apart(state).await))
        }))
    }

    fn planned(&mut self, input: PlanJob, mut plan: Plan) -> Option<Work> {
        let PlanJob {
            term,
            now,
            dirty,
            basis,
            ..
        } = input;
        self.agenda
            .planned(now, &dirty, std::mem::take(&mut plan.wake));
        if plan.actions.is_empty() {
            return None;
        }
        let again = std::mem::take(&mut plan.again);
        self.agenda.add(again.into_iter().collect());
        let replica = self.replica.clone();
        let leases = self.leases.clone();
        Some(Box::pin(async move {
            let entries = plan.into_steps();
            let result = planning::execute(&replica, &leases, term, &basis, entries).await;
            Event::Executed(dirty, result)
        }))
    }
}
