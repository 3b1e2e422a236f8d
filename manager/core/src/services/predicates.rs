//! What the rows of tasks and services say, for the modules that must agree on it.

use std::{collections::BTreeSet, net::IpAddr, time::Duration};

use muster_types::{
    id::NodeId,
    node::{Availability, Node, NodeDescription},
    placeholder::PlaceholderValues,
    rollout::{Rollout, RolloutConfidence},
    service::Service,
    task::Task,
    task_state::{DesiredState, TaskState},
    time::Timestamp,
};

use crate::state::State;

/// Returns whether the task exited with code 0 before it was ready, in place of a ready task of another version. That
/// is a failure under every restart condition, or a server that exits at its start would replace every replica.
pub(crate) fn exited_unready<'a, I>(task: &Task, of_slot: impl FnOnce() -> I) -> bool
where
    I: Iterator<Item = &'a Task>,
{
    if task.status.state != TaskState::Complete || task.status.running_at.is_some() {
        return false;
    }
    let were_ready = of_slot().filter(|row| row.status.running_at.is_some());
    let predecessor = were_ready.max_by_key(|row| (row.is_active(), row.created_at, row.id));
    predecessor.is_some_and(|row| {
        let has_failed_since =
            row.status.state == TaskState::Failed && row.status.at >= task.created_at;
        let has_not_exited = matches!(
            row.status.state,
            TaskState::Running | TaskState::Shutdown | TaskState::Orphaned
        );
        row.template_version != task.template_version
            && row.desired != DesiredState::Remove
            && (has_not_exited || has_failed_since)
    })
}

/// Returns whether the task's process may have run.
pub(crate) fn has_started(task: &Task) -> bool {
    task.status.running_at.is_some()
        || task.status.exit_code.is_some()
        || task.status.state == TaskState::Starting
}

/// Returns where a task takes traffic if it is ready. A task leaves the rotation as soon as it is
/// marked for shutdown.
pub(crate) fn serving(task: &Task) -> Option<(NodeId, IpAddr)> {
    let serves = task.status.is_ready() && task.desired == DesiredState::Running;
    task.node_id.zip(task.status.address).filter(|_| serves)
}

/// Returns whether the task's node is down and a successor serves. Listings show such a task as marked for shutdown,
/// although it may return: clients count the others as replicas, and proxies send requests to them.
#[must_use]
pub fn is_replaced(state: &State, task: &Task, down: &BTreeSet<NodeId>) -> bool {
    let is_down =
        |node| down.contains(&node) || state.node(node).is_some_and(|row| row.last_seen.is_some());
    task.is_active()
        && task.node_id.is_some_and(is_down)
        && has_serving_successor(state, task, down)
}

/// Returns whether the slot's traffic goes to a newer task of the same version. After an outage it does so until the
/// planner has chosen between the two, because the older one may be gone.
pub(crate) fn has_serving_successor(state: &State, task: &Task, down: &BTreeSet<NodeId>) -> bool {
    task.template.spec.container.checks.primary.is_none()
        && state
            .tasks_of_slot(task.service_id, task.slot)
            .any(|other| {
                (other.created_at, other.id) > (task.created_at, task.id)
                    && other.template_version == task.template_version
                    && other.is_active()
                    && other.status.is_ready()
                    && other.node_id.is_some_and(|node| !down.contains(&node))
            })
}

/// Calls `fill` with the present values of the task's placeholders.
pub fn with_values<T>(
    state: &State,
    task: &Task,
    fill: impl FnOnce(PlaceholderValues<'_>) -> T,
) -> T {
    let node = task.node_id.and_then(|node| state.node(node));
    let description = node.and_then(|node| node.description.as_ref());
    let described = |field: fn(&NodeDescription) -> &String| description.map_or("", |it| field(it));
    let service = state.service(task.service_id);
    let labels = service.map(|service| service.spec.all_labels());
    fill(PlaceholderValues {
        service_id: task.service_id,
        service_name: &task.service_name,
        service_labels: &labels.unwrap_or_default(),
        node_id: task.node_id.unwrap_or(NodeId::from_bits(0)),
        node_hostname: described(|description| &description.hostname),
        node_os: described(|description| &description.os),
        node_architecture: described(|description| &description.arch),
        task_id: task.id,
        slot: task.slot,
    })
}

/// Returns whether the tasks are those of a schedule, of a single command or of `before_update`.
pub(crate) fn is_run(service: &Service) -> bool {
    service.schedule().is_some() || service.spec.role.run_kind().is_some()
}

/// Time for which a drain waits for a run, from the last change of the node.
const DRAIN_WAIT: Duration = Duration::from_hours(1);

/// Returns until when the drain of its node waits for a task, if it is a run that has started. Another task would begin
/// its work again.
pub(crate) fn awaited_until(service: &Service, task: &Task, node: &Node) -> Option<Timestamp> {
    let is_awaited = is_run(service)
        && task.is_active()
        && (TaskState::Starting..=TaskState::Running).contains(&task.status.state)
        && node.spec.availability == Availability::Drain;
    is_awaited.then(|| node.updated_at + DRAIN_WAIT)
}

pub(crate) fn is_over(rollout: &Rollout) -> bool {
    rollout.state.is_over()
}

/// Returns whether an update waits for the promotion of its canaries. Until then, new slots get the
/// previous version.
pub(crate) fn waits_for_canaries(service: &Service) -> bool {
    service.rollout.as_deref().is_some_and(|rollout| {
        service.spec.update.canary > 0
            && !rollout.state.is_rollback()
            && rollout.trust < RolloutConfidence::Promoted
            && !is_over(rollout)
    })
}
