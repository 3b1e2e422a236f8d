//! Keeps a restored cluster from writing to storage that its original may still use, such as a database on NFS.
//!
//! The *original* is the cluster from whose backup this one was restored. The restore records the storage that both may
//! share, and [confines](State::is_confined) the new cluster. The record and the confinement end when the operator
//! declares that this cluster replaces the original, or when a node of the original reports to it.

use muster_types::{
    host_storage::HostStorage,
    id::NodeId,
    mount::{Mount, MountSource, VolumeOptions, plain_path},
    service::Service,
    task::Template,
    volume::{ExpectedContent, Pinning, SCOPE_LABEL, SCOPE_NODE, SCOPE_SHARED, scope_label},
};

use super::of_service;
use crate::{
    state::{OriginalCluster, State},
    volumes::is_remote,
};

/// Returns what a saved state may share with its original.
pub(crate) fn of_saved(state: &State) -> OriginalCluster {
    // If the saved state is itself of a restored cluster, it has recorded the first original already.
    let mut original = state.operations().original.clone().unwrap_or_default();
    if !original.confines {
        original.nodes = state.nodes().map(|node| node.id).collect();
        original.confines = true;
    }
    for service in state.services() {
        let mounts = service.spec.task.container.mounts.iter();
        let suspected = mounts.filter(|mount| may_be_shared(state, service, mount));
        let detected = of_service(state, service).filter(|mounted| is_remote(state, mounted));
        for mount in suspected.chain(detected.map(|mounted| mounted.mount)) {
            let source = identity(&mount.source);
            if mount.is_exclusive() && !original.shared.contains(&source) {
                original.shared.push(source);
            }
        }
    }
    original
}

/// Returns whether the tasks of this node may reach nothing outside. A node of the original ends the confinement with
/// its first report, and its tasks must keep their connections until then.
pub(crate) fn confines(state: &State, node: NodeId) -> bool {
    let original = state.operations().original.as_ref();
    original.is_some_and(|original| original.confines && !original.nodes.contains(&node))
}

/// Returns the name of storage of the original that the template writes to.
pub(crate) fn written_by<'a>(
    state: &State,
    service: &Service,
    template: &'a Template,
) -> Option<&'a str> {
    let shared = &state.operations().original.as_ref()?.shared;
    let mut mounts = template.spec.container.mounts.iter();
    let mount = mounts.find(|mount| {
        let source = identity(&mount.source);
        mount.is_exclusive()
            && !is_of_each_host(service, mount)
            && shared
                .iter()
                .any(|shared_source| overlaps(shared_source, &source))
            && !is_pinned(state, service, mount)
    })?;
    mount.data_source()
}

fn overlaps(first: &MountSource, second: &MountSource) -> bool {
    let storages = HostStorage::of(first).zip(HostStorage::of(second));
    first == second || storages.is_some_and(|(first, second)| first.overlaps(&second))
}

/// Returns the source without the options that have no effect on which files it leads to.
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

fn scope<'a>(service: &'a Service, mount: &'a Mount) -> Option<&'a str> {
    let scope = match &mount.source {
        MountSource::Volume { options, .. } => options.labels.get(SCOPE_LABEL),
        MountSource::Bind { path, .. } => service.spec.labels.get(&scope_label(path)),
        MountSource::Tmpfs { .. } => None,
    };
    scope.map(String::as_str)
}

/// Returns whether the mount is host storage with the scope `node`, of which each host has its own.
fn is_of_each_host(service: &Service, mount: &Mount) -> bool {
    HostStorage::of(&mount.source).is_some() && scope(service, mount) == Some(SCOPE_NODE)
}

/// Returns whether the mount has data that a node has found on its own disk.
fn is_pinned(state: &State, service: &Service, mount: &Mount) -> bool {
    of_service(state, service).any(|mounted| {
        let volume = state.volumes().get(&mounted.name);
        mounted.mount.source == mount.source
            && mounted.pinning != Pinning::Never
            && volume.is_some_and(|volume| volume.content == ExpectedContent::Marked)
    })
}

/// Returns whether the mount may lead to storage that several hosts share.
///
/// The nodes inspect only the paths that a task pins. Any other path may be on a network file system.
fn may_be_shared(state: &State, service: &Service, mount: &Mount) -> bool {
    if let MountSource::Volume { options, .. } = &mount.source
        && service.spec.pinning(mount).is_none()
    {
        let kind = options.driver_options.get("type");
        return kind.is_none_or(|kind| !["tmpfs", "none"].contains(&kind.as_str()));
    }
    match scope(service, mount) {
        Some(SCOPE_SHARED) => true,
        Some(SCOPE_NODE) => false,
        Some(_) | None => {
            HostStorage::of(&mount.source).is_some() && !is_pinned(state, service, mount)
        }
    }
}
