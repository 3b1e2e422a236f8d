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
    version::Version,
};

use super::{
    peers, plan, precedence,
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
    volumes::operations::stack_moves::{self, DeploymentHold},
};

/// Time after which an upload without a deployment is dropped. Its parts follow each other within seconds.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum wait for tasks that still hold a secret, config or network to be removed. The object stays
/// after it.
const PRUNE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub struct DeploymentDriver {
    /// The timers of each step, by the id of its deployment and its position.
    monitors: BTreeMap<(Version, u32), StepMonitor>,
}

impl DeploymentDriver {
    /// Returns whether [`DeploymentDriver::advance`] may have anything to do.
    #[must_use]
    pub fn has_work(state: &State) -> bool {
        !state.stacks.uploads.is_empty()
            || state.stacks().any(Stack::is_active)
            || stack_moves::is_any_active(state)
    }

    /// Returns commands that are independent of each other. `elapsed` is the age of the driver, on a clock that
    /// never jumps.
    pub fn advance(
        &mut self,
        cluster: ClusterView<'_>,
        elapsed: Duration,
        ids: &mut dyn IdSource,
    ) -> Vec<StackCommand> {
        let state = cluster.state;
        let uploads = state.stacks.uploads.iter();
        let mut commands: Vec<StackCommand> = uploads
            .filter(|(_, upload)| upload.updated_at + UPLOAD_TIMEOUT <= cluster.now)
            .map(|(upload, _)| StackCommand::Discard { upload: *upload })
            .collect();
        let holds = stack_moves::advance(cluster, ids, &mut commands);
        let down = plan::down(cluster.liveness);
        let mut active = BTreeSet::new();
        for stack in state.stacks().filter(|stack| stack.is_active()) {
            active.insert(stack.deployment.id);
            let view = StepView {
                state,
                stack,
                liveness: cluster.liveness,
                down: &down,
                elapsed,
            };
            let finished = match self.confirm(&view, stack) {
                None => continue,
                Some(Ok(())) => finish_if_due(state, &down, stack, ids),
                Some(Err(failure)) => {
                    Some(finish_command(state, &down, stack, Some(&failure), ids))
                }
            };
            let hold = holds.get(stack.name.as_str()).copied();
            match finished {
                Some(StackCommand::Finish { failure: None, .. }) if hold.is_some() => {}
                Some(finish) => commands.push(finish),
                None if hold == Some(DeploymentHold::Steps) => {}
                None => self.advance_steps(&view, stack, ids, &mut commands),
            }
        }
        self.monitors
            .retain(|(deployment, _), _| active.contains(deployment));
        commands
    }

    /// Checks that the changed services are still up. The check is due after all steps that change services are done,
    /// and before anything is pruned.
    ///
    /// Returns `None` while the outcome is undecided, and success if the check is not due.
    fn confirm(&mut self, view: &StepView<'_>, stack: &Stack) -> Option<Result<(), StepFailure>> {
        let steps = &stack.deployment.steps;
        let is_due = steps.iter().all(|step| {
            if step.action.stage() >= DeploymentStage::PruneServices {
                step.state == StepState::Pending
            } else {
                step.state == StepState::Done
            }
        });
        if !is_due || stack.is_rolling_back() {
            return Some(Ok(()));
        }
        let Some(revision) = stack.latest() else {
            return Some(Ok(()));
        };
        let mut result = Some(Ok(()));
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

    /// Adds the commands that start or finish the steps of the deployment's earliest unfinished stage.
    fn advance_steps(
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
        let held_back = held_back(stack);
        let waiting = precedence::waiting_steps(view);
        for (position, step) in (0..).zip(steps) {
            if Some(step.action.stage()) != stage {
                continue;
            }
            if waiting.contains(&position) {
                continue;
            }
            let monitor = self.monitors.entry((deployment, position));
            let monitor = monitor.or_insert_with(|| StepMonitor::new(step, view.elapsed));
            let event = match &step.state {
                StepState::Pending if held_back.contains(&position) => None,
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

/// Returns whether the deployment continues after a failure, with the services that do not need the failed one. The
/// first deployment of a project does, as Compose would. It has nothing to return to, and no clients to protect.
fn outlasts_failures(stack: &Stack) -> bool {
    peers::is_first_start(stack)
        && stack.target().is_some_and(|release| {
            release.on_failure == OnFailure::Rollback && peers::is_project(release)
        })
}

/// Returns the positions of the pending steps that a failure keeps from starting.
fn held_back(stack: &Stack) -> BTreeSet<u32> {
    let mut held_back = BTreeSet::new();
    let Some(failed) = failed_step(stack).filter(|_| !stack.is_rolling_back()) else {
        return held_back;
    };
    let holds_all = !outlasts_failures(stack) || failed.action.stage() != DeploymentStage::Services;
    let mut unmet: BTreeSet<u32> = BTreeSet::new();
    for (position, step) in (0..).zip(&stack.deployment.steps) {
        // A step that began before its dependency failed still holds back its own dependants.
        let follows_failure = step.after.iter().any(|earlier| unmet.contains(earlier));
        let is_held = step.state == StepState::Pending
            && (holds_all || step.action.stage() != DeploymentStage::Services || follows_failure);
        if is_held {
            held_back.insert(position);
        }
        if is_held || follows_failure || step.state.failure().is_some() {
            unmet.insert(position);
        }
    }
    held_back
}

/// Returns the first step whose failure fails the deployment. A failure to prune secrets, configs or networks does not.
/// Neither does a rollback's wait for an unchanged service.
fn failed_step(stack: &Stack) -> Option<&DeploymentStep> {
    stack.deployment.steps.iter().find(|step| {
        step.state.failure().is_some()
            && step.action.stage() < DeploymentStage::PruneRest
            && !(stack.is_rolling_back() && step.action == StepAction::AwaitService)
    })
}

/// Returns the command that finishes the deployment, if it is due. A deployment stops at its first failure, once
/// its jobs have exited, unless it [outlasts failures](outlasts_failures). A rollback restores as much as it can, but
/// removes nothing after a failure.
fn finish_if_due(
    state: &State,
    down: &Down,
    stack: &Stack,
    ids: &mut dyn IdSource,
) -> Option<StackCommand> {
    let failed = failed_step(stack);
    let is_rollback = stack.is_rolling_back();
    let goes_on = outlasts_failures(stack);
    let held_back = held_back(stack);
    let is_awaited = |position: u32, step: &DeploymentStep| match failed {
        None => true,
        Some(failed) if is_rollback => {
            failed.action != StepAction::VacateService
                && step.action.stage() < DeploymentStage::PruneServices
        }
        Some(_) if goes_on => !held_back.contains(&position),
        Some(_) => matches!(step.state, StepState::Running { service, .. }
            if state.service(service).is_some_and(|service| service.run.is_some())),
    };
    let mut steps = (0..).zip(&stack.deployment.steps);
    if steps.any(|(position, step)| !step.state.is_finished() && is_awaited(position, step)) {
        return None;
    }
    let failure = failed.and_then(|step| step.state.failure());
    Some(finish_command(state, down, stack, failure, ids))
}

/// Returns the command that finishes the deployment. After a failure it has the steps of a rollback, if one is wanted.
fn finish_command(
    state: &State,
    down: &Down,
    stack: &Stack,
    failure: Option<&StepFailure>,
    ids: &mut dyn IdSource,
) -> StackCommand {
    let failure_to_undo = failure.filter(|_| !stack.is_rolling_back());
    StackCommand::Finish {
        stack: stack.name.clone(),
        deployment: stack.deployment.id,
        failure: failure.cloned().map(Box::new),
        rollback: failure_to_undo
            .and_then(|failure| rollback_schedule(state, down, stack, failure, ids)),
    }
}

/// Returns the steps back to the stack before the deployment. There are none if the stack or the failed
/// service opts out, or if the stack has never been up: the failed tasks then stay for inspection.
fn rollback_schedule(
    state: &State,
    down: &Down,
    stack: &Stack,
    failure: &StepFailure,
    ids: &mut dyn IdSource,
) -> Option<Schedule> {
    let release = &stack.latest()?.release;
    // A service that has rolled itself back has its former settings again.
    let spec = match release.services.get(&failure.name) {
        Some(service) => Some(&service.spec),
        None => state
            .service_named(&failure.name)
            .map(|service| &service.spec),
    };
    let spec = spec.filter(|spec| !spec.mode.is_job());
    // A user who removes a service, or the stack, does not want it back.
    let opts_out = release.on_failure != OnFailure::Rollback
        || matches!(
            failure.reason,
            FailureReason::RolloutPaused | FailureReason::Removed
        )
        || spec.is_some_and(|spec| spec.update.failure_action != FailureAction::Rollback);
    if opts_out || peers::is_first_start(stack) {
        return None;
    }
    let comparison = Comparison {
        state,
        down,
        stack: &stack.name,
        current: &release::current(state, &stack.name),
        target: &release::undoing(state, stack)?,
        leftovers: BTreeSet::new(),
        selection: &release::selection::DeploySelection::default(),
        is_rollback: true,
    };
    match comparison.difference(ids) {
        Ok(difference) => Some(difference.schedule),
        Err(conflicts) => {
            let conflict = conflicts
                .first()
                .map(ToString::to_string)
                .unwrap_or_default();
            Some(rejected_rollback(stack, conflict))
        }
    }
}

/// Returns the schedule of a rollback that conflicts with somebody else's change. Its only step has failed already.
fn rejected_rollback(stack: &Stack, conflict: String) -> Schedule {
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
}
