//! Finds the paths at which a service may get empty or older files, because no pin leads it to the newest ones.
//!
//! Only host storage that is not pinned is examined, and only that of the service's first slot.

use muster_types::{
    service::Service,
    task::Slot,
    volume::{Pinning, VolumeCopy},
};

use super::{MountedVolume, is_remote, node_name, of_slot};
use crate::{services::constraints, state::State};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OtherFiles {
    #[error(
        "each replica has the files that its node has at {0}, which may be none or older ones; run \
         one replica, or give the mount the scope cluster, node or shared"
    )]
    OfEachNode(String),
    #[error(
        "{path} starts empty, because a constraint excludes node {node}, which has files there; \
         change the constraint to use them"
    )]
    Excluded { path: String, node: String },
    #[error(
        "on node {node}, {path} has older files of volume {volume}, which has left that node; keep \
         the service off it, or delete those files"
    )]
    Superseded {
        path: String,
        node: String,
        volume: String,
    },
}

pub fn of<'a>(state: &'a State, service: &'a Service) -> impl Iterator<Item = OtherFiles> {
    let mounts = of_slot(state, service, &service.template, Slot::Number(1));
    mounts.filter_map(move |mounted| of_mount(state, service, &mounted))
}

fn of_mount(state: &State, service: &Service, mounted: &MountedVolume<'_>) -> Option<OtherFiles> {
    let volume_state = state.volumes();
    let storage = mounted.storage.as_ref()?;
    if mounted.pinning == Pinning::Never
        || volume_state.get(&mounted.name).is_some()
        || is_remote(state, mounted)
    {
        return None;
    }
    let path = storage.path().to_owned();
    let satisfies_constraints = |id| {
        state
            .node(id)
            .is_some_and(|node| constraints::check(&service.template, node).is_ok())
    };
    // The planner keeps a task that pins the same path off those files.
    let overlapping = volume_state.pinned().filter(|pinned| {
        pinned.storage.as_ref().is_some_and(|pinned_storage| {
            pinned_storage.overlaps(storage)
                && (pinned_storage.path() != storage.path() || mounted.pinning != Pinning::Always)
        })
    });
    for pinned in overlapping {
        let mut copies = volume_state.copies(&pinned.name);
        if let Some((node, _)) = copies.find(|(node, copy)| {
            matches!(copy, VolumeCopy::Superseded(_)) && satisfies_constraints(*node)
        }) {
            let node = node_name(state, node);
            let volume = pinned.name.clone();
            return Some(OtherFiles::Superseded { path, node, volume });
        }
    }
    if mounted.pinning == Pinning::IfPinned {
        return mounted
            .mount
            .is_exclusive()
            .then_some(OtherFiles::OfEachNode(path));
    }
    let holders = || {
        volume_state
            .copies(&mounted.name)
            .filter(|(_, copy)| copy.is_data())
    };
    let (node, _) = holders().next()?;
    if holders().any(|(node, _)| satisfies_constraints(node)) {
        return None;
    }
    let node = node_name(state, node);
    Some(OtherFiles::Excluded { path, node })
}
