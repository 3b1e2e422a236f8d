//! Moves whose target rejects the tasks. The volumes return to their source, which has all their
//! data as long as no task has run on the target.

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

/// Time after a move in which a rejection is put down to it.
const WINDOW: Duration = Duration::from_mins(10);

/// Returns the moves to undo.
pub fn due(view: ClusterView<'_>) -> impl Iterator<Item = OperationId> {
    let recent = view.state.operations().finished.iter().rev();
    recent
        .take_while(move |row| view.now < row.step_at + WINDOW)
        .filter(move |row| {
            let mut nodes = row.source.into_iter().chain(row.spec.target());
            nodes.all(|node| view.liveness.of(node) == NodeState::Ready)
                && failure(view.state, row).is_some()
        })
        .map(|row| row.spec.id)
}

/// Returns `None` unless the move can be undone without a loss, and a task that it stopped was rejected on the target.
pub(crate) fn failure(state: &State, row: &VolumeOperation) -> Option<OperationFailure> {
    let (
        OperationKind::Move { to, .. },
        OperationStep::Done,
        Some(source),
        Some((stopped, services)),
    ) = (&row.spec.kind, row.step, row.source, &row.stopped)
    else {
        return None;
    };
    let known = state.volumes();
    let operations = state.operations();
    let is_unchanged = |(name, marker): (&String, &Option<_>)| {
        let mut left = operations
            .left_behind
            .iter()
            .filter(|copy| copy.name == *name);
        let (Some(volume), Some(left)) = (known.get(name), left.next_back()) else {
            return false;
        };
        left.is_latest
            && Some(left.marker) == *marker
            && volume.node == Some(*to)
            && operations.of_volume(name).is_none()
            && known
                .copy(name, source)
                .and_then(|copy| copy.generation_of(volume))
                == Some(left.marker.generation)
    };
    if !row.spec.volumes.iter().zip(&row.markers).all(is_unchanged) {
        return None;
    }
    let tasks: Vec<&Task> = state
        .tasks_of_node(*to)
        .filter(|task| {
            task.fence.0 > stopped.0
                && volumes::of_task(state, task).any(|one| row.spec.has_volume(&one.name))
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
