//! Removes the data of a volume on this node.
//!
//! What a command removes becomes [removed data](super::removed), unless the command says `now`. Only the unchanged
//! source of a move is deleted without that, because its target has all its writes.

use std::{io, path::PathBuf, sync::Arc};

use muster_proto::v1::volume_request::{Expire, Remove};
use muster_types::{
    host_storage::is_path,
    id::UploadId,
    volume::{FormerOrigin, Marker},
};

use super::{
    Volumes, blocking,
    directory::VolumeDirectory,
    former::FormerPlace,
    host_files, of_disk,
    removed::{RemovedData, RemovedItem},
};
use crate::executor::{ExecutorError, Result, volumes::VolumeStore};

/// Items that were added to the removed data, each with the place that it had.
type KeptData = Vec<(RemovedItem, PathBuf)>;

impl Volumes {
    /// Deletes the source of a move, if it is unchanged.
    pub(super) async fn expire(&self, request: Expire) -> Result<()> {
        let marker = request.marker.map(Marker::try_from);
        let (Some(store), Some(remove), Some(Ok(marker))) =
            (self.executor.volumes(), request.remove, marker)
        else {
            return Ok(());
        };
        let Some(data) = store
            .find(&remove.name)
            .await?
            .and_then(|volume| volume.data)
        else {
            return Ok(());
        };
        let kept = || {
            if !request.is_prune {
                return Ok(());
            }
            Err(ExecutorError::Rejected(format!(
                "it may have writes that exist nowhere else; if you do not need them, remove it with \
                 `muster volume rm --former {}`",
                remove.name
            )))
        };
        let directory = VolumeDirectory::new(data);
        let walked = directory.clone();
        let expiring =
            move || (!walked.may_have_late_writes(marker)).then(|| walked.expiring(marker));
        let Some(expiring) = blocking(expiring).await? else {
            return kept();
        };
        self.check_deletion(&remove.name, expiring).await?;
        let claiming = Arc::clone(&self.claiming);
        let delete = move || {
            let expired = {
                let _claiming = claiming.blocking_lock();
                directory.expire(marker)?
            };
            directory.delete_unchanged(&expired)?;
            let is_deleted = directory.expiring(marker).is_empty();
            // No move may begin to write beside the data until the volume is removed.
            let claiming = Some(claiming.blocking_lock_owned()).filter(|_| directory.is_unused());
            Ok((is_deleted, claiming))
        };
        match blocking(delete).await?.map_err(|error| of_disk(&error))? {
            (_, Some(_claiming)) => self.remove(remove).await,
            (true, None) => Ok(()),
            (false, None) => kept(),
        }
    }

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
            let listed = directory.clone();
            let former = blocking(move || listed.former()).await?;
            self.dispose(store, &request, &directory, former).await?;
            let keeps_marker = request.keeps_marker;
            let forgotten = blocking(move || {
                if keeps_marker {
                    Ok(())
                } else {
                    directory.forget()
                }
            });
            forgotten.await?.map_err(|error| of_disk(&error))?;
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
                let listed = directory.clone();
                let mut paths = blocking(move || listed.all_beside()).await?;
                paths.push(data);
                kept = self.keep(store, request, &directory, paths).await?;
            }
        }
        let removed = store.remove(name).await;
        // After a timeout, the engine may yet remove the volume with whatever is in it.
        if matches!(removed, Err(ExecutorError::Rejected(_))) {
            blocking(move || put_back(kept)).await?;
        }
        removed
    }

    async fn remove_former(&self, store: &dyn VolumeStore, request: &Remove) -> Result<()> {
        let name = &request.name;
        if let Ok(id) = request.former_id.parse::<UploadId>() {
            return match self.find_former(store, name, id).await? {
                Some(FormerPlace::Beside(directory, path)) => {
                    self.dispose(store, request, &directory, vec![path]).await
                }
                Some(FormerPlace::Removed(item)) if request.now => blocking(move || item.delete())
                    .await?
                    .map_err(|error| of_disk(&error)),
                Some(FormerPlace::Removed(_)) | None => Ok(()),
            };
        }
        let Some(directory) = self.open(store, name).await? else {
            return Ok(());
        };
        // What a claim sets aside during the checks stays.
        let listed = directory.clone();
        let former = blocking(move || listed.former()).await?;
        self.dispose(store, request, &directory, former).await
    }

    /// Takes these directories of former data away from their volume.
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
        deleted.await?.map_err(|error| of_disk(&error))
    }

    /// Adds all of these directories to the removed data, or none.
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
        let removed =
            RemovedData::new(place.ok_or_else(|| cannot_keep("the engine has no place for it"))?);
        let directory = directory.clone();
        let name = request.name.clone();
        let is_current = !request.is_former_copy;
        let added = blocking(move || {
            let mut kept = KeptData::new();
            for path in paths {
                match add(&removed, &directory, &name, &path, is_current) {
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
        });
        added.await?.map_err(cannot_keep)
    }
}

fn add(
    removed: &RemovedData,
    directory: &VolumeDirectory,
    name: &str,
    path: &std::path::Path,
    is_current: bool,
) -> io::Result<RemovedItem> {
    let is_own = path == directory.data();
    let id = if is_own {
        UploadId::from_bits(rand::random())
    } else {
        directory.id_of(name, path)
    };
    let origin = if is_own && is_current {
        FormerOrigin::Current
    } else {
        directory.origin_of(path)
    };
    removed.add(id, name, origin, path, directory.place_of_removed(id))
}

/// An item that cannot return stays among the removed data.
fn put_back(kept: KeptData) {
    for (item, place) in kept {
        if let Err(error) = item.put_back(&place) {
            tracing::warn!(volume = item.volume(), %error, "cannot undo the removal of data");
        }
    }
}

fn cannot_keep(why: impl std::fmt::Display) -> ExecutorError {
    ExecutorError::Rejected(format!(
        "its data cannot be kept for seven days ({why}); add --now to delete it for good"
    ))
}
