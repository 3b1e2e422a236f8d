//! Judges a change of a service.
//!
//! A rollout in progress has its own deadline and failure action, so the judge follows it. Without
//! a rollout, only the rules here can fail the wait. They detect a task that no node
//! accepts for [`BLOCKED_MAX`], a slot that failed [`FAILURES_MAX`] times in a row, a slot whose
//! next attempt is more than [`RESTART_DELAY_MAX`] away, and a slot that is given up.

use std::{collections::BTreeSet, time::Duration};

use muster_types::{
    endpoint::{PortConfig, PublishMode},
    health::HealthPolicy,
    id::TaskId,
    progress::{ServiceChange, ServiceOutcome, ServiceProgress, SlotPhase},
    rollout::{PauseReason, Rollout, RolloutState},
    service::Service,
    task::Task,
    task_state::{DesiredState, TaskState},
};

use super::{
    BLOCKED_MAX, Down, FAILURES_MAX, GIVEN_UP_AFTER, held,
    slots::{self, SlotTasks, VersionFilter},
    task::{failures_in_a_row, is_lost, is_serving, waits_to_restart},
};

/// Maximum delay of the next attempt after a failure. Users at a terminal do not wait longer.
const RESTART_DELAY_MAX: Duration = Duration::from_secs(60);
/// Time for which new tasks have to run. Most applications that cannot run exit within it. Tasks that a
/// health check or a rollout's monitor watches need no extra time.
const SETTLE: Duration = Duration::from_secs(2);
/// Time for which a new task has to run if earlier attempts failed.
const SETTLE_AFTER_FAILURE: Duration = Duration::from_secs(10);
/// Time that ready tasks get to elect a primary. A service without one is no failure, because a job that depends on
/// it may have to begin the election.
const ELECTION_MAX: Duration = Duration::from_secs(10);
/// Maximum time until nodes report that they cannot open a port. They try as soon as they learn
/// about the port.
const PORTS_REPORTED_WITHIN: Duration = Duration::from_secs(1);
/// Time after which a global service without tasks has no suitable node. The plan that creates its
/// tasks comes right after the service.
const GLOBAL_EMPTY_MAX: Duration = Duration::from_secs(5);

/// A service and everything that belongs to it at one moment.
#[derive(Clone, Debug)]
pub struct ServiceView<'a> {
    pub service: &'a Service,
    /// All tasks of the service.
    pub tasks: Vec<&'a Task>,
    pub down: &'a Down,
    /// Some node could not open one of the service's ports.
    pub has_closed_ports: bool,
}

/// State that is kept from one check to the next. The times record since when a condition holds.
#[derive(Debug)]
pub struct ServiceJudge {
    change: ServiceChange,
    /// Tasks that already served when the change was first seen. They do not have to prove that
    /// they run. `None` before that.
    proven: Option<BTreeSet<TaskId>>,
    /// Time at which the change was first seen.
    seen_at: Option<Duration>,
    full_since: Option<Duration>,
    first_full_at: Option<Duration>,
    blocked_since: Option<Duration>,
    given_up_since: Option<Duration>,
    empty_since: Option<Duration>,
}

enum RolloutStage {
    Moving,
    /// The rollout was already paused before the change. Existing replicas keep their version, and
    /// new ones get a version that the managers know to work.
    Held,
    Halted,
    /// An update with canaries has gone as far as it goes without a promotion.
    AwaitsPromotion,
    RolledBack,
    /// The rollout's monitor has already watched the tasks.
    Monitored,
    /// This change has no rollout.
    Unwatched,
}

fn stage(change: &ServiceChange, service: &Service) -> RolloutStage {
    let of_present = |rollout: &&Rollout| rollout.target == service.template_version;
    let Some(rollout) = service.rollout.as_deref().filter(of_present) else {
        return RolloutStage::Unwatched;
    };
    let same = change
        .rollout_before
        .filter(|before| before.started_at == rollout.started_at);
    match rollout.state {
        RolloutState::Updating | RolloutState::RollbackStarted => RolloutStage::Moving,
        state if state.is_held() && same.is_some_and(|before| before.was_held) => {
            RolloutStage::Held
        }
        RolloutState::Paused if rollout.hold == Some(PauseReason::Canary) => {
            RolloutStage::AwaitsPromotion
        }
        RolloutState::Paused | RolloutState::RollbackPaused => RolloutStage::Halted,
        RolloutState::Completed | RolloutState::RollbackCompleted if same.is_some() => {
            RolloutStage::Unwatched
        }
        RolloutState::RollbackCompleted if !change.is_rollback => RolloutStage::RolledBack,
        RolloutState::Completed | RolloutState::RollbackCompleted => RolloutStage::Monitored,
    }
}

/// Returns whether the last rollout is over and has brought the present template to every slot that
/// a node accepts.
fn is_rolled_out(service: &Service) -> bool {
    service.rollout.as_ref().is_some_and(|rollout| {
        rollout.state.is_over() && rollout.target == service.template_version
    })
}

/// Returns whether a replaced task still runs. Its open connections get responses of the old version.
fn is_stopping_old_task(view: &ServiceView<'_>) -> bool {
    view.tasks.iter().any(|task| {
        task.desired > DesiredState::Running
            && task.status.state == TaskState::Running
            && task.template_version != view.service.template_version
            && !is_lost(task, view.down)
    })
}

impl ServiceJudge {
    #[must_use]
    pub fn new(change: ServiceChange) -> Self {
        Self {
            // After a broken stream it is unknown which tasks started meanwhile.
            proven: change.is_resumed.then(BTreeSet::new),
            change,
            seen_at: None,
            full_since: None,
            first_full_at: None,
            blocked_since: None,
            given_up_since: None,
            empty_since: None,
        }
    }

    /// Judges the service. `elapsed` is the time since the judge was created and never decreases.
    pub fn progress(&mut self, view: &ServiceView<'_>, elapsed: Duration) -> ServiceProgress {
        let service = view.service;
        if service.version < self.change.version {
            return ServiceProgress::default();
        }
        if service.is_dormant() || service.schedule().is_some() {
            return ServiceProgress {
                outcome: Some(ServiceOutcome::Served),
                ..ServiceProgress::default()
            };
        }
        self.proven.get_or_insert_with(|| {
            let serving = view.tasks.iter().filter(|task| is_serving(task, view.down));
            serving.map(|task| task.id).collect()
        });
        self.seen_at.get_or_insert(elapsed);
        let stage = stage(&self.change, service);
        let is_rollout_held = matches!(stage, RolloutStage::Held);
        let versions = if is_rollout_held {
            VersionFilter::Any
        } else {
            VersionFilter::Present
        };
        let slots = slots::of(service, &view.tasks, view.down, versions);
        ServiceProgress {
            outcome: self.outcome(view, &stage, &slots, elapsed),
            is_rollout_held,
            counts_all_versions: versions == VersionFilter::Any,
            slots: slots.iter().map(SlotTasks::progress).collect(),
        }
    }

    fn outcome(
        &mut self,
        view: &ServiceView<'_>,
        stage: &RolloutStage,
        slots: &[SlotTasks<'_>],
        elapsed: Duration,
    ) -> Option<ServiceOutcome> {
        let is_full = slots.iter().all(SlotTasks::is_served);
        let is_left_out =
            |slot: &SlotTasks<'_>| is_rolled_out(view.service) && slot.keeps_version_before();
        match (stage, is_full) {
            (RolloutStage::Moving, _) => None,
            (RolloutStage::AwaitsPromotion, _) => Some(ServiceOutcome::RolledOut),
            (RolloutStage::RolledBack, _) | (RolloutStage::Halted, false) => {
                Some(ServiceOutcome::RolloutFailed)
            }
            (RolloutStage::Halted | RolloutStage::Monitored, true) => {
                self.settled(view, slots, Duration::ZERO, elapsed)
            }
            (RolloutStage::Unwatched | RolloutStage::Held, true) => {
                let settle = self.settle(slots);
                self.settled(view, slots, settle, elapsed)
            }
            (RolloutStage::Monitored, false) => {
                let lacks_node =
                    |slot: &SlotTasks<'_>| slot.phase == SlotPhase::Blocked || is_left_out(slot);
                if slots
                    .iter()
                    .all(|slot| slot.is_served() || lacks_node(slot))
                {
                    self.updated_in_part(elapsed)
                } else {
                    self.stuck(view.service.run.is_some(), slots, elapsed)
                }
            }
            (RolloutStage::Unwatched, false)
                if slots
                    .iter()
                    .all(|slot| slot.is_served() || is_left_out(slot)) =>
            {
                let settle = self.settle(slots);
                self.settled(view, slots, settle, elapsed)
            }
            (RolloutStage::Unwatched | RolloutStage::Held, false) => {
                self.stuck(view.service.run.is_some(), slots, elapsed)
            }
        }
    }

    /// Returns how long all slots must have been served before the service counts as stable.
    fn settle(&self, slots: &[SlotTasks<'_>]) -> Duration {
        let running = slots
            .iter()
            .filter(|slot| slot.phase == SlotPhase::Running)
            .filter_map(|slot| slot.task);
        let is_new = |task: &&Task| {
            !self
                .proven
                .as_ref()
                .is_some_and(|proven| proven.contains(&task.id))
        };
        let new: Vec<&Task> = running.filter(is_new).collect();
        if new.is_empty() {
            return Duration::ZERO;
        }
        if new.iter().any(|task| task.restarts.failures > 0) {
            return SETTLE_AFTER_FAILURE;
        }
        // Each task has its own spec, because new tasks may run the previous template while a
        // rollout is paused.
        let is_checked = |task: &&Task| match task.template.spec.container.health {
            HealthPolicy::Check(_) => true,
            HealthPolicy::FromImage | HealthPolicy::Disabled => {
                task.template.spec.container.checks.ready.is_some()
            }
        };
        if new.iter().all(is_checked) {
            Duration::ZERO
        } else {
            SETTLE
        }
    }

    fn settled(
        &mut self,
        view: &ServiceView<'_>,
        slots: &[SlotTasks<'_>],
        settle: Duration,
        elapsed: Duration,
    ) -> Option<ServiceOutcome> {
        held(&mut self.blocked_since, false, elapsed);
        held(&mut self.given_up_since, false, elapsed);
        let is_empty = slots.is_empty() && view.service.spec.mode.is_global();
        if let Some(empty) = held(&mut self.empty_since, is_empty, elapsed) {
            return (empty >= GLOBAL_EMPTY_MAX).then_some(ServiceOutcome::NoNode);
        }
        let full = held(&mut self.full_since, true, elapsed)?;
        // Tasks of `muster up` that have to settle are watched for as long as in an update. That time does not begin
        // again after a failure, or tasks that fail rarely would be watched for ever.
        let spec = &view.service.spec;
        let watched = elapsed.saturating_sub(*self.first_full_at.get_or_insert(elapsed));
        let is_watched =
            spec.task.has_compose_semantics && !settle.is_zero() && watched < spec.update.monitor;
        let awaits_primary = spec.task.container.checks.primary.is_some()
            && !slots.is_empty()
            && watched < ELECTION_MAX
            && !view
                .tasks
                .iter()
                .any(|task| crate::services::members::claim(task).is_some());
        (full >= settle
            && !awaits_primary
            && !is_watched
            && !is_stopping_old_task(view)
            && self.has_port_reports(view, elapsed))
        .then_some(ServiceOutcome::Served)
    }

    /// Returns false while a node may still have to report that it cannot open a new port.
    fn has_port_reports(&self, view: &ServiceView<'_>, elapsed: Duration) -> bool {
        let is_new = |port: &PortConfig| {
            port.mode == PublishMode::Ingress && !self.change.ports_before.contains(port)
        };
        elapsed.saturating_sub(self.seen_at.unwrap_or(elapsed)) >= PORTS_REPORTED_WITHIN
            || view.has_closed_ports
            || !view.service.ports.iter().any(is_new)
    }

    /// Judges a complete rollout that left out slots without a node. Such slots are no failure of
    /// the change.
    fn updated_in_part(&mut self, elapsed: Duration) -> Option<ServiceOutcome> {
        held(&mut self.full_since, false, elapsed);
        let blocked = held(&mut self.blocked_since, true, elapsed)?;
        (blocked >= SETTLE).then_some(ServiceOutcome::RolledOut)
    }

    fn stuck(
        &mut self,
        is_job: bool,
        slots: &[SlotTasks<'_>],
        elapsed: Duration,
    ) -> Option<ServiceOutcome> {
        held(&mut self.full_since, false, elapsed);
        held(&mut self.empty_since, false, elapsed);
        let has = |phase| slots::count(slots, phase) > 0;
        let blocked = held(&mut self.blocked_since, has(SlotPhase::Blocked), elapsed);
        let given_up = held(&mut self.given_up_since, has(SlotPhase::GivenUp), elapsed);
        let underway = || slots.iter().filter(|slot| slot.is_underway());
        // A job with a limit of attempts finishes by itself, and may succeed before.
        let has_attempt_limit =
            |task: &Task| is_job && task.template.spec.restart.max_attempts.is_some();
        let fails = |slot: &&SlotTasks<'_>| {
            slot.task.is_some_and(|task| {
                failures_in_a_row(task) >= FAILURES_MAX && !has_attempt_limit(task)
            })
        };
        // The planner's own delays are shorter.
        let restarts_late = |slot: &&SlotTasks<'_>| {
            slot.task.is_some_and(|task| {
                let delay = task.template.spec.restart.delay;
                waits_to_restart(task) && delay.is_some_and(|delay| delay > RESTART_DELAY_MAX)
            })
        };
        if let Some(slot) = underway().find(fails) {
            Some(ServiceOutcome::KeepsFailing(slot.slot))
        } else if let Some(slot) = underway().find(restarts_late) {
            Some(ServiceOutcome::RestartsLate(slot.slot))
        } else if given_up.is_some_and(|span| span >= GIVEN_UP_AFTER) {
            Some(ServiceOutcome::GivenUp)
        } else if blocked.is_some_and(|span| span >= BLOCKED_MAX) {
            Some(ServiceOutcome::Blocked)
        } else {
            None
        }
    }
}
