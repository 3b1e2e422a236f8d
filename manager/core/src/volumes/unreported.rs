//! The wait of pinned volumes for the nodes of a recovered state.
//!
//! A host that was off when its copy was superseded has no record of that, and a state from before has none either.
//! Only the node with the later data knows. So no task starts with a pinned volume until every node has reported or
//! is removed, unless a user has chosen the volume's data.

use std::collections::BTreeSet;

use muster_types::{id::TaskId, volume::Pinning, waiting::VolumeObstacle};

use super::{NAMED_MAX, node_name, of_service, of_task};
use crate::state::State;

/// Returns the nodes for which the volume waits.
#[must_use]
pub fn obstacle(state: &State, name: &str) -> Option<VolumeObstacle> {
    let known = state.volumes();
    known.lacks_reports(name).then(|| {
        let named = known.unreported().iter().take(NAMED_MAX);
        let mut nodes: Vec<_> = named.map(|node| node_name(state, *node)).collect();
        nodes.sort();
        VolumeObstacle::Unreported { nodes }
    })
}

/// Returns the names of the volumes that wait.
#[must_use]
pub fn waiting(state: &State) -> BTreeSet<String> {
    let known = state.volumes();
    if known.unreported().is_empty() {
        return BTreeSet::new();
    }
    let mounted = state
        .services()
        .flat_map(|service| of_service(state, service))
        .filter(|one| one.pinning == Pinning::Always && !crate::volumes::is_remote(state, one))
        .map(|one| one.name.into_owned());
    let pinned = known.pinned().map(|volume| volume.name.clone());
    pinned
        .chain(mounted)
        .filter(|name| known.lacks_reports(name))
        .collect()
}

/// Returns the waiting volumes that these tasks write to. Their containers run, so a wait for the other nodes would
/// only turn the next restart into an outage.
#[must_use]
pub fn in_use(state: &State, running: impl Iterator<Item = TaskId>) -> BTreeSet<String> {
    let known = state.volumes();
    let mut names = BTreeSet::new();
    for task in running.filter_map(|id| state.task(id)) {
        let written = of_task(state, task).filter(|one| {
            one.pinning != Pinning::Never
                && !one.mount.read_only
                && known.lacks_reports(&one.name)
                && known
                    .get(&one.name)
                    .is_some_and(|volume| volume.node == task.node_id)
        });
        names.extend(written.map(|one| one.name.into_owned()));
    }
    names
}
