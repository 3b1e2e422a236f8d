//! Chooses the template version for a slot. Partial rollouts, pauses and lost tasks meet here.

use muster_types::{
    rollout::RolloutState, service::Service, task::Task, task_state::TaskState,
    version::TemplateVersion,
};

use super::{
    pass::PlanPass, rollout, slot_state::has_run_to_completion, unplaceable, view::SlotView,
};
use crate::services::task_steps;

/// Returns the template version that the slot should have.
/// - A slot that the rollout has not reached keeps the version that serves there. So does a slot in
///   which the old task still serves when the rollout is paused. If the new version has failed there, that
///   also holds for an old task that is lost or has to leave its node.
/// - An empty slot gets the new version. While an update is paused or its canaries are watched, it
///   gets the previous one, which is known to work.
/// - After the rollout, every new task gets the new version.
pub(super) fn goal(
    pass: &PlanPass<'_, '_>,
    service: &Service,
    view: &SlotView<'_>,
) -> TemplateVersion {
    let target = service.template_version;
    let rollout = service.rollout.as_deref();
    if view.has(target) && !rollout.is_some_and(rollout::is_paused) {
        return target;
    }
    if let Some(version) = served_by_another(service, view) {
        return version;
    }
    if view.has(target) {
        return disrupted_predecessor(service, view).unwrap_or(target);
    }
    let stays = view.current().map(|task| task.template_version).last();
    let known = stays.filter(|version| task_steps::template_of(service, *version).is_some());
    let before = service
        .previous
        .as_ref()
        .map(|previous| previous.template_version);
    if let Some(version) = known {
        let is_over = rollout.is_none_or(crate::services::predicates::is_over);
        let may_change = is_over && !unplaceable::has_place(pass, service, view);
        return if may_change { target } else { version };
    }
    let is_paused = rollout.is_some_and(|rollout| rollout.state == RolloutState::Paused);
    let waits_for_canaries =
        !view.exists() && crate::services::predicates::waits_for_canaries(service);
    if is_paused || waits_for_canaries || service.hook().is_some() {
        before.unwrap_or(target)
    } else {
        target
    }
}

/// Returns the version that serves in the slot if the target neither runs there nor has run to completion.
fn served_by_another(service: &Service, view: &SlotView<'_>) -> Option<TemplateVersion> {
    let serving = || {
        view.current()
            .filter(|task| task.status.state == TaskState::Running && task.disruption.is_none())
    };
    let finished = view.current().filter(|task| has_run_to_completion(task));
    let of_target = serving()
        .chain(finished)
        .any(|task| task.template_version == service.template_version);
    serving()
        .map(|task| task.template_version)
        .last()
        .filter(|_| !of_target)
}

/// Returns the version of an old task that needs a successor, in a slot where the target has failed and does not serve.
fn disrupted_predecessor(service: &Service, view: &SlotView<'_>) -> Option<TemplateVersion> {
    let rollout = service.rollout.as_deref()?;
    let is_of_target = |task: &Task| task.template_version == service.template_version;
    let is_running = |task: &Task| task.status.state == TaskState::Running;
    let has_replaced = view
        .current()
        .any(|task| is_of_target(&task) && (is_running(&task) || has_run_to_completion(&task)));
    if has_replaced || !rollout.failed.contains(&view.slot) {
        return None;
    }
    let version = view
        .current()
        .filter(|task| is_running(task))
        .last()?
        .template_version;
    task_steps::template_of(service, version).map(|_| version)
}
