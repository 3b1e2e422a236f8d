//! Lists where the data of this node's volumes is, for the monitor of disks.

use std::{collections::BTreeMap, path::PathBuf};

use muster_types::{
    assignment::Assignment,
    host_storage::HostStorage,
    mount::{Mount, MountSource, plain_path},
    volume::Claim,
};

use super::{Volumes, blocking, host_volumes::HostVolumes};

#[derive(Clone, Debug)]
pub(crate) struct VolumeLocation {
    pub(crate) name: String,
    /// Where the daemon finds the data.
    pub(crate) path: PathBuf,
    /// The path or the device that the user knows.
    pub(crate) shown_path: String,
    /// The data as a running task sees it that may write to it. The daemon's own view can be read-only.
    pub(crate) path_of_writer: Option<PathBuf>,
}

impl Volumes {
    /// Returns the names of the volumes on paths and devices that the leader has named.
    pub(crate) fn names_on_host(&self) -> Vec<String> {
        self.on_host.names()
    }

    /// Returns the engine's plain volumes, and the paths and devices that are pinned to this node. A device is listed
    /// only while a task writes to it, because it is not mounted otherwise. `None` if the engine does not respond.
    pub(crate) async fn locations(&self) -> Option<Vec<VolumeLocation>> {
        let of_engine = self.executor.volumes()?.list().await.ok()?;
        let mut storages = BTreeMap::new();
        for name in self.on_host.names() {
            storages.extend(self.on_host.storage(&name).map(|storage| (name, storage)));
        }
        let mut writers = BTreeMap::new();
        for (task, container) in self.containers.running() {
            for claim in &task.volumes {
                if let Some(storage) = &claim.storage {
                    storages.insert(claim.name.clone(), storage.clone());
                }
                if let Some(mount) = writable_mount(&task, claim)
                    && let Ok(process) = self.executor.process(&container).await
                {
                    let path = format!("/proc/{process}/root/{}", mount.target);
                    writers.insert(claim.name.clone(), PathBuf::from(path));
                }
            }
        }
        let mut locations = Vec::new();
        for volume in of_engine {
            if let Some(path) = volume.data {
                locations.push(VolumeLocation {
                    path_of_writer: writers.remove(&volume.name),
                    name: volume.name,
                    shown_path: path.display().to_string(),
                    path,
                });
            }
        }
        let on_host = self.on_host.clone();
        let located = blocking(move || {
            for (name, storage) in storages {
                let path_of_writer = writers.remove(&name);
                locations.extend(locate(&on_host, name, &storage, path_of_writer));
            }
            locations
        });
        located.await.ok()
    }
}

fn writable_mount<'a>(task: &'a Assignment, claim: &Claim) -> Option<&'a Mount> {
    let mut mounts = task.template.spec.container.mounts.iter();
    mounts.find(|mount| writes_to(mount, claim))
}

/// Returns whether the mount writes to the claimed volume and does not share it.
pub(crate) fn writes_to(mount: &Mount, claim: &Claim) -> bool {
    if !mount.is_exclusive() {
        return false;
    }
    match (&mount.source, &claim.storage) {
        (MountSource::Volume { name, .. }, _) => *name == claim.name,
        (MountSource::Bind { path, .. }, Some(storage)) => plain_path(path) == storage.path(),
        (_, _) => false,
    }
}

/// Returns `None` unless the storage is on a disk of this host, and has the volume's current data. Blocks.
fn locate(
    on_host: &HostVolumes,
    name: String,
    storage: &HostStorage,
    path_of_writer: Option<PathBuf>,
) -> Option<VolumeLocation> {
    let directory = on_host.find(&name, storage).ok()?;
    if path_of_writer.is_none() && !directory.has_current_marker() {
        return None;
    }
    let path = match storage.file_system() {
        Some(_) => path_of_writer.clone()?,
        None => directory.data().to_owned(),
    };
    Some(VolumeLocation {
        name,
        path,
        shown_path: storage.path().to_owned(),
        path_of_writer,
    })
}
