//! Which data `volume prune` may remove.

use std::collections::BTreeSet;

use muster_types::{
    id::NodeId,
    service::ServiceSpec,
    stack::RevisionStatus,
    time::Timestamp,
    volume::{ExpectedContent, Volume, VolumeCopy},
};

use super::{drafted, of_service, of_task};
use crate::state::State;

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

/// Returns the volumes of which the node has an earlier generation, each with the time at which a move has left that.
pub fn earlier_copies(
    state: &State,
    node: NodeId,
) -> impl Iterator<Item = (&Volume, Option<Timestamp>)> {
    let known = state.volumes();
    let replaced = known.pinned().filter(|volume| volume.generation > 1);
    replaced.filter_map(move |volume| {
        let copy = known.copy(&volume.name, node)?;
        let since = || {
            let mut all = state.operations().left_behind.iter();
            let left = all.find(|left| {
                (&left.name, left.node) == (&volume.name, node)
                    && copy.generation_of(volume) == Some(left.marker.generation)
            });
            Some(left?.since)
        };
        (volume.node != Some(node) && is_earlier(volume, copy)).then(|| (volume, since()))
    })
}

/// Returns whether a task has the node's own copy, or has had it since the volume's present generation began.
pub(crate) fn is_used_on(state: &State, volume: &Volume, node: NodeId) -> bool {
    state.tasks_of_node(node).any(|task| {
        let has_run = task.fence.0 > volume.since.0 && crate::rows::has_started(task);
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

/// Returns the volumes that they mount.
#[must_use]
pub fn of_rollbacks(state: &State) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for spec in rollback_specs(state).filter(|spec| !spec.task.container.mounts.is_empty()) {
        names.extend(of_service(state, &drafted(state, spec)).map(|one| one.name.into_owned()));
    }
    names
}
