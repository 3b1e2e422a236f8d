//! Converts the plans, revisions and steps of stacks to the messages that clients receive.
//!
//! The conversions only read the state. They add details that a plan or a revision does not store, such as the time at
//! which an image was pushed.

use muster_core::{
    admission::change::{ObjectKind, Operation, PlannedChange},
    images,
    services::{progress, progress::Down, runs},
    stacks::{StackPlan, time_for_peers},
    state::State,
    volumes::operations::stack_moves,
};
use muster_proto::v1::{
    self, stack_change,
    stack_failure::Reason,
    stack_revision::{Cause, Status},
    stack_step,
};
use muster_types::{
    file::FileKind,
    pin,
    rollout::{PauseReason, Rollout},
    runs::HookState,
    service::ServiceSpec,
    stack::{
        DeploymentStep, FailureReason, RevisionCause, RevisionStatus, Stack, StackRevision,
        StepAction, StepFailure, StepState,
    },
    task::Task,
};

use crate::api::handling::changes::data_warnings;

pub(super) fn plan(state: &State, plan: &StackPlan, warnings: Vec<String>) -> v1::StackPlan {
    let objects = plan.change.objects.iter();
    v1::StackPlan {
        changes: objects.map(|object| change(state, plan, object)).collect(),
        tasks: Some((&plan.tasks).into()),
        notes: plan.notes.iter().map(ToString::to_string).collect(),
        warnings: data_warnings(state, &plan.data_effects)
            .chain(warnings)
            .collect(),
        skipped_jobs: plan.skipped_jobs.clone(),
        returns_to: plan.returns_to,
        knows_builds: true,
    }
}

fn kind(kind: ObjectKind) -> i32 {
    match kind {
        ObjectKind::Service => stack_change::Kind::Service,
        ObjectKind::Network => stack_change::Kind::Network,
        ObjectKind::File(FileKind::Secret) => stack_change::Kind::Secret,
        ObjectKind::File(FileKind::Config) => stack_change::Kind::Config,
    }
    .into()
}

fn change(state: &State, plan: &StackPlan, change: &PlannedChange) -> v1::StackChange {
    let operation = match change.operation {
        Operation::Create => stack_change::Operation::Create,
        Operation::Update => stack_change::Operation::Update,
        Operation::NewContent => stack_change::Operation::NewContent,
        Operation::Restart => stack_change::Operation::Restart,
        Operation::Restore => stack_change::Operation::Restore,
        Operation::Keep => stack_change::Operation::Keep,
        Operation::KeepUnsettled => stack_change::Operation::KeepUnsettled,
        Operation::Vacate => stack_change::Operation::Vacate,
        Operation::Remove => stack_change::Operation::Remove,
    };
    let has_other_image = |after: &&ServiceSpec| {
        let before = change.before.as_deref();
        before.is_none_or(|before| before.task.container.pin != after.task.container.pin)
    };
    let after = change.after.as_deref().filter(has_other_image);
    v1::StackChange {
        image_pushed_at: after.and_then(|after| pushed_at(state, after)),
        stops_first: change.kind == ObjectKind::Service
            && plan.stopped_first.contains(&change.name),
        kind: kind(change.kind),
        name: change.name.clone(),
        operation: operation.into(),
        before: change.before.as_deref().map(Into::into),
        after: change.after.as_deref().map(Into::into),
    }
}

fn pushed_at(state: &State, spec: &ServiceSpec) -> Option<u64> {
    images::pushed_at(state, &spec.task).map(|time| time.millis())
}

/// Returns the stack with at most this many of its newest revisions.
pub(super) fn stack(state: &State, stack: &Stack, revisions: usize) -> v1::Stack {
    let shown = stack
        .revisions
        .iter()
        .skip(stack.revisions.len().saturating_sub(revisions));
    v1::Stack {
        home: None,
        name: stack.name.clone(),
        revisions: shown
            .map(|stored| revision_with_images(state, stored))
            .collect(),
    }
}

/// Converts a revision, and adds the image and the digest of each of its services.
fn revision_with_images(state: &State, stored: &StackRevision) -> v1::StackRevision {
    let services = stored.release.services.iter();
    let images =
        services.map(|(name, service)| (name.clone(), service.spec.task.container.image.clone()));
    let digests = stored
        .release
        .services
        .iter()
        .filter_map(|(name, service)| {
            let digest = v1::ImageDigest {
                digest: pin::digest_of(&service.spec.task.container)?,
                pushed_at: pushed_at(state, &service.spec),
            };
            Some((name.clone(), digest))
        });
    v1::StackRevision {
        digests: digests.collect(),
        images: images.collect(),
        ..revision(stored)
    }
}

pub(crate) fn revision(revision: &StackRevision) -> v1::StackRevision {
    let (cause, rollback_to) = match revision.cause {
        RevisionCause::Deploy => (Cause::Deploy, 0),
        RevisionCause::Rollback { to } => (Cause::Rollback, to),
        RevisionCause::Takeover => (Cause::Takeover, 0),
    };
    let status = match revision.status {
        RevisionStatus::Deploying => Status::Deploying,
        RevisionStatus::Deployed => Status::Deployed,
        RevisionStatus::Failed => Status::Failed,
        RevisionStatus::RollingBack => Status::RollingBack,
        RevisionStatus::RolledBack => Status::RolledBack,
        RevisionStatus::RollbackFailed => Status::RollbackFailed,
        RevisionStatus::Cancelled => Status::Cancelled,
    };
    v1::StackRevision {
        number: revision.number,
        created_at: revision.created_at.millis(),
        cause: cause.into(),
        rollback_to,
        status: status.into(),
        failure: revision.failure.as_deref().map(failure),
        changed: revision.changed.clone(),
        author: revision.author.clone(),
        images: [].into(),
        digests: [].into(),
    }
}

fn failure(failure: &StepFailure) -> v1::StackFailure {
    let reason = match failure.reason {
        FailureReason::Rejected => Reason::Rejected,
        FailureReason::Removed => Reason::Removed,
        FailureReason::RolloutFailed => Reason::RolloutFailed,
        FailureReason::RolloutPaused => Reason::RolloutPaused,
        FailureReason::TasksFail => Reason::TasksFail,
        FailureReason::JobFailed => Reason::JobFailed,
        FailureReason::Interrupted => Reason::Interrupted,
        FailureReason::RouteRefused => Reason::RouteRefused,
        FailureReason::NoNode => Reason::NoNode,
        FailureReason::DeadlineExceeded => Reason::DeadlineExceeded,
    };
    v1::StackFailure {
        name: failure.name.clone(),
        reason: reason.into(),
        summary: failure.summary(),
        task: failure.task.as_ref().map(Into::into),
    }
}

/// Returns the progress of one revision. Only the latest revision of a stack has steps.
pub(super) fn progress(
    state: &State,
    down: &Down,
    stack: &str,
    number: u64,
) -> v1::WatchStackResponse {
    let stack = state.stack(stack);
    let latest = stack.filter(|stack| stack.latest().is_some_and(|latest| latest.number == number));
    let deployment = latest.map(|stack| &stack.deployment);
    v1::WatchStackResponse {
        revision: stack.and_then(|stack| stack.revision(number)).map(revision),
        steps: latest
            .map(|stack| steps(state, down, stack))
            .unwrap_or_default(),
        rejoin_failure: latest
            .and_then(|stack| stack_moves::rejoin_failure(state, stack))
            .unwrap_or_default()
            .to_owned(),
        skipped_jobs: deployment
            .map(|deployment| deployment.skipped_jobs.clone())
            .unwrap_or_default(),
    }
}

pub(super) fn is_finished(response: &v1::WatchStackResponse) -> bool {
    let status = response.revision.as_ref().map(v1::StackRevision::status);
    !matches!(status, Some(Status::Deploying | Status::RollingBack))
}

fn steps(state: &State, down: &Down, stack: &Stack) -> Vec<v1::StackStep> {
    let steps = stack.deployment.steps.iter();
    steps
        .map(|stored| step(state, down, stack, stored))
        .collect()
}

fn step(state: &State, down: &Down, stack: &Stack, step: &DeploymentStep) -> v1::StackStep {
    use stack_step::{Action, State as WireState};
    let (object, action) = match step.action {
        StepAction::PutService | StepAction::RestartService | StepAction::RepinService => {
            (ObjectKind::Service, Action::Change)
        }
        StepAction::AwaitService => (ObjectKind::Service, Action::Wait),
        StepAction::RestoreJob => (ObjectKind::Service, Action::Restore),
        StepAction::VacateService | StepAction::RemoveService => {
            (ObjectKind::Service, Action::Remove)
        }
        StepAction::RemoveFile(kind) => (ObjectKind::File(kind), Action::Remove),
        StepAction::RemoveNetwork => (ObjectKind::Network, Action::Remove),
    };
    let step_state = match step.state {
        StepState::Pending => WireState::Pending,
        StepState::Running { .. } => WireState::Running,
        StepState::Done => WireState::Done,
        StepState::Failed(_) => WireState::Failed,
    };
    let mut shown = v1::StackStep {
        kind: kind(object),
        name: step.name.clone(),
        action: action.into(),
        state: step_state.into(),
        failure: step.state.failure().map(failure),
        ..v1::StackStep::default()
    };
    let has_begun = action != Action::Remove && step_state != WireState::Pending;
    if has_begun && let Some(service) = state.service_named(&step.name) {
        let summary = progress::summary(state, service, down);
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let is_running = step_state == WireState::Running;
        shown.slots = count(summary.slots);
        shown.ready = count(summary.ready);
        shown.is_job = service.run.is_some();
        shown.complete = count(summary.complete);
        shown.is_scheduled = service.schedule().is_some();
        shown.is_stopped = service.spec.is_stopped();
        shown.before_update_id = runs::present_hook(state, service)
            .filter(|_| action == Action::Change && is_running)
            .map(|id| id.to_string())
            .unwrap_or_default();
        shown.awaits_before_update =
            is_running && matches!(service.hook(), Some(HookState::Pending));
        shown.obstacle = summary.obstacle.map(obstacle).unwrap_or_default();
        if is_running
            && summary.obstacle.is_some()
            && let Some(time) = time_for_peers(state, stack, service)
        {
            shown.obstacle = format!(
                "{}; it keeps trying until {} seconds after the other services have started",
                shown.obstacle,
                time.as_secs()
            );
        }
        shown.rollout = service
            .rollout
            .as_deref()
            .filter(|rollout| is_notable(rollout, is_running))
            .map(|rollout| rollout.message.clone())
            .unwrap_or_default();
    }
    shown
}

/// Returns whether a step shows the message of its service's rollout.
fn is_notable(rollout: &Rollout, is_step_running: bool) -> bool {
    if rollout.hold == Some(PauseReason::Canary) {
        return true;
    }
    let rolls_back_after_failure = rollout.state.is_rollback() && !rollout.failures.is_empty();
    is_step_running
        && (rollout.hook.is_some() || rollout.analysis.is_some() || rolls_back_after_failure)
}

fn obstacle(task: &Task) -> String {
    let reason = match &task.waiting {
        Some(waiting) if task.is_active() => waiting.to_string(),
        Some(_) | None => task
            .status
            .error
            .clone()
            .unwrap_or_else(|| task.status.message.clone()),
    };
    format!("{}: {reason}", task.name())
}
