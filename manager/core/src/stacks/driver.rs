//! Decides the next commands of all deployments in progress.
//!
//! The steps and their states are in the stack's row. The driver only keeps timers, so a new leader
//! continues with a new driver. Its commands are fenced by the deployment's id and the step's state.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_types::{
    id::ServiceId,
    rollout::FailureAction,
    stack::{
        DeploymentStage, DeploymentStep, FailureReason, OnFailure, Stack, StepAction, StepFailure,
        StepState,
    },
    task_state::TaskState,
    version::Version,
};

use super::{
    plan,
    schedule::Comparison,
    verdict::{StepMonitor, StepView},
};
use crate::{
    apply,
    cluster::liveness::ClusterView,
    command::{Schedule, StackCommand, StepEvent},
    plan::IdSource,
    services::progress::Down,
    stacks::release,
    state::State,
};

/// Time after which an upload without a deployment is dropped. Its parts follow each other within seconds.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum wait for tasks that still hold a secret, config or network to be removed. The object stays
/// after it.
const PRUNE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub struct DeploymentDriver {
    /// By deployment and position of the step.
    monitors: BTreeMap<(Version, u32), StepMonitor>,
}

impl DeploymentDriver {
    /// Returns whether [`DeploymentDriver::advance`] may have anything to do.
    #[must_use]
    pub fn has_work(state: &State) -> bool {
        !state.stacks.uploads.is_empty() || state.stacks().any(Stack::is_active)
    }

    /// Returns commands that are independent of each other. `elapsed` is the age of the driver, on a clock that
    /// never jumps.
    pub fn advance(
        &mut self,
        input: ClusterView<'_>,
        elapsed: Duration,
        ids: &mut dyn IdSource,
    ) -> Vec<StackCommand> {
        let state = input.state;
        let uploads = state.stacks.uploads.iter();
        let mut commands: Vec<StackCommand> = uploads
            .filter(|(_, upload)| upload.updated_at + UPLOAD_TIMEOUT <= input.now)
            .map(|(upload, _)| StackCommand::Discard { upload: *upload })
            .collect();
        let down = plan::down(input.liveness);
        let mut active = BTreeSet::new();
        for stack in state.stacks().filter(|stack| stack.is_active()) {
            active.insert(stack.deployment.id);
            let view = StepView {
                state,
                liveness: input.liveness,
                down: &down,
                elapsed,
            };
            let finished = match self.confirm(&view, stack) {
                None => continue,
                Some(Ok(())) => finish(state, &down, stack, ids),
                Some(Err(failure)) => Some(conclude(state, &down, stack, Some(&failure), ids)),
            };
            match finished {
                Some(finish) => commands.push(finish),
                None => self.steps(&view, stack, ids, &mut commands),
            }
        }
        self.monitors
            .retain(|(deployment, _), _| active.contains(deployment));
        commands
    }

    /// Checks that the changed services are still up, after the last of them has started and before anything is pruned.
    /// Returns `None` while that is open.
    fn confirm(&mut self, view: &StepView<'_>, stack: &Stack) -> Option<Result<(), StepFailure>> {
        let steps = &stack.deployment.steps;
        let is_due = steps.iter().all(|step| {
            let prunes = step.action.stage() >= DeploymentStage::PruneServices;
            step.state
                == if prunes {
                    StepState::Pending
                } else {
                    StepState::Done
                }
        });
        let mut result = Some(Ok(()));
        let Some(revision) = stack
            .latest()
            .filter(|_| is_due && !stack.is_rolling_back())
        else {
            return result;
        };
        for (position, step) in (0..)
            .zip(steps)
            .filter(|(_, step)| step.state == StepState::Done)
        {
            let monitor = self.monitors.entry((stack.deployment.id, position));
            let monitor = monitor.or_insert_with(|| StepMonitor::new(step, view.elapsed));
            match monitor.confirm(view, step, revision.created_at) {
                Some(Ok(())) => {}
                None => result = None,
                failed @ Some(Err(_)) => return failed,
            }
        }
        result
    }

    fn steps(
        &mut self,
        view: &StepView<'_>,
        stack: &Stack,
        ids: &mut dyn IdSource,
        commands: &mut Vec<StackCommand>,
    ) {
        let deployment = stack.deployment.id;
        let steps = &stack.deployment.steps;
        let open = steps.iter().filter(|step| !step.state.is_finished());
        let stage = open.map(|step| step.action.stage()).min();
        let is_in_the_way = |position: u32, next: &DeploymentStep| {
            let step = usize::try_from(position)
                .ok()
                .and_then(|position| steps.get(position));
            step.is_some_and(|step| {
                !step.state.is_finished() && !may_overtake(view.state, stack, next, step)
            })
        };
        let has_stopped = !stack.is_rolling_back() && failed_step(stack).is_some();
        for (position, step) in (0..).zip(steps) {
            let waits = || {
                step.after
                    .iter()
                    .any(|earlier| is_in_the_way(*earlier, step))
            };
            if Some(step.action.stage()) != stage || step.state == StepState::Pending && waits() {
                continue;
            }
            let monitor = self.monitors.entry((deployment, position));
            let monitor = monitor.or_insert_with(|| StepMonitor::new(step, view.elapsed));
            let event = match &step.state {
                StepState::Pending if has_stopped => None,
                StepState::Pending => {
                    let waits = monitor.age(view.elapsed) < PRUNE_TIMEOUT
                        && apply::is_held_by_tasks(view.state, step);
                    (!waits).then(|| StepEvent::Start(ServiceId::from_bits(ids.task_id().bits())))
                }
                StepState::Running { service, change } => {
                    monitor.verdict(view, step, *service, change)
                }
                StepState::Done | StepState::Failed(_) => None,
            };
            commands.extend(event.map(|event| StackCommand::Step {
                stack: stack.name.clone(),
                deployment,
                step: position,
                event,
            }));
        }
    }
}

/// Returns whether `next` only needs the service of `earlier` to be started, and that one runs without being ready. It
/// may need `next` for that. Tasks of an older version may still have something that `next` takes over.
fn may_overtake(
    state: &State,
    stack: &Stack,
    next: &DeploymentStep,
    earlier: &DeploymentStep,
) -> bool {
    let wanted = stack
        .target()
        .and_then(|release| release.services.get(&next.name));
    let StepState::Running { service, .. } = earlier.state else {
        return false;
    };
    let Some(service) = state.service(service) else {
        return false;
    };
    let tasks = || {
        state
            .tasks_of_service(service.id)
            .filter(|task| task.holds_resources())
    };
    wanted.is_some_and(|wanted| wanted.only_started.contains(&earlier.name))
        && tasks()
            .any(|task| task.status.state == TaskState::Starting && task.status.error.is_some())
        && tasks().all(|task| task.template_version == service.template_version)
}

/// Returns the first step whose failure is one of the deployment.
fn failed_step(stack: &Stack) -> Option<&DeploymentStep> {
    stack.deployment.steps.iter().find(|step| {
        step.state.failure().is_some()
            && step.action.stage() < DeploymentStage::PruneRest
            && !(stack.is_rolling_back() && step.action == StepAction::AwaitService)
    })
}

/// Returns the command that finishes the deployment, if it is due. A deployment stops at its first failure, once
/// its jobs have exited. A rollback restores as much as it can, but removes nothing after a failure.
fn finish(
    state: &State,
    down: &Down,
    stack: &Stack,
    ids: &mut dyn IdSource,
) -> Option<StackCommand> {
    let failed = failed_step(stack);
    let is_rollback = stack.is_rolling_back();
    let is_awaited = |step: &DeploymentStep| match failed {
        None => true,
        Some(failed) if is_rollback => {
            failed.action != StepAction::VacateService
                && step.action.stage() < DeploymentStage::PruneServices
        }
        Some(_) => matches!(step.state, StepState::Running { service, .. }
            if state.service(service).is_some_and(|service| service.run.is_some())),
    };
    let mut steps = stack.deployment.steps.iter();
    if steps.any(|step| !step.state.is_finished() && is_awaited(step)) {
        return None;
    }
    let failure = failed.and_then(|step| step.state.failure());
    Some(conclude(state, down, stack, failure, ids))
}

fn conclude(
    state: &State,
    down: &Down,
    stack: &Stack,
    failure: Option<&StepFailure>,
    ids: &mut dyn IdSource,
) -> StackCommand {
    let stops = failure.filter(|_| !stack.is_rolling_back());
    StackCommand::Finish {
        stack: stack.name.clone(),
        deployment: stack.deployment.id,
        failure: failure.cloned().map(Box::new),
        rollback: stops.and_then(|failure| rollback(state, down, stack, failure, ids)),
    }
}

/// Returns the steps back to the stack before the deployment. There are none if the stack or the failed
/// service opts out, or if no revision has ever worked: the failed tasks then stay for inspection.
fn rollback(
    state: &State,
    down: &Down,
    stack: &Stack,
    failure: &StepFailure,
    ids: &mut dyn IdSource,
) -> Option<Schedule> {
    let release = &stack.latest()?.release;
    // A service that has rolled itself back has its former settings again.
    let spec = (release
        .services
        .get(&failure.name)
        .map(|service| &service.spec))
    .or_else(|| Some(&state.service_named(&failure.name)?.spec))
    .filter(|spec| !spec.mode.is_job());
    // A user who removes a service, or the stack, does not want it back.
    let opts_out = release.on_failure != OnFailure::Rollback
        || matches!(
            failure.reason,
            FailureReason::RolloutPaused | FailureReason::Removed
        )
        || spec.is_some_and(|spec| spec.update.failure_action != FailureAction::Rollback);
    if opts_out || stack.last_deployed().is_none() {
        return None;
    }
    let comparison = Comparison {
        state,
        down,
        stack: &stack.name,
        current: &release::current(state, &stack.name),
        target: &release::undoing(state, stack)?,
        leftovers: BTreeSet::new(),
        is_rollback: true,
    };
    let planned = comparison
        .difference(ids)
        .map(|difference| difference.schedule);
    // A rollback that conflicts with a change by somebody else fails at its only step.
    Some(planned.unwrap_or_else(|conflicts| {
        let conflict = conflicts
            .first()
            .map(ToString::to_string)
            .unwrap_or_default();
        let failure = StepFailure::new(
            &format!("stack {}", stack.name),
            FailureReason::Rejected,
            conflict,
        );
        let step = DeploymentStep {
            name: failure.name.clone(),
            action: StepAction::PutService,
            after: Vec::new(),
            state: StepState::Failed(Box::new(failure)),
        };
        Schedule {
            steps: vec![step],
            ..Schedule::default()
        }
    }))
}
