//! Chooses between a task whose node was down and its successor. See ADR 40.
//!
//! The successor starts when the lease expires. The original task is not marked for shutdown during `keep_for`, so it
//! is its slot's oldest running task, and thus the keeper, if the node returns. `slot` calls this module.

use muster_types::{
    isolation::OnIsolation,
    node::{Availability, EngineHealth, NodeState},
    service::Service,
    task::Task,
    time::Timestamp,
};

use super::{
    pass::PlanPass,
    view::{ClassifiedTask, SlotView},
};
use crate::{
    cluster::{lease_timing::keep_for, liveness::REPORT_TIME},
    services::members,
};

/// Returns whether `other` stays beside the slot's running keeper for now.
pub(super) fn is_spared(
    pass: &mut PlanPass<'_, '_>,
    service: &Service,
    keeper: &Task,
    other: &ClassifiedTask<'_>,
) -> bool {
    let keep_for = keep_for(pass.draft.state());
    let is_equal = other.status.is_ready() && other.template_version == keeper.template_version;
    let Some((own, node)) = keeper.node_id.zip(other.node_id) else {
        return false;
    };
    if keep_for.is_zero() || !is_equal || !can_return(pass, service, other) {
        return false;
    }
    let until = if is_older(keeper, other) {
        let returned = pass
            .liveness
            .ready_since(own)
            .filter(|_| other.disruption.is_none());
        returned.map(|since| since + REPORT_TIME)
    } else if pass.liveness.of(node) == NodeState::Unknown {
        return other.disruption.is_none();
    } else {
        let left = keep_for.saturating_sub(pass.liveness.downtime(node));
        pass.liveness.down_since(node).map(|since| since + left)
    };
    lasts_until(pass, service, until)
}

/// Returns whether a task that could stay leaves its slot to a successor.
pub(super) fn yields(
    pass: &mut PlanPass<'_, '_>,
    service: &Service,
    view: &SlotView<'_>,
    task: &Task,
) -> bool {
    let successor = view.current().find(|next| {
        is_older(task, next)
            && next.disruption.is_none()
            && next.template_version == task.template_version
            && next.node_id.is_some_and(|node| {
                Some(node) != task.node_id && pass.liveness.of(node) == NodeState::Ready
            })
    });
    let Some((successor, node)) = successor.zip(task.node_id) else {
        return false;
    };
    if !can_return(pass, service, task) {
        return false;
    }
    if successor.status.is_ready() && is_doubtful(pass, task) {
        return true;
    }
    // A node that always returns before the successor runs would keep its tasks for ever.
    let is_used_up = pass.liveness.downtime(node) >= keep_for(pass.draft.state());
    let until = pass.liveness.flaps_until(node, pass.now);
    is_used_up && lasts_until(pass, service, until)
}

/// Returns whether the task can go on after another one has run in its place. It cannot if that one may have changed
/// its data, or taken its role.
fn can_return(pass: &PlanPass<'_, '_>, service: &Service, task: &Task) -> bool {
    let spec = &task.template.spec;
    let node = task.node_id.and_then(|node| pass.draft.node(node));
    service.run.is_none()
        && spec.on_isolation != OnIsolation::Stop
        && !spec
            .container
            .mounts
            .iter()
            .any(|mount| mount.is_exclusive())
        && !members::has_primary_check(task)
        && node.is_some_and(|node| node.spec.availability != Availability::Drain)
}

/// Returns whether the task's node cannot know that it runs, or it is a sidecar whose owner has left.
fn is_doubtful(pass: &PlanPass<'_, '_>, task: &Task) -> bool {
    let state = pass.draft.state();
    let description = task
        .node_id
        .and_then(|node| state.node(node)?.description.as_ref());
    let owner = task
        .template
        .spec
        .network_owner()
        .and_then(|name| state.service_named(name));
    let is_beside = |other: &Task| other.is_active() && other.node_id == task.node_id;
    description.is_some_and(|node| node.engine_health != EngineHealth::Ok)
        || owner.is_some_and(|owner| !state.tasks_of_service(owner.id).any(is_beside))
}

fn is_older(one: &Task, other: &Task) -> bool {
    (one.created_at, one.id) < (other.created_at, other.id)
}

/// Returns whether the time is still to come. The service is then planned again at that time.
fn lasts_until(pass: &mut PlanPass<'_, '_>, service: &Service, until: Option<Timestamp>) -> bool {
    until.is_some_and(|until| {
        pass.wake_at(service.id, until);
        until > pass.now
    })
}
