//! Reports the volumes of this node, after it has written the markers that are due.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use muster_proto::v1::{
    self,
    volume_request::{Supersession, Survey},
};
use muster_types::{
    host_storage::{HostStorage, is_path},
    mount::VolumeOptions,
    volume::{Claim, ForeignWriter, Marker, VolumeCopy},
};

use super::{
    Volumes, blocking,
    directory::VolumeDirectory,
    host_volumes::{self, HostVolumes},
    of_disk, open_files,
    writers::{Place, Purpose, Writer, Writers},
};
use crate::executor::{
    ContainerState, Result,
    volumes::{NamedVolume, VolumeStore},
};

/// A volume, and its files if they can be measured.
type Found = (v1::NodeVolume, Option<VolumeDirectory>);

impl Volumes {
    pub(super) async fn survey(&self, survey: Survey) -> Result<Vec<v1::NodeVolume>> {
        let Survey {
            mut claims,
            names,
            with_sizes,
            supersessions,
            host_volumes,
            with_tasks: _,
        } = survey;
        let Some(store) = self.executor.volumes() else {
            return Ok(Vec::new());
        };
        let mut on_host = Vec::new();
        for (name, volume) in host_volumes {
            claims.extend(volume.claim);
            on_host.extend(
                volume
                    .storage
                    .map(|storage| (name, HostStorage::from(storage), volume.is_searched)),
            );
        }
        self.on_host.note(
            &names,
            on_host
                .iter()
                .map(|(name, storage, _)| (name.clone(), storage.clone())),
        );
        for claim in claims
            .into_iter()
            .filter_map(|claim| Claim::try_from(claim).ok())
        {
            // The task that needs the volume shows the same error to users.
            if let Err(error) = self.claim(&claim, &VolumeOptions::default()).await {
                tracing::debug!(volume = claim.name, %error, "a volume got no marker");
            }
        }
        for supersession in supersessions {
            let name = supersession.name.clone();
            if let Err(error) = self.supersede(store, supersession).await {
                tracing::warn!(volume = name, %error, "cannot record that a copy is outdated");
            }
        }
        let is_complete = names.is_empty();
        let mut of_engine = if is_complete {
            self.list(store).await?
        } else {
            Vec::new()
        };
        for name in names.iter().filter(|name| !is_path(name)) {
            of_engine.extend(store.find(name).await?);
        }
        let host = self.on_host.clone();
        let writers = if of_engine.is_empty() && on_host.is_empty() {
            None
        } else {
            self.recent_writers().await
        };
        let found = blocking(move || {
            let mut found = find_all(&host, of_engine, on_host);
            add_foreign_writers(&host, writers.as_deref(), &mut found);
            found
        });
        let found = found.await?;
        if !with_sizes {
            return Ok(found.into_iter().map(|(volume, _)| volume).collect());
        }
        let directories = found.iter().filter_map(|(_, directory)| directory.as_ref());
        let paths = directories
            .map(|directory| directory.data().to_owned())
            .collect();
        self.sizes.refresh(paths, is_complete).await;
        let sizes = self.sizes.clone();
        let add_details = move |(mut volume, directory): Found| {
            if let Some(directory) = directory {
                let text = |path: PathBuf| path.to_string_lossy().into_owned();
                let size = sizes.latest(directory.data());
                volume.size_bytes = size.map(|size| size.bytes);
                volume.modified_at = size.map(|size| size.modified_ms);
                volume.former_paths = directory.former().into_iter().map(text).collect();
                volume.path = text(directory.data().to_owned());
            }
            volume
        };
        blocking(move || found.into_iter().map(add_details).collect()).await
    }

    /// Returns the ids of the tasks whose containers run. An engine that fails fails the survey too.
    pub(super) async fn running_tasks(&self) -> Vec<String> {
        let containers = self.executor.list().await.unwrap_or_default();
        containers
            .into_iter()
            .filter(|found| matches!(found.state, ContainerState::Running { .. }))
            .map(|found| found.task_id.to_string())
            .collect()
    }

    async fn supersede(
        &self,
        store: &dyn VolumeStore,
        Supersession {
            name,
            marker,
            successor,
            was_away,
        }: Supersession,
    ) -> Result<()> {
        let claiming = Arc::clone(&self.claiming).lock_owned().await;
        let directory = self.find(store, &name).await?;
        let (Some(directory), Some(Ok(marker))) = (directory, marker.map(Marker::try_from)) else {
            return Ok(());
        };
        let written = blocking(move || {
            let _claiming = claiming;
            directory.supersede(marker, successor, was_away)
        });
        written.await?.map_err(|error| of_disk(&error))
    }
}

/// `writers` is `None` if the latest scan has failed, or none has finished.
fn add_foreign_writers(host: &HostVolumes, writers: Option<&Writers>, found: &mut [Found]) {
    let is_partial = writers.is_none() || !open_files::sees_all_processes();
    let unknown = || is_partial.then(|| (&ForeignWriter::Unknown).into());
    for (volume, directory) in found {
        let of_engine = || Some(Place::OfEngine(directory.as_ref()?.data().to_owned()));
        let place = host
            .storage(&volume.name)
            .map(Place::OnHost)
            .or_else(of_engine);
        let find = |purpose| match writers?.find(&volume.name, place.as_ref(), purpose)? {
            Writer::Foreign(writer) => Some(writer.into()),
            Writer::Task(_) => None,
        };
        let any = find(Purpose::Replacement);
        let for_task = any.as_ref().and_then(|_| find(Purpose::Task));
        volume.foreign_writer = for_task.or_else(unknown);
        volume.any_foreign_writer = any;
    }
}

/// The flag of `on_host` is true if files without a marker count, too.
fn find_all(
    host: &HostVolumes,
    of_engine: Vec<NamedVolume>,
    on_host: Vec<(String, HostStorage, bool)>,
) -> Vec<Found> {
    let mut found: BTreeMap<String, Found> = BTreeMap::new();
    for NamedVolume {
        name,
        data,
        storage,
        ..
    } in of_engine
    {
        let volume = match data {
            Some(data) => describe(name.clone(), VolumeDirectory::new(data)),
            None => {
                let remote = v1::NodeVolume {
                    name: name.clone(),
                    is_remote: true,
                    is_on_device: on_host.iter().all(|(other, ..)| *other != name)
                        && storage.as_ref().is_some_and(host_volumes::is_on_own_disk),
                    ..v1::NodeVolume::default()
                };
                Some((remote, None))
            }
        };
        found.extend(volume.map(|volume| (name, volume)));
    }
    for (name, storage, is_searched) in on_host {
        // The options of a mount do not change a plain volume that exists.
        if found
            .get(&name)
            .is_some_and(|(volume, _)| !volume.is_remote)
        {
            continue;
        }
        let volume = match host.find(&name, &storage) {
            Err(unusable) => Some((unusable.describe(name.clone()), None)),
            Ok(directory) => describe(name.clone(), directory.clone()).or_else(|| {
                if is_searched && let Some(volume) = of_former_name(&name, &directory) {
                    return Some((volume, Some(directory)));
                }
                let finding = Some(is_searched.then(|| HostVolumes::search(&storage))??);
                let volume = v1::NodeVolume {
                    name: name.clone(),
                    finding,
                    ..v1::NodeVolume::default()
                };
                Some((volume, Some(directory)))
            }),
        };
        found.extend(volume.map(|volume| (name, volume)));
    }
    found.into_values().collect()
}

/// Describes files that have been superseded under another name, or have superseded others. A renamed volume follows
/// that record.
fn of_former_name(name: &str, directory: &VolumeDirectory) -> Option<v1::NodeVolume> {
    let last = directory
        .as_last_claimed()
        .filter(|last| last.successor().is_some() || last.has_predecessor())?;
    describe(name.to_owned(), last).map(|(volume, _)| volume)
}

/// Returns `None` for a volume without data.
fn describe(name: String, directory: VolumeDirectory) -> Option<Found> {
    let mut volume = v1::NodeVolume {
        name,
        has_missed_writes: directory.has_any_missed_writes(),
        ..v1::NodeVolume::default()
    };
    match directory.copy()? {
        VolumeCopy::Marked(marker) => {
            volume.marker = Some(marker.into());
            volume.successor = directory.successor();
        }
        copy => volume.is_unreadable = copy == VolumeCopy::Unreadable,
    }
    Some((volume, Some(directory)))
}
