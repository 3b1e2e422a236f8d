//! Decides whether a running step of a deployment has succeeded or failed.
//!
//! The driver keeps a [`StepMonitor`] for each step. A service is judged by the same [`ServiceJudge`] as for a user who
//! waits for it. Monitors are not replicated, so a new leader starts their timers again.

use std::{collections::BTreeSet, time::Duration};

use muster_types::{
    id::{ServiceId, TaskId},
    node::NodeState,
    progress::{EarlierRollout, ServiceChange, ServiceOutcome, ServiceProgress, SlotPhase},
    rollout::{PauseReason, RolloutFailure, RolloutState, UpdateConfig},
    service::Service,
    stack::{DeploymentStep, FailureReason, Stack, StepAction, StepFailure, StepState},
    task::Task,
    task_state::TaskState,
    time::Timestamp,
};

use super::peers::{self, PeerWait};
use crate::{
    cluster::liveness::Liveness,
    command::StepEvent,
    plan::{unplaceable, words},
    services::progress::{BLOCKED_MAX, Down, ServiceJudge, ServiceView, summary},
    state::State,
};

/// Time after its grace period within which a sidecar reports that it has stopped with its owner.
const SIDECAR_REPORT_MAX: Duration = Duration::from_secs(10);
/// Time after which a service that is judged again passes as soon as all its tasks run. Among many tasks, one may
/// always have just started.
const RECHECK_MAX: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct StepView<'a> {
    pub(super) state: &'a State,
    pub(super) stack: &'a Stack,
    pub(super) liveness: &'a Liveness,
    pub(super) down: &'a Down,
    pub(super) elapsed: Duration,
}

/// The timers of one step.
#[derive(Debug)]
pub(super) struct StepMonitor {
    /// An earlier leader started the step.
    is_resumed: bool,
    judge: Option<ServiceJudge>,
    /// The most slots that were ready at once, and the time at which the step last made progress.
    ready_max: usize,
    progressed_at: Duration,
    /// Since when no node takes the new version.
    blocked_since: Option<Duration>,
    peer_wait: PeerWait,
    /// The tasks that had failed when the step succeeded.
    known_failures: BTreeSet<TaskId>,
    /// Judges the service again after a later failure, since this time.
    recheck: Option<(Duration, Box<Self>)>,
    is_confirmed: bool,
}

impl StepMonitor {
    pub(super) fn new(step: &DeploymentStep, elapsed: Duration) -> Self {
        Self {
            is_resumed: step.state != StepState::Pending,
            judge: None,
            ready_max: 0,
            progressed_at: elapsed,
            blocked_since: None,
            peer_wait: PeerWait::default(),
            known_failures: BTreeSet::new(),
            recheck: None,
            is_confirmed: false,
        }
    }

    /// Returns the time since the step was due, or last made progress.
    pub(super) fn age(&self, elapsed: Duration) -> Duration {
        elapsed.saturating_sub(self.progressed_at)
    }

    /// Returns `None` while the step is in progress.
    pub(super) fn verdict(
        &mut self,
        view: &StepView<'_>,
        step: &DeploymentStep,
        id: ServiceId,
        change: &ServiceChange,
    ) -> Option<StepEvent> {
        let tasks: Vec<&Task> = view.state.tasks_of_service(id).collect();
        if step.action == StepAction::VacateService {
            return self.vacate_verdict(view, step, &tasks);
        }
        let Some(service) = view.state.service(id) else {
            return Some(failed(StepFailure::new(
                &step.name,
                FailureReason::Removed,
                "",
            )));
        };
        let stops_within = service
            .spec
            .task
            .container
            .stop_grace_period
            .saturating_add(SIDECAR_REPORT_MAX);
        if self.judge.is_none()
            && self.age(view.elapsed) < stops_within
            && tasks.iter().any(|task| predates_owner(view.state, task))
        {
            return None;
        }
        // A node that this leader has not seen yet may have been lost with the last leader, or may take a task.
        let is_unconfirmed = tasks
            .iter()
            .any(|task| task.is_active() && is_on_node(view, task, NodeState::Unknown));
        let is_blocked = self.is_blocked(view, service, &tasks);
        // A sidecar's task has started before this step, and has proven nothing yet.
        let is_resumed = self.is_resumed || service.spec.task.network_owner().is_some();
        let judge = self.judge.get_or_insert_with(|| {
            ServiceJudge::new(ServiceChange {
                is_resumed,
                ..change.clone()
            })
        });
        let service_view = ServiceView {
            service,
            tasks,
            down: view.down,
            has_closed_ports: false,
        };
        let progress = judge.progress(&service_view, view.elapsed);
        // The old tasks of a rollout that a failure has paused say nothing about the new version.
        let has_failed = service
            .rollout
            .as_ref()
            .is_some_and(|rollout| rollout.hold == Some(PauseReason::Failure));
        let is_awaited_in_vain = has_failed && step.action == StepAction::AwaitService;
        let outcome = if is_awaited_in_vain {
            Some(ServiceOutcome::RolloutFailed)
        } else if progress.outcome.is_none() && is_blocked {
            Some(ServiceOutcome::Blocked)
        } else {
            progress.outcome
        };
        match outcome {
            _ if is_unconfirmed => None,
            Some(ServiceOutcome::KeepsFailing(_))
                if self.waits_for_peers(view, service, &progress) =>
            {
                None
            }
            Some(outcome) if outcome.is_success() => {
                self.known_failures = failed_tasks(view.state, service)
                    .map(|task| task.id)
                    .collect();
                Some(StepEvent::Done)
            }
            Some(outcome) => Some(failed(step_failure(
                view.state,
                service,
                &progress,
                Some(outcome),
            ))),
            None => self
                .is_overdue(service, &progress, view.elapsed)
                .then(|| failed(step_failure(view.state, service, &progress, None))),
        }
    }

    /// Returns whether a service that keeps failing gets further attempts. Its progress deadline still applies, from
    /// the last progress of a peer.
    fn waits_for_peers(
        &mut self,
        view: &StepView<'_>,
        service: &Service,
        progress: &ServiceProgress,
    ) -> bool {
        let StepView { state, stack, .. } = *view;
        let may_wait = !stack.is_rolling_back()
            && stack
                .target()
                .is_some_and(|release| peers::may_wait_for_peers(state, stack, release, service));
        if !may_wait {
            return false;
        }
        let wait = &mut self.peer_wait;
        if wait.follow_peers(state, stack, service, view.elapsed) {
            self.progressed_at = view.elapsed;
        }
        !wait.is_over(state, stack, service, view.elapsed)
            && !self.is_overdue(service, progress, view.elapsed)
    }

    /// Judges a step that waits until the `tasks` of a removed service have stopped.
    fn vacate_verdict(
        &self,
        view: &StepView<'_>,
        step: &DeploymentStep,
        tasks: &[&Task],
    ) -> Option<StepEvent> {
        let stopping = tasks.iter().find(|task| {
            task.node_id.is_some()
                && !task.status.state.is_final()
                && !is_on_node(view, task, NodeState::Down)
        });
        let Some(stopping) = stopping else {
            return Some(StepEvent::Done);
        };
        let grace_period = stopping.template.spec.container.stop_grace_period;
        if self.age(view.elapsed) < UpdateConfig::PROGRESS_DEADLINE.saturating_add(grace_period) {
            return None;
        }
        let detail = format!("{} does not stop", stopping.name());
        Some(failed(StepFailure::new(
            &step.name,
            FailureReason::DeadlineExceeded,
            detail,
        )))
    }

    /// Judges a finished step again if a task of its service has failed since. Returns `None` until the service is
    /// stable again, or has failed for good. Tasks that have lost their node are no failure here.
    ///
    /// A new leader does not know when the step finished, so it counts the failures since the deployment `began`.
    pub(super) fn confirm(
        &mut self,
        view: &StepView<'_>,
        step: &DeploymentStep,
        began: Timestamp,
    ) -> Option<Result<(), StepFailure>> {
        let is_new_failure =
            |task: &Task| task.status.at >= began && !self.known_failures.contains(&task.id);
        let is_in_doubt = |service: &&Service| {
            !self.is_confirmed
                && is_rolled_out_by(step, service)
                && (self.recheck.is_some() || failed_tasks(view.state, service).any(is_new_failure))
        };
        let Some(service) = view.state.service_named(&step.name).filter(is_in_doubt) else {
            return Some(Ok(()));
        };
        let change = ServiceChange {
            version: service.version,
            rollout_before: service.rollout.as_ref().map(|rollout| EarlierRollout {
                started_at: rollout.started_at,
                was_held: false,
            }),
            ports_before: service.ports.clone(),
            ..ServiceChange::default()
        };
        let (since, recheck) = self
            .recheck
            .get_or_insert_with(|| (view.elapsed, Box::new(Self::new(step, view.elapsed))));
        let is_stable_enough = view.elapsed >= *since + RECHECK_MAX
            && summary(view.state, service, view.down).is_ready();
        match recheck.verdict(view, step, service.id, &change) {
            Some(StepEvent::Failed(failure)) if failure.reason != FailureReason::NoNode => {
                Some(Err(*failure))
            }
            None if !is_stable_enough => None,
            // Confirm for good. Otherwise services that fail now and then could hold up the deployment in turns.
            Some(_) | None => {
                self.is_confirmed = true;
                Some(Ok(()))
            }
        }
    }

    /// Returns whether the tasks of an update have found no node for [`BLOCKED_MAX`]. The time does not count while a
    /// task is stopping, because that may make room.
    fn is_blocked(&mut self, view: &StepView<'_>, service: &Service, tasks: &[&Task]) -> bool {
        let is_updating = service
            .rollout
            .as_ref()
            .is_some_and(|rollout| rollout.state == RolloutState::Updating);
        let is_stopping = |task: &&Task| {
            let is_up = task.node_id.is_some_and(|node| !view.down.contains(&node));
            is_up && task.holds_resources() && !task.is_active()
        };
        if !is_updating
            || tasks.iter().any(is_stopping)
            || unplaceable_task(view.state, service).is_none()
        {
            self.blocked_since = None;
            return false;
        }
        let since = *self.blocked_since.get_or_insert(view.elapsed);
        view.elapsed.saturating_sub(since) >= BLOCKED_MAX
    }

    /// Returns whether new tasks have neither become ready nor failed within the service's progress deadline.
    ///
    /// That deadline does not apply to a rollout, which has its own, or to a job, which may run for any time.
    fn is_overdue(
        &mut self,
        service: &Service,
        progress: &ServiceProgress,
        elapsed: Duration,
    ) -> bool {
        let slots = progress.slots.iter();
        let ready = slots
            .filter(|slot| slot.phase == SlotPhase::Running)
            .count();
        let is_rolling = service
            .rollout
            .as_ref()
            .is_some_and(|rollout| rollout.state.is_moving());
        if ready > self.ready_max
            || ready == progress.slots.len()
            || is_rolling
            || service.run.is_some()
        {
            self.ready_max = ready.max(self.ready_max);
            self.progressed_at = elapsed;
        }
        let deadline = service.spec.update.progress_deadline;
        !deadline.is_zero() && self.age(elapsed) >= deadline
    }
}

/// Returns whether the task has a node, and that node is in this state.
fn is_on_node(view: &StepView<'_>, task: &Task, node_state: NodeState) -> bool {
    task.node_id
        .is_some_and(|node| view.liveness.of(node) == node_state)
}

/// Returns whether the step has brought the service to a version whose tasks are all to keep running.
fn is_rolled_out_by(step: &DeploymentStep, service: &Service) -> bool {
    let is_changed = matches!(
        step.action,
        StepAction::PutService | StepAction::RestartService
    ) || step.action == StepAction::AwaitService
        && service.spec.task.network_owner().is_some();
    is_changed
        && service.run.is_none()
        && service
            .rollout
            .as_deref()
            .is_none_or(crate::services::predicates::is_over)
}

/// Returns the failed tasks of the service's present version. A task that exits with 0 and has a restart delay is a
/// periodic run, and no failure.
fn failed_tasks<'a>(state: &'a State, service: &Service) -> impl Iterator<Item = &'a Task> {
    state.tasks_of_service(service.id).filter(|task| {
        let state = task.status.state;
        let restart = &task.template.spec.restart;
        task.template_version == service.template_version
            && state.failed_by_itself(restart.condition)
            && (state != TaskState::Complete || restart.delay.is_none())
    })
}

/// Returns whether a running sidecar was assigned before the present task of its owner. Its agent is then about to
/// stop it, unless it has waited for that task to start.
fn predates_owner(state: &State, sidecar: &Task) -> bool {
    let owner = sidecar
        .template
        .spec
        .network_owner()
        .and_then(|name| state.service_named(name));
    let Some(owner) = owner else {
        return false;
    };
    let is_in_owners_network = state.tasks_of_service(owner.id).any(|task| {
        task.slot.can_have_sidecars()
            && task.is_active()
            && task.node_id == sidecar.node_id
            && task.fence <= sidecar.fence
    });
    sidecar.is_active() && sidecar.status.state == TaskState::Running && !is_in_owners_network
}

/// Returns a task of the new version, or of its `before_update`, that no node takes.
fn unplaceable_task<'a>(state: &'a State, service: &Service) -> Option<&'a Task> {
    let ids = crate::services::runs::present_hook(state, service)
        .into_iter()
        .chain([service.id]);
    ids.flat_map(|id| state.tasks_of_service(id))
        .find(|task| unplaceable::is_fault_of_version(service, task))
}

fn failed(failure: StepFailure) -> StepEvent {
    StepEvent::Failed(Box::new(failure))
}

/// Describes why the step of a service has failed. `outcome` is `None` if the deadline has passed.
fn step_failure(
    state: &State,
    service: &Service,
    progress: &ServiceProgress,
    outcome: Option<ServiceOutcome>,
) -> StepFailure {
    let name = &service.spec.name;
    if matches!(outcome, Some(ServiceOutcome::RolloutFailed))
        && let Some(rollout) = service.rollout.as_deref()
    {
        let reason = if rollout.state == RolloutState::Paused {
            FailureReason::RolloutPaused
        } else {
            FailureReason::RolloutFailed
        };
        return StepFailure {
            task: rollout.failures.first().cloned(),
            ..StepFailure::new(name, reason, &rollout.message)
        };
    }
    let reason = match outcome {
        None => FailureReason::DeadlineExceeded,
        Some(ServiceOutcome::Blocked | ServiceOutcome::NoNode) => FailureReason::NoNode,
        Some(_) if service.run.is_some() => FailureReason::JobFailed,
        Some(_) => FailureReason::TasksFail,
    };
    let unfinished_slots = || {
        let slots = progress.slots.iter();
        slots.filter(|slot| !matches!(slot.phase, SlotPhase::Running | SlotPhase::Complete))
    };
    let pending = unplaceable_task(state, service).or_else(|| {
        unfinished_slots().find_map(|slot| state.task(slot.task?).filter(|task| task.is_active()))
    });
    let detail = match (reason, pending) {
        (FailureReason::NoNode, None) => "no node is active and meets its constraints".to_owned(),
        (FailureReason::NoNode | FailureReason::DeadlineExceeded, Some(task)) => {
            let waiting = task.waiting.as_ref().map(ToString::to_string);
            waiting.unwrap_or_else(|| words::cause(task))
        }
        (_, _) => String::new(),
    };
    let task = unfinished_slots().find_map(|slot| state.task(slot.last_failure?));
    StepFailure {
        task: task.map(|task| RolloutFailure {
            task_id: task.id,
            slot: task.slot,
            node_id: task.node_id,
            at: task.status.at,
            error: words::cause(task),
            exit_code: task.status.exit_code,
            evidence: task.status.evidence.clone(),
        }),
        ..StepFailure::new(name, reason, detail)
    }
}
