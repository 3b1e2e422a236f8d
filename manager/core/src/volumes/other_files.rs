//! Finds the paths at which a service may get empty or older files, because no pin leads it to the newest ones.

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
    mounts.filter_map(move |one| of_mount(state, service, &one))
}

fn of_mount(state: &State, service: &Service, one: &MountedVolume<'_>) -> Option<OtherFiles> {
    let known = state.volumes();
    let storage = one.storage.as_ref()?;
    if one.pinning == Pinning::Never || known.get(&one.name).is_some() || is_remote(state, one) {
        return None;
    }
    let path = storage.path().to_owned();
    let suits = |id| {
        state
            .node(id)
            .is_some_and(|node| constraints::check(&service.template, node).is_ok())
    };
    // The planner keeps a task that pins the same path off those files.
    let overlapping = known.pinned().filter(|other| {
        other.storage.as_ref().is_some_and(|own| {
            own.overlaps(storage)
                && (own.path() != storage.path() || one.pinning != Pinning::Always)
        })
    });
    for other in overlapping {
        let mut copies = known.copies(&other.name);
        if let Some((node, _)) =
            copies.find(|(node, copy)| matches!(copy, VolumeCopy::Superseded(_)) && suits(*node))
        {
            let node = node_name(state, node);
            let volume = other.name.clone();
            return Some(OtherFiles::Superseded { path, node, volume });
        }
    }
    if one.pinning == Pinning::IfPinned {
        return one
            .mount
            .is_exclusive()
            .then_some(OtherFiles::OfEachNode(path));
    }
    let holders = || known.copies(&one.name).filter(|(_, copy)| copy.is_data());
    let (node, _) = holders()
        .next()
        .filter(|_| !holders().any(|(node, _)| suits(node)))?;
    let node = node_name(state, node);
    Some(OtherFiles::Excluded { path, node })
}
