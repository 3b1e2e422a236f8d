//! After a recovery of the state, makes pinned volumes wait until all nodes have reported.
//!
//! A host that was off when its copy was superseded has no record of that. Neither has a state that was saved before.
//! Only the node with the newer data knows. So no task starts with a pinned volume until every node has reported or
//! is removed, unless a user has chosen the volume's data.

use std::collections::BTreeSet;

use muster_types::{id::TaskId, volume::Pinning, waiting::VolumeObstacle};

use super::{NAMED_MAX, node_name, of_service, of_task};
use crate::state::State;

/// Returns the nodes for which the volume waits.
#[must_use]
pub fn obstacle(state: &State, name: &str) -> Option<VolumeObstacle> {
    let volume_state = state.volumes();
    if !volume_state.lacks_reports(name) {
        return None;
    }
    let unreported = volume_state.unreported().iter().take(NAMED_MAX);
    let mut nodes: Vec<_> = unreported.map(|node| node_name(state, *node)).collect();
    nodes.sort();
    Some(VolumeObstacle::Unreported { nodes })
}

/// Returns the names of the volumes that wait.
#[must_use]
pub fn waiting(state: &State) -> BTreeSet<String> {
    let volume_state = state.volumes();
    if volume_state.unreported().is_empty() {
        return BTreeSet::new();
    }
    let mounted = state
        .services()
        .flat_map(|service| of_service(state, service))
        .filter(|volume_mount| {
            volume_mount.pinning == Pinning::Always
                && !crate::volumes::is_remote(state, volume_mount)
        })
        .map(|volume_mount| volume_mount.name.into_owned());
    let pinned = volume_state.pinned().map(|volume| volume.name.clone());
    pinned
        .chain(mounted)
        .filter(|name| volume_state.lacks_reports(name))
        .collect()
}

/// Returns the waiting volumes that these tasks write to. Their containers run, so a wait for the other nodes would
/// only turn the next restart into an outage.
#[must_use]
pub fn in_use(state: &State, running: impl Iterator<Item = TaskId>) -> BTreeSet<String> {
    let volume_state = state.volumes();
    let mut names = BTreeSet::new();
    for task in running.filter_map(|id| state.task(id)) {
        let written = of_task(state, task).filter(|volume_mount| {
            volume_mount.pinning != Pinning::Never
                && !volume_mount.mount.read_only
                && volume_state.lacks_reports(&volume_mount.name)
                && volume_state
                    .get(&volume_mount.name)
                    .is_some_and(|volume| volume.node == task.node_id)
        });
        names.extend(written.map(|volume_mount| volume_mount.name.into_owned()));
    }
    names
}
