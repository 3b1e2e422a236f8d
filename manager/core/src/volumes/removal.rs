//! Decides which copies of a volume are outdated, and which of those may be deleted without being named.
//!
//! No copy counts as outdated or redundant while an operation uses the volume, while its copies are contested, or while
//! a recovered state still waits for its nodes.

use std::collections::BTreeSet;

use muster_types::{
    id::NodeId,
    node::NodeState,
    service::ServiceSpec,
    stack::RevisionStatus,
    volume::{ExpectedContent, Volume, VolumeCopy},
};

use super::of_task;
use crate::{
    cluster::liveness::ClusterView,
    state::{LeftCopy, State},
};

/// Returns whether the node has an earlier generation that no task has used since. While the volume's own
/// data is in doubt, any copy may be the last one.
#[must_use]
pub fn is_outdated(state: &State, down: &BTreeSet<NodeId>, volume: &Volume, node: NodeId) -> bool {
    let volume_state = state.volumes();
    // The files at a path of the host belong to its user.
    if volume.storage.is_some() {
        return false;
    }
    let Some(copy) = volume_state.copy(&volume.name, node) else {
        return false;
    };
    let is_replaced = volume.content == ExpectedContent::Reset
        || volume
            .node
            .is_some_and(|volume_node| volume_node != node && !down.contains(&volume_node))
            && volume_state.is_present(volume);
    let is_written = state.operations().left_behind.iter().any(|left_copy| {
        left_copy.is_written
            && left_copy.name == volume.name
            && left_copy.node == node
            && copy.generation_of(volume) == Some(left_copy.marker.generation)
    });
    is_earlier(volume, copy)
        && is_replaced
        && !is_written
        && !volume_state.is_contested(volume)
        && !volume_state.is_unconfirmed()
        && !volume_state.lacks_reports(&volume.name)
        && volume_state.superseded_on(volume).is_none()
        && state.operations().of_volume(&volume.name).is_none()
        && !is_used_on(state, volume, node)
}

/// Returns whether the copy is from before the volume's present generation.
fn is_earlier(volume: &Volume, copy: VolumeCopy) -> bool {
    match (copy.generation_of(volume), copy) {
        (Some(generation), _) => generation != volume.generation && !volume.is_unknown(generation),
        // The data of another volume with this name, which a restored state may not know.
        (None, VolumeCopy::Marked(_) | VolumeCopy::Superseded(_)) => false,
        // Nobody has chosen the first generation over another copy.
        (None, copy) => volume.generation > 1 && !copy.is_finding(),
    }
}

/// Returns the volumes of which the node has an earlier generation, while another node has the current one.
pub fn earlier_copies(state: &State, node: NodeId) -> impl Iterator<Item = &Volume> {
    let volume_state = state.volumes();
    volume_state.pinned().filter(move |volume| {
        let copy = volume_state.copy(&volume.name, node);
        volume.node != Some(node) && copy.is_some_and(|copy| is_earlier(volume, copy))
    })
}

/// Returns the copies that moves have left behind, and that have no write which the volume's intact data lacks.
///
/// Only these are deleted without being named: by `volume prune`, and a day after their move. The node checks that
/// they are unchanged.
pub fn redundant_copies(view: ClusterView<'_>) -> impl Iterator<Item = &LeftCopy> {
    let left_behind = view.state.operations().left_behind.iter();
    left_behind.filter(move |copy| is_redundant(view, copy))
}

fn is_redundant(view: ClusterView<'_>, copy: &LeftCopy) -> bool {
    let state = view.state;
    let volume_state = state.volumes();
    let is_in_doubt = volume_state.is_unconfirmed() || volume_state.lacks_reports(&copy.name);
    if copy.is_written || is_in_doubt || state.operations().of_volume(&copy.name).is_some() {
        return false;
    }
    let Some(volume) = volume_state.get(&copy.name) else {
        return false;
    };
    volume.content == ExpectedContent::Marked
        && volume.generation > copy.marker.generation
        && !volume_state.is_missing(volume)
        && !volume_state.is_contested(volume)
        && (volume.node == Some(copy.node) || !is_used_on(state, volume, copy.node))
        && volume
            .node
            .is_some_and(|node| view.liveness.of(node) == NodeState::Ready)
}

/// Returns whether a task uses the node's copy of the volume, or has used it since the present generation began.
pub(crate) fn is_used_on(state: &State, volume: &Volume, node: NodeId) -> bool {
    state.tasks_of_node(node).any(|task| {
        let has_run =
            task.fence.0 > volume.since.0 && crate::services::predicates::has_started(task);
        (task.holds_resources() || has_run)
            && of_task(state, task).any(|mounted| mounted.name == volume.name)
    })
}

/// Returns the specs that `service rollback` or `stack rollback` would bring back.
pub(crate) fn rollback_specs(state: &State) -> impl Iterator<Item = &ServiceSpec> {
    let of_services = state
        .services()
        .filter_map(|service| Some(&service.previous.as_ref()?.spec));
    let of_stacks = state.stacks().flat_map(|stack| {
        let deployed = stack
            .revisions
            .iter()
            .rev()
            .filter(|revision| revision.status == RevisionStatus::Deployed);
        deployed
            .take(2)
            .flat_map(|revision| revision.release.services.values())
            .map(|service| &service.spec)
    });
    of_services.chain(of_stacks)
}
