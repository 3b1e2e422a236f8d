//! Which copies of a volume are former data, and which of those exist elsewhere too.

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
    let known = state.volumes();
    // The files at a path of the host belong to its user.
    let Some(copy) = known
        .copy(&volume.name, node)
        .filter(|_| volume.storage.is_none())
    else {
        return false;
    };
    let is_replaced = volume.content == ExpectedContent::Reset
        || volume
            .node
            .is_some_and(|own| own != node && !down.contains(&own))
            && known.is_present(volume);
    let is_written = state.operations().left_behind.iter().any(|left| {
        left.is_written
            && left.name == volume.name
            && left.node == node
            && copy.generation_of(volume) == Some(left.marker.generation)
    });
    is_earlier(volume, copy)
        && is_replaced
        && !is_written
        && !known.is_contested(volume)
        && !known.is_unconfirmed()
        && !known.lacks_reports(&volume.name)
        && known.superseded_on(volume).is_none()
        && state.operations().of_volume(&volume.name).is_none()
        && !is_used_on(state, volume, node)
}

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
    let known = state.volumes();
    known.pinned().filter(move |volume| {
        let copy = known.copy(&volume.name, node);
        volume.node != Some(node) && copy.is_some_and(|copy| is_earlier(volume, copy))
    })
}

/// Returns the copies that moves have left behind, and whose writes the volume's intact data has too. Only these are
/// deleted without being named: by `volume prune`, and a day after their move. The node checks that they are unchanged.
pub fn redundant_copies(view: ClusterView<'_>) -> impl Iterator<Item = &LeftCopy> {
    let state = view.state;
    let known = state.volumes();
    state.operations().left_behind.iter().filter(move |copy| {
        !copy.is_written
            && !known.is_unconfirmed()
            && !known.lacks_reports(&copy.name)
            && state.operations().of_volume(&copy.name).is_none()
            && known.get(&copy.name).is_some_and(|volume| {
                volume.content == ExpectedContent::Marked
                    && volume.generation > copy.marker.generation
                    && !known.is_missing(volume)
                    && !known.is_contested(volume)
                    && (volume.node == Some(copy.node) || !is_used_on(state, volume, copy.node))
                    && volume
                        .node
                        .is_some_and(|node| view.liveness.of(node) == NodeState::Ready)
            })
    })
}

/// Returns whether a task has the node's own copy, or has had it since the volume's present generation began.
pub(crate) fn is_used_on(state: &State, volume: &Volume, node: NodeId) -> bool {
    state.tasks_of_node(node).any(|task| {
        let has_run =
            task.fence.0 > volume.since.0 && crate::services::predicates::has_started(task);
        (task.holds_resources() || has_run)
            && of_task(state, task).any(|one| one.name == volume.name)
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
            .filter(|one| one.status == RevisionStatus::Deployed);
        deployed
            .take(2)
            .flat_map(|one| one.release.services.values())
            .map(|one| &one.spec)
    });
    of_services.chain(of_stacks)
}
