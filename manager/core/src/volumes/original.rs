//! Keeps a restored cluster from writing to storage that its original may still use, such as a database on NFS.
//!
//! A restore notes that storage. The note ends when the operator says that this cluster replaces
//! the original, or when a node of the original reports to it.

use muster_types::{
    host_storage::HostStorage,
    mount::{Mount, MountSource, VolumeOptions, plain_path},
    service::Service,
    task::Template,
    volume::{SCOPE_LABEL, SCOPE_SHARED, scope_label},
    waiting::VolumeObstacle,
};

use super::of_service;
use crate::{
    plan::pins::is_remote,
    state::{OriginalCluster, State},
};

/// Returns what a saved state shares with its original. `None` without an inherited store, because
/// only such a store has a command for the decision.
pub(crate) fn of_saved(state: &State) -> Option<OriginalCluster> {
    let operations = state.operations();
    operations
        .stores
        .values()
        .find(|store| store.is_inherited)?;
    // The state of a rehearsal knows the first original.
    let mut original = operations.original.clone().unwrap_or_default();
    original.nodes = state.nodes().map(|node| node.id).collect();
    for service in state.services() {
        let mounts = service.spec.task.container.mounts.iter();
        let declared = mounts.filter(|mount| is_declared_shared(service, mount));
        let detected = of_service(state, service).filter(|one| is_remote(state, one));
        for mount in declared.chain(detected.map(|one| one.mount)) {
            let source = identity(&mount.source);
            if mount.is_exclusive() && !original.shared.contains(&source) {
                original.shared.push(source);
            }
        }
    }
    (!original.shared.is_empty()).then_some(original)
}

/// Returns the name of shared storage of the original that the template writes to.
pub(crate) fn obstacle<'a>(
    state: &State,
    template: &'a Template,
) -> Option<(&'a str, VolumeObstacle)> {
    let operations = state.operations();
    let shared = &operations.original.as_ref()?.shared;
    let mut mounts = template.spec.container.mounts.iter();
    let mount = mounts.find(|mount| {
        mount.is_exclusive()
            && shared
                .iter()
                .any(|one| overlaps(one, &identity(&mount.source)))
    })?;
    let store = operations
        .stores
        .values()
        .find(|store| store.is_inherited)?;
    let store = store.name.clone();
    Some((mount.data_source()?, VolumeObstacle::OfOriginal { store }))
}

fn overlaps(one: &MountSource, other: &MountSource) -> bool {
    let storages = HostStorage::of(one).zip(HostStorage::of(other));
    one == other || storages.is_some_and(|(one, other)| one.overlaps(&other))
}

/// Drops what does not decide which files a mount has.
fn identity(source: &MountSource) -> MountSource {
    match source {
        MountSource::Volume { name, options } => MountSource::Volume {
            name: name.clone(),
            options: VolumeOptions {
                driver: options.driver.clone(),
                driver_options: options.driver_options.clone(),
                ..VolumeOptions::default()
            },
        },
        MountSource::Bind { path, .. } => MountSource::bind(plain_path(path)),
        MountSource::Tmpfs { .. } => source.clone(),
    }
}

fn is_declared_shared(service: &Service, mount: &Mount) -> bool {
    let scope = match &mount.source {
        MountSource::Volume { options, .. } if service.spec.pinning(mount).is_none() => {
            let kind = options.driver_options.get("type");
            return kind.is_none_or(|kind| !["tmpfs", "none"].contains(&kind.as_str()));
        }
        MountSource::Volume { options, .. } => options.labels.get(SCOPE_LABEL),
        MountSource::Bind { path, .. } => service.spec.labels.get(&scope_label(path)),
        MountSource::Tmpfs { .. } => None,
    };
    scope.is_some_and(|scope| scope == SCOPE_SHARED)
}
