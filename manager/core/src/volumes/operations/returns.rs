//! Undoes a move whose target rejects the tasks.
//!
//! The volumes return to their source. That loses nothing as long as no task has run on the target, and the source
//! still has its copy unchanged. The leader finds such moves with [`due`], and `apply` checks them again.

use std::time::Duration;

use muster_types::{
    id::OperationId,
    node::NodeState,
    task::Task,
    task_state::{DesiredState, TaskState},
};

use crate::{
    cluster::liveness::ClusterView,
    state::{OperationFailure, OperationKind, OperationStep, State, VolumeOperation},
    volumes,
    volumes::node_name,
};

/// Time after a move in which the rejection of a task undoes it.
const RETURN_WINDOW: Duration = Duration::from_mins(10);

/// Returns the moves to undo.
pub fn due(view: ClusterView<'_>) -> impl Iterator<Item = OperationId> {
    let recent = view.state.operations().finished.iter().rev();
    recent
        .take_while(move |operation| view.now < operation.step_at + RETURN_WINDOW)
        .filter(move |operation| {
            let mut nodes = operation.source.into_iter().chain(operation.spec.target());
            nodes.all(|node| view.liveness.of(node) == NodeState::Ready)
                && failure(view.state, operation).is_some()
        })
        .map(|operation| operation.spec.id)
}

/// Returns the failure to record for a move that has to be undone. That requires that nothing would be lost, and that
/// the target has rejected a task of a service that the move stopped.
pub(crate) fn failure(state: &State, operation: &VolumeOperation) -> Option<OperationFailure> {
    let OperationKind::Move { to, .. } = &operation.spec.kind else {
        return None;
    };
    if operation.step != OperationStep::Done {
        return None;
    }
    let source = operation.source?;
    let (stopped, services) = operation.stopped.as_ref()?;
    let volume_state = state.volumes();
    let operations = state.operations();
    for (name, marker) in operation.spec.volumes.iter().zip(&operation.markers) {
        let volume = volume_state.get(name)?;
        let left_copy = operations
            .left_behind
            .iter()
            .rfind(|copy| copy.name == *name)?;
        let source_generation = volume_state
            .copy(name, source)
            .and_then(|copy| copy.generation_of(volume));
        let is_unchanged = left_copy.is_latest
            && Some(left_copy.marker) == *marker
            && volume.node == Some(*to)
            && operations.of_volume(name).is_none()
            && source_generation == Some(left_copy.marker.generation);
        if !is_unchanged {
            return None;
        }
    }
    let tasks: Vec<&Task> = state
        .tasks_of_node(*to)
        .filter(|task| {
            task.fence.0 > stopped.0
                && volumes::of_task(state, task)
                    .any(|mounted| operation.spec.has_volume(&mounted.name))
        })
        .collect();
    let is_rejected = |task: &Task| task.status.state == TaskState::Rejected;
    if !tasks
        .iter()
        .all(|task| is_rejected(task) || task.desired == DesiredState::Ready)
    {
        return None;
    }
    let rejected = tasks
        .iter()
        .find(|task| is_rejected(task) && services.contains(&task.service_id))?;
    Some(OperationFailure::Job(format!(
        "node {} has rejected task {}, so the data is back on node {}: {}",
        node_name(state, *to),
        rejected.name(),
        node_name(state, source),
        rejected
            .status
            .error
            .as_deref()
            .unwrap_or(&rejected.status.message)
    )))
}
