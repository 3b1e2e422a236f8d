//! Former data: everything that a node keeps of a volume beside its current data.
//!
//! It is in one of three places: [beside the volume's data](super::directory), in the volume's own directory if another
//! node has the current data, or among the [removed data](super::removed). This module lists it for the managers,
//! finds it by its id, and runs the loop that deletes removed data when its time is over. That loop never touches the
//! other two places.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use muster_proto::v1::{self, volume_request::ListFormer};
use muster_types::{id::UploadId, volume::FormerOrigin};
use tokio::time::sleep;

use super::{
    Volumes, blocking,
    directory::VolumeDirectory,
    disk_error,
    removed::{RemovedData, RemovedItem},
};
use crate::executor::{Result, volumes::VolumeStore};

/// Interval at which the age of removed data is increased. A restart of the daemon loses at most one interval.
const AGING_INTERVAL: Duration = Duration::from_mins(5);

/// Former data that was found by its id.
#[derive(Debug)]
pub(super) enum FormerPlace {
    Beside(VolumeDirectory, PathBuf),
    Removed(RemovedItem),
}

impl FormerPlace {
    pub(super) fn path(&self) -> PathBuf {
        match self {
            Self::Beside(_, path) => path.clone(),
            Self::Removed(item) => item.data(),
        }
    }
}

impl Volumes {
    /// Returns `None` if nothing was ever removed on this node.
    pub(super) async fn removed_data(
        &self,
        store: &dyn VolumeStore,
    ) -> Result<Option<RemovedData>> {
        Ok(store.former_directory(false).await?.map(RemovedData::new))
    }

    /// Lists the former data of the requested volumes. The managers add the node's name. Sizes are those of the latest
    /// measurement.
    pub(crate) async fn list_former(&self, request: ListFormer) -> Result<Vec<v1::FormerData>> {
        let Some(store) = self.executor.volumes() else {
            return Ok(Vec::new());
        };
        let is_wanted = |name: &str| {
            request.names.is_empty() || request.names.iter().any(|wanted| wanted == name)
        };
        let mut directories = Vec::new();
        for volume in store.list().await? {
            if is_wanted(&volume.name)
                && let Some(data) = volume.data
            {
                directories.push((volume.name, VolumeDirectory::new(data)));
            }
        }
        for name in self
            .on_host
            .names()
            .into_iter()
            .filter(|name| is_wanted(name))
        {
            // Storage that this host lacks has no former data.
            if let Ok(Some(directory)) = self.open(store, &name).await {
                directories.push((name, directory));
            }
        }
        let removed = self.removed_data(store).await?;
        let outdated_copies: BTreeSet<String> = request.earlier_copies.iter().cloned().collect();
        let listed = blocking(move || {
            let listed = describe_all(&directories, &outdated_copies, removed.as_ref());
            // The directories are returned because they keep a device mounted while its files are measured.
            (listed, directories)
        });
        let (mut listed, _directories) = listed.await?;
        listed.retain(|item| is_wanted(&item.volume));
        let paths = listed.iter().map(|item| PathBuf::from(&item.path));
        self.sizes.refresh(paths.collect(), false).await;
        for item in &mut listed {
            let size = self.sizes.latest(item.path.as_ref());
            item.size_bytes = size.map(|size| size.bytes);
            item.modified_at = size.map(|size| size.modified_ms);
        }
        Ok(listed)
    }

    /// Finds the former data of a volume by its id, first among the removed data and then beside the volume.
    pub(super) async fn find_former(
        &self,
        store: &dyn VolumeStore,
        name: &str,
        id: UploadId,
    ) -> Result<Option<FormerPlace>> {
        let removed = self.removed_data(store).await?;
        let directory = self.open(store, name).await.unwrap_or_default();
        let name = name.to_owned();
        blocking(move || find_by_id(removed, directory, &name, id)).await
    }

    /// Deletes removed data once its time is over. It never returns.
    pub(crate) async fn expire_removed_data(&self) {
        // Only the items that already existed before the sleep get older by its duration.
        let mut previous_items = Vec::new();
        loop {
            match self.age_removed_data(previous_items).await {
                Ok(items) => previous_items = items,
                Err(error) => {
                    tracing::debug!(%error, "cannot expire former data; trying again");
                    previous_items = Vec::new();
                }
            }
            sleep(AGING_INTERVAL).await;
        }
    }

    /// Makes these items older by one interval, and deletes those that expire. Returns all items that exist afterwards.
    async fn age_removed_data(&self, previous_items: Vec<UploadId>) -> Result<Vec<UploadId>> {
        let Some(store) = self.executor.volumes() else {
            return Ok(Vec::new());
        };
        let Some(removed) = self.removed_data(store).await? else {
            return Ok(Vec::new());
        };
        let aged = blocking(move || {
            for item in removed.age(&previous_items, AGING_INTERVAL) {
                delete_expired(&item);
            }
            removed.items()
        });
        let present = aged.await?.map_err(|error| disk_error(&error))?;
        Ok(present.into_iter().map(|item| item.id).collect())
    }
}

fn delete_expired(item: &RemovedItem) {
    match item.delete() {
        Ok(()) => tracing::info!(volume = item.volume(), id = %item.id, "former data has expired"),
        Err(error) => tracing::warn!(volume = item.volume(), %error, "cannot delete former data"),
    }
}

/// Searches the removed data of this node, and then the former data beside the volume `name`. Blocks.
fn find_by_id(
    removed: Option<RemovedData>,
    directory: Option<VolumeDirectory>,
    name: &str,
    id: UploadId,
) -> Option<FormerPlace> {
    if let Some(item) = removed.and_then(|removed| removed.find(id))
        && item.volume() == name
        && item.has_data()
    {
        return Some(FormerPlace::Removed(item));
    }
    let directory = directory?;
    let path = directory
        .former()
        .into_iter()
        .find(|path| directory.id_of(name, path) == id)?;
    Some(FormerPlace::Beside(directory, path))
}

/// Describes the former data of these volumes, and all removed data. `outdated_copies` names the volumes whose current
/// data is on another node. Blocks.
fn describe_all(
    directories: &[(String, VolumeDirectory)],
    outdated_copies: &BTreeSet<String>,
    removed: Option<&RemovedData>,
) -> Vec<v1::FormerData> {
    let mut listed = Vec::new();
    for (name, directory) in directories {
        for path in directory.former() {
            listed.push(describe_path(name, directory, &path));
        }
        if outdated_copies.contains(name) {
            listed.push(describe_path(name, directory, directory.data()));
        }
    }
    let removed_items = removed.and_then(|removed| removed.items().ok());
    for item in removed_items.unwrap_or_default() {
        if item.has_data() {
            listed.push(describe_removed(&item));
        }
    }
    listed
}

/// Describes former data beside the volume `name`, or the volume's own data.
fn describe_path(name: &str, directory: &VolumeDirectory, path: &Path) -> v1::FormerData {
    // The managers choose the id of the copy in the volume's own directory.
    let id = if path == directory.data() {
        String::new()
    } else {
        directory.id_of(name, path).to_string()
    };
    v1::FormerData {
        id,
        volume: name.to_owned(),
        origin: v1::FormerOrigin::from(directory.origin_of(path)).into(),
        since: directory.set_aside_time(path),
        moved_generation: directory.moved_generation(path),
        has_missed_writes: directory.has_missed_writes(path),
        path: path.to_string_lossy().into_owned(),
        ..v1::FormerData::default()
    }
}

fn describe_removed(item: &RemovedItem) -> v1::FormerData {
    let origin: FormerOrigin = item.origin();
    v1::FormerData {
        id: item.id.to_string(),
        volume: item.volume().to_owned(),
        origin: v1::FormerOrigin::from(origin).into(),
        since: Some(item.removed_at()),
        remaining_ms: u64::try_from(item.remaining().as_millis()).ok(),
        path: item.data().to_string_lossy().into_owned(),
        ..v1::FormerData::default()
    }
}
