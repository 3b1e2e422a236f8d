//! Removes the data of a volume on this node, at the request of the managers.
//!
//! Data that a command removes is kept for seven days as [removed data](super::removed), unless the request has `now`.
//! The only other data that is deleted at once is the unchanged source of a move, because the target has all of its
//! writes. Files are neither moved nor deleted while a [scan](super::writer_checks) finds a writer for them. The
//! current data on a path or a device of the host is never removed.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use muster_proto::v1::volume_request::{Expire, Remove};
use muster_types::{
    host_storage::is_path,
    id::UploadId,
    volume::{FormerOrigin, Marker},
};
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::{
    Volumes, blocking,
    directory::VolumeDirectory,
    disk_error,
    former::FormerPlace,
    host_files,
    removed::{RemovedData, RemovedItem},
};
use crate::executor::{ExecutorError, Result, volumes::VolumeStore};

/// Items that were added to the removed data, each with the path that its files had before.
type KeptData = Vec<(RemovedItem, PathBuf)>;

/// What is left of a volume after one of its generations has expired.
enum ExpiryOutcome {
    /// Nothing is left, so the volume itself can be removed. The guard prevents a move from beginning to write beside
    /// the data until then.
    VolumeUnused(OwnedMutexGuard<()>),
    /// The generation is deleted, and the volume has other data.
    Deleted,
    /// Data of the generation has changed, and was kept.
    Kept,
}

impl Volumes {
    /// Deletes the source of a move, if it is unchanged. Also removes the volume if nothing else is left of it.
    pub(super) async fn expire(&self, request: Expire) -> Result<()> {
        let Some(store) = self.executor.volumes() else {
            return Ok(());
        };
        let Some(remove) = request.remove else {
            return Ok(());
        };
        let Some(Ok(marker)) = request.marker.map(Marker::try_from) else {
            return Ok(());
        };
        let volume = store.find(&remove.name).await?;
        let Some(data) = volume.and_then(|volume| volume.data) else {
            return Ok(());
        };
        let directory = VolumeDirectory::new(data);
        let expiring = {
            let directory = directory.clone();
            blocking(move || expiring_directories(&directory, marker)).await?
        };
        let Some(expiring) = expiring else {
            return report_kept(&remove.name, request.is_prune);
        };
        self.check_deletion(&remove.name, expiring).await?;
        let claiming = Arc::clone(&self.claiming);
        let outcome = blocking(move || delete_generation(&directory, marker, claiming)).await?;
        match outcome.map_err(|error| disk_error(&error))? {
            ExpiryOutcome::VolumeUnused(_claiming) => self.remove(remove).await,
            ExpiryOutcome::Deleted => Ok(()),
            ExpiryOutcome::Kept => report_kept(&remove.name, request.is_prune),
        }
    }

    /// Removes a volume together with the containers of the tasks that the request names, or only its former data.
    pub(super) async fn remove(&self, request: Remove) -> Result<()> {
        let Some(store) = self.executor.volumes() else {
            return Ok(());
        };
        let name = &request.name;
        if request.only_unchanged {
            return Err(ExecutorError::Rejected(format!(
                "it may have writes that exist nowhere else; remove it by its name with `muster volume rm {name}`"
            )));
        }
        if request.only_former {
            return self.remove_former(store, &request).await;
        }
        if let Some(storage) = self.on_host.storage(name)
            && let Some(directory) = self.find_on_host(name, &storage).await?
        {
            let former = former_paths(&directory).await?;
            self.dispose(store, &request, &directory, former).await?;
            if !request.keeps_marker {
                let forgotten = blocking(move || directory.forget()).await?;
                forgotten.map_err(|error| disk_error(&error))?;
            }
        }
        if is_path(name) {
            return Ok(());
        }
        let tasks = request.task_ids.iter().filter_map(|task| task.parse().ok());
        let containers: Vec<_> = tasks.filter_map(|task| self.containers.get(task)).collect();
        for container in containers {
            self.containers
                .sink_readers
                .finish(&*self.executor, &container)
                .await;
            self.executor.remove(&container).await?;
        }
        self.remove_from_engine(store, &request).await
    }

    /// Moves the files of a plain volume to the removed data, unless the request has `now`, and then removes the volume
    /// from the engine. The files are moved back if the engine rejects that.
    async fn remove_from_engine(&self, store: &dyn VolumeStore, request: &Remove) -> Result<()> {
        let name = &request.name;
        let Some(volume) = store.find(name).await? else {
            return Ok(());
        };
        if volume.has_plugin && !request.now {
            return Err(cannot_keep("its driver decides what becomes of the data"));
        }
        let mut kept = KeptData::new();
        if let Some(data) = volume.data {
            self.check_removal(name, &data).await?;
            if !request.now {
                let directory = VolumeDirectory::new(data.clone());
                let mut paths = {
                    let directory = directory.clone();
                    blocking(move || directory.data_beside()).await?
                };
                paths.push(data);
                kept = self.keep(store, request, &directory, paths).await?;
            }
        }
        let removed = store.remove(name).await;
        // After any other error, such as a timeout, the engine may still remove the volume with whatever is in it.
        if matches!(removed, Err(ExecutorError::Rejected(_))) {
            blocking(move || put_back(kept)).await?;
        }
        removed
    }

    /// Removes the former data with the request's id. Without an id, it removes all former data beside the volume.
    async fn remove_former(&self, store: &dyn VolumeStore, request: &Remove) -> Result<()> {
        let name = &request.name;
        if let Ok(id) = request.former_id.parse::<UploadId>() {
            return match self.find_former(store, name, id).await? {
                Some(FormerPlace::Beside(directory, path)) => {
                    self.dispose(store, request, &directory, vec![path]).await
                }
                Some(FormerPlace::Removed(item)) if request.now => blocking(move || item.delete())
                    .await?
                    .map_err(|error| disk_error(&error)),
                Some(FormerPlace::Removed(_)) | None => Ok(()),
            };
        }
        let Some(directory) = self.open(store, name).await? else {
            return Ok(());
        };
        // The list is made before the checks, so data that a claim sets aside during them stays.
        let former = former_paths(&directory).await?;
        self.dispose(store, request, &directory, former).await
    }

    /// Moves these directories of former data to the removed data, or deletes them if the request has `now`.
    async fn dispose(
        &self,
        store: &dyn VolumeStore,
        request: &Remove,
        directory: &VolumeDirectory,
        paths: Vec<PathBuf>,
    ) -> Result<()> {
        self.check_deletion(&request.name, paths.clone()).await?;
        if !request.now {
            return self.keep(store, request, directory, paths).await.map(drop);
        }
        let directory = directory.clone();
        let deleted = blocking(move || paths.iter().try_for_each(|path| directory.delete(path)));
        deleted.await?.map_err(|error| disk_error(&error))
    }

    /// Moves these directories to the removed data. If one of them cannot be moved, the others are moved back. The
    /// volume's own data is skipped if it is empty.
    async fn keep(
        &self,
        store: &dyn VolumeStore,
        request: &Remove,
        directory: &VolumeDirectory,
        mut paths: Vec<PathBuf>,
    ) -> Result<KeptData> {
        let data = directory.data().to_owned();
        let paths = blocking(move || {
            // A directory that cannot be read may have files.
            paths.retain(|path| *path != data || !host_files::is_empty(path).unwrap_or_default());
            paths
        })
        .await?;
        if paths.is_empty() {
            return Ok(KeptData::new());
        }
        if directory.is_on_device() {
            return Err(cannot_keep(
                "it is on a device, which is not always mounted",
            ));
        }
        let place = store.former_directory(true).await.map_err(cannot_keep)?;
        let place = place.ok_or_else(|| cannot_keep("the engine has no place for it"))?;
        let removed = RemovedData::new(place);
        let directory = directory.clone();
        let name = request.name.clone();
        let is_current = !request.is_former_copy;
        let added = blocking(move || add_all(&removed, &directory, &name, paths, is_current));
        added.await?.map_err(cannot_keep)
    }
}

async fn former_paths(directory: &VolumeDirectory) -> Result<Vec<PathBuf>> {
    let directory = directory.clone();
    blocking(move || directory.former()).await
}

/// Returns the directories with the data of this generation, or `None` if the volume's own data has this marker and may
/// have writes that no move has copied. Blocks.
fn expiring_directories(directory: &VolumeDirectory, marker: Marker) -> Option<Vec<PathBuf>> {
    if directory.may_have_late_writes(marker) {
        return None;
    }
    Some(directory.expiring(marker))
}

/// Deletes the unchanged data of a generation. The `claiming` lock is not held during the deletion itself. Blocks.
fn delete_generation(
    directory: &VolumeDirectory,
    marker: Marker,
    claiming: Arc<Mutex<()>>,
) -> io::Result<ExpiryOutcome> {
    let expired = {
        let _claiming = claiming.blocking_lock();
        directory.expire(marker)?
    };
    directory.delete_unchanged(&expired)?;
    let is_deleted = directory.expiring(marker).is_empty();
    let guard = claiming.blocking_lock_owned();
    if directory.is_unused() {
        Ok(ExpiryOutcome::VolumeUnused(guard))
    } else if is_deleted {
        Ok(ExpiryOutcome::Deleted)
    } else {
        Ok(ExpiryOutcome::Kept)
    }
}

/// Returns the result of an expiry that has kept the data. That is an error only if a user has requested a prune.
fn report_kept(volume: &str, is_prune: bool) -> Result<()> {
    if !is_prune {
        return Ok(());
    }
    Err(ExecutorError::Rejected(format!(
        "it may have writes that exist nowhere else; if you do not need them, remove it with \
         `muster volume rm --former {volume}`"
    )))
}

/// Moves these directories of the volume `name` to the removed data. After a failure it moves them all back. Blocks.
fn add_all(
    removed: &RemovedData,
    directory: &VolumeDirectory,
    name: &str,
    paths: Vec<PathBuf>,
    is_current: bool,
) -> io::Result<KeptData> {
    let mut kept = KeptData::new();
    for path in paths {
        match add(removed, directory, name, &path, is_current) {
            Ok(item) => kept.push((item, path)),
            Err(error) => {
                put_back(kept);
                return Err(error);
            }
        }
    }
    for (_, path) in &kept {
        directory.forget_records_of(path);
    }
    Ok(kept)
}

/// Moves one directory to the removed data. Former data keeps its id. `is_current` is false if another node has the
/// volume's current data.
fn add(
    removed: &RemovedData,
    directory: &VolumeDirectory,
    name: &str,
    path: &Path,
    is_current: bool,
) -> io::Result<RemovedItem> {
    let is_volume_data = path == directory.data();
    let id = if is_volume_data {
        UploadId::from_bits(rand::random())
    } else {
        directory.id_of(name, path)
    };
    let origin = if is_volume_data && is_current {
        FormerOrigin::Current
    } else {
        directory.origin_of(path)
    };
    removed.add(id, name, origin, path, directory.place_of_removed(id))
}

/// Moves the files back to where they were. An item that cannot be moved stays among the removed data.
fn put_back(kept: KeptData) {
    for (item, place) in kept {
        if let Err(error) = item.put_back(&place) {
            tracing::warn!(volume = item.volume(), %error, "cannot undo the removal of data");
        }
    }
}

fn cannot_keep(why: impl std::fmt::Display) -> ExecutorError {
    ExecutorError::Rejected(format!(
        "its data cannot be kept for seven days ({why}); delete it for good with `muster volume rm --now VOLUME`"
    ))
}
