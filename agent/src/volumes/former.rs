//! Former data: everything that a node keeps of a volume beside its current data.
//!
//! It is in one of three places: [beside the volume's data](super::directory), in the volume's own directory if another
//! node has the current data, or among the [removed data](super::removed). This file lists it, finds it by its id, and
//! deletes what has expired.

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use muster_proto::v1::{self, volume_request::ListFormer};
use muster_types::{id::UploadId, volume::FormerOrigin};
use tokio::time::sleep;

use super::{
    Volumes, blocking,
    directory::VolumeDirectory,
    of_disk,
    removed::{RemovedData, RemovedItem},
};
use crate::executor::{Result, volumes::VolumeStore};

/// Interval at which removed data gets older. A restart of the daemon adds at most this much to its time.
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

    /// Returns the former data without the node's name. Sizes are those of the latest measurement.
    pub(crate) async fn list_former(&self, request: ListFormer) -> Result<Vec<v1::FormerData>> {
        let Some(store) = self.executor.volumes() else {
            return Ok(Vec::new());
        };
        let is_wanted = |name: &str| {
            request.names.is_empty() || request.names.iter().any(|wanted| wanted == name)
        };
        let mut directories = Vec::new();
        for volume in store.list().await? {
            if let Some(data) = volume.data.filter(|_| is_wanted(&volume.name)) {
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
        let earlier: BTreeSet<String> = request.earlier_copies.iter().cloned().collect();
        let listed = blocking(move || {
            let mut listed = Vec::new();
            for (name, directory) in &directories {
                listed.extend(describe_directory(name, directory, earlier.contains(name)));
            }
            for item in removed.iter().flat_map(RemovedData::all).flatten() {
                listed.extend(item.has_data().then(|| describe_removed(&item)));
            }
            // A device stays mounted while its files are measured.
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

    pub(super) async fn find_former(
        &self,
        store: &dyn VolumeStore,
        name: &str,
        id: UploadId,
    ) -> Result<Option<FormerPlace>> {
        let removed = self.removed_data(store).await?;
        let directory = self.open(store, name).await.unwrap_or_default();
        let name = name.to_owned();
        blocking(move || {
            let item = removed.and_then(|removed| removed.find(id));
            if let Some(item) = item.filter(|item| item.volume() == name && item.has_data()) {
                return Some(FormerPlace::Removed(item));
            }
            let directory = directory?;
            let mut beside = directory.former().into_iter();
            let path = beside.find(|path| directory.id_of(&name, path) == id)?;
            Some(FormerPlace::Beside(directory, path))
        })
        .await
    }

    /// Deletes removed data once its time is over. It never returns.
    pub(crate) async fn expire_removed_data(&self) {
        // An item gets older only by an interval through which it has existed.
        let mut known = Vec::new();
        loop {
            match self.age_removed_data(known).await {
                Ok(present) => known = present,
                Err(error) => {
                    tracing::debug!(%error, "cannot expire former data; trying again");
                    known = Vec::new();
                }
            }
            sleep(AGING_INTERVAL).await;
        }
    }

    /// Returns the items that exist afterwards.
    async fn age_removed_data(&self, known: Vec<UploadId>) -> Result<Vec<UploadId>> {
        let Some(store) = self.executor.volumes() else {
            return Ok(Vec::new());
        };
        let Some(removed) = self.removed_data(store).await? else {
            return Ok(Vec::new());
        };
        let aged = blocking(move || {
            for item in removed.age(&known, AGING_INTERVAL) {
                match item.delete() {
                    Ok(()) => {
                        tracing::info!(volume = item.volume(), id = %item.id, "former data has expired")
                    }
                    Err(error) => {
                        tracing::warn!(volume = item.volume(), %error, "cannot delete former data")
                    }
                }
            }
            removed.all()
        });
        let present = aged.await?.map_err(|error| of_disk(&error))?;
        Ok(present.into_iter().map(|item| item.id).collect())
    }
}

/// `is_earlier` is true if another node has the volume's current data.
fn describe_directory(
    name: &str,
    directory: &VolumeDirectory,
    is_earlier: bool,
) -> Vec<v1::FormerData> {
    let beside = directory.former().into_iter();
    let own = is_earlier.then(|| directory.data().to_owned());
    let described = beside.chain(own).map(|path| {
        let is_own = path == directory.data();
        v1::FormerData {
            // The managers name a node's own copy.
            id: if is_own {
                String::new()
            } else {
                directory.id_of(name, &path).to_string()
            },
            volume: name.to_owned(),
            origin: v1::FormerOrigin::from(directory.origin_of(&path)).into(),
            since: directory.set_aside_time(&path),
            moved_generation: directory.moved_generation(&path),
            has_missed_writes: directory.has_missed_writes(&path),
            path: path.to_string_lossy().into_owned(),
            ..v1::FormerData::default()
        }
    });
    described.collect()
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
