//! Decides which pending steps of a deployment still wait for earlier ones.
//!
//! A step may start while a dependency is ready but still in its monitor window, so the windows overlap. The step of
//! the dependency goes on. If it fails, the rollback of the stack undoes both. Work that no rollback undoes, such as a
//! job, waits until the steps of all its direct and indirect dependencies have finished.

use std::collections::BTreeSet;

use muster_types::{
    health::HealthPolicy,
    progress::SlotPhase,
    rollout::{FailureAction, RolloutState},
    service::Service,
    stack::{DeploymentStep, OnFailure, ReleaseService, Stack, StepState},
    task::Task,
    task_state::TaskState,
};

use super::{order, peers, verdict::StepView};
use crate::{
    services::progress::slots::{self, VersionFilter},
    state::State,
};

/// How far an earlier step has come, as a later step sees it. The least value among its earlier steps counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Clearance {
    /// The later step has to wait.
    Withheld,
    /// The service is ready, but its step may still fail.
    Provisional,
    /// The later step has nothing to wait for.
    Full,
}

/// Returns the positions of the pending steps that have to wait for an earlier step.
pub(super) fn waiting_steps(view: &StepView<'_>) -> BTreeSet<u32> {
    let steps = &view.stack.deployment.steps;
    let mut waiting = BTreeSet::new();
    // Each step is listed after those that it follows, so one pass also covers indirect dependencies.
    let mut clearances: Vec<Clearance> = Vec::with_capacity(steps.len());
    for (position, step) in (0..).zip(steps) {
        let mut least = Clearance::Full;
        for index in step.after.iter().filter_map(|at| usize::try_from(*at).ok()) {
            if let Some(earlier) = steps.get(index) {
                least = least.min(clearance(view, step, earlier));
            }
            if let Some(inherited) = clearances.get(index) {
                least = least.min(*inherited);
            }
        }
        clearances.push(least);
        if step.state == StepState::Pending && least < required_clearance(view.stack, step) {
            waiting.insert(position);
        }
    }
    waiting
}

fn wanted_service<'a>(stack: &'a Stack, step: &DeploymentStep) -> Option<&'a ReleaseService> {
    let service = stack.target()?.services.get(&step.name)?;
    Some(service.as_ref())
}

/// A job or a `before_update` may migrate data. A sidecar would be interrupted again by its owner's rollback.
fn required_clearance(stack: &Stack, step: &DeploymentStep) -> Clearance {
    let may_start_early = wanted_service(stack, step).is_some_and(|wanted| {
        !wanted.spec.mode.is_job()
            && wanted.spec.runs.before_update().is_none()
            && wanted.spec.task.network_owner().is_none()
    });
    if may_start_early {
        Clearance::Provisional
    } else {
        Clearance::Full
    }
}

fn clearance(view: &StepView<'_>, next: &DeploymentStep, earlier: &DeploymentStep) -> Clearance {
    if earlier.state.is_finished() || may_overtake(view.state, view.stack, next, earlier) {
        return Clearance::Full;
    }
    let StepState::Running { service, .. } = earlier.state else {
        return Clearance::Withheld;
    };
    let Some(service) = view.state.service(service) else {
        return Clearance::Withheld;
    };
    let Some(dependant) = wanted_service(view.stack, next) else {
        return Clearance::Withheld;
    };
    if dependant.depends_on.contains(&earlier.name)
        && (has_check(service, dependant) || hands_over_at_start(view.stack, service, dependant))
        && is_undone_after_failure(view, service)
        && is_ready(view, service)
    {
        Clearance::Provisional
    } else {
        Clearance::Withheld
    }
}

/// Returns whether a check decides when the service's tasks are ready.
///
/// Managers do not know the check of an image. But a project can wait for `service_healthy` only if there is a check.
fn has_check(service: &Service, dependant: &ReleaseService) -> bool {
    let container = &service.spec.task.container;
    let awaits_health =
        dependant.spec.is_of_project() && !dependant.only_started.contains(&service.spec.name);
    matches!(container.health, HealthPolicy::Check(_))
        || container.checks.ready.is_some()
        || awaits_health
}

/// Returns whether an update gives the service's clients to each new task as soon as it runs, and the dependant
/// declares that it needs no more than that.
///
/// For a service that is new or has data to open, the monitor window is its only time to start before its dependants.
fn hands_over_at_start(stack: &Stack, service: &Service, dependant: &ReleaseService) -> bool {
    let rollout = service.rollout.as_deref();
    rollout.is_some_and(|rollout| rollout.state == RolloutState::Updating)
        && service.template.stop_first_cause().is_none()
        && dependant.only_started.contains(&service.spec.name)
        && !peers::is_first_start(stack)
}

/// Returns whether a late failure of the service would roll its dependants back too. The service returns to its
/// previous spec before they do, so they must not have taken over anything that this spec needs.
fn is_undone_after_failure(view: &StepView<'_>, service: &Service) -> bool {
    let release = view.stack.target();
    release.is_some_and(|release| release.on_failure == OnFailure::Rollback)
        && service.spec.update.failure_action == FailureAction::Rollback
        && !order::gives_up_claims(view.state, service)
}

/// Returns whether only tasks of the present version get traffic, each slot has one, and none has failed.
///
/// More than readiness decides the step of a service with canaries, with a primary, or in another service's network.
fn is_ready(view: &StepView<'_>, service: &Service) -> bool {
    let spec = &service.spec;
    let is_on_course = service.rollout.as_deref().is_none_or(|rollout| {
        [RolloutState::Updating, RolloutState::Completed].contains(&rollout.state)
            && rollout.failed.is_empty()
    });
    if !is_on_course
        || spec.update.canary > 0
        || spec.task.container.checks.primary.is_some()
        || spec.task.network_owner().is_some()
    {
        return false;
    }
    let tasks: Vec<&Task> = view.state.tasks_of_service(service.id).collect();
    let mut active = tasks.iter().filter(|task| task.is_active());
    let are_first_attempts = active.all(|task| {
        task.template_version == service.template_version && task.restarts.failures == 0
    });
    if !are_first_attempts {
        return false;
    }
    let slots = slots::of(service, &tasks, view.down, VersionFilter::Present);
    !slots.is_empty() && slots.iter().all(|slot| slot.phase == SlotPhase::Running)
}

/// Returns whether `next` may start although the step `earlier` has not finished.
///
/// It may if it only needs the earlier service to be started, and that service runs without being ready. The service
/// may need `next` to become ready. A new service of a project that restarts counts as started for other new services.
/// No task of an older version may remain, because it may still have something that `next` takes over.
fn may_overtake(
    state: &State,
    stack: &Stack,
    next: &DeploymentStep,
    earlier: &DeploymentStep,
) -> bool {
    let Some(release) = stack.target() else {
        return false;
    };
    let wanted = release.services.get(&next.name);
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
    let is_unready = || {
        tasks().any(|task| task.status.state == TaskState::Starting && task.status.error.is_some())
    };
    let is_restarting = || {
        peers::is_new(stack, &next.name)
            && tasks().any(|task| task.restarts.failures > 0)
            && peers::may_wait_for_peers(state, stack, release, service)
    };
    wanted.is_some_and(|wanted| wanted.only_started.contains(&earlier.name))
        && (is_unready() || is_restarting())
        && tasks().all(|task| task.template_version == service.template_version)
}
