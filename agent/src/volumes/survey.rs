//! Responds to a survey, in which the managers request which volumes this node has and in which generation.
//!
//! A survey also carries claims and supersessions. They are applied first, so the response shows the markers that they
//! have written. The failure of one of them does not fail the survey. A survey waits only briefly for sizes and for the
//! scan for other writers, and otherwise reports the results of earlier ones.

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
    disk_error,
    host_volumes::{self, HostVolumes},
    open_files,
    sizes::Sizes,
    writers::{Place, Purpose, Writer, Writers},
};
use crate::executor::{
    ContainerState, Result,
    volumes::{NamedVolume, VolumeStore},
};

/// The report about a volume, and its directory if its files can be measured.
type SurveyedVolume = (v1::NodeVolume, Option<VolumeDirectory>);

/// A volume on a path or a device of the host that the survey names.
struct RequestedStorage {
    name: String,
    storage: HostStorage,
    /// Files without a marker are reported too.
    is_searched: bool,
}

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
            if let Some(storage) = volume.storage {
                on_host.push(RequestedStorage {
                    name,
                    storage: storage.into(),
                    is_searched: volume.is_searched,
                });
            }
        }
        let storages = on_host
            .iter()
            .map(|requested| (requested.name.clone(), requested.storage.clone()));
        self.on_host.update_storages(&names, storages);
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
        let mut engine_volumes = if is_complete {
            self.list(store).await?
        } else {
            Vec::new()
        };
        for name in names.iter().filter(|name| !is_path(name)) {
            engine_volumes.extend(store.find(name).await?);
        }
        let host = self.on_host.clone();
        let writers = if engine_volumes.is_empty() && on_host.is_empty() {
            None
        } else {
            self.recent_writers().await
        };
        let surveyed = blocking(move || {
            let mut surveyed = find_all(&host, engine_volumes, on_host);
            add_foreign_writers(&host, writers.as_deref(), &mut surveyed);
            surveyed
        });
        let surveyed = surveyed.await?;
        if !with_sizes {
            return Ok(surveyed.into_iter().map(|(volume, _)| volume).collect());
        }
        let directories = surveyed
            .iter()
            .filter_map(|(_, directory)| directory.as_ref());
        let paths = directories
            .map(|directory| directory.data().to_owned())
            .collect();
        self.sizes.refresh(paths, is_complete).await;
        let sizes = self.sizes.clone();
        blocking(move || {
            surveyed
                .into_iter()
                .map(|volume| with_details(volume, &sizes))
                .collect()
        })
        .await
    }

    /// Returns the ids of the tasks whose containers run. An error of the engine is ignored here, because the survey
    /// itself then fails too. A task that its fence has frozen is left out, because its volumes may have been promoted.
    pub(super) async fn running_tasks(&self) -> Vec<String> {
        let containers = self.executor.list().await.unwrap_or_default();
        containers
            .into_iter()
            .filter(|container| matches!(container.state, ContainerState::Running { .. }))
            .filter(|container| !self.freezes.is_fenced(&container.container))
            .map(|container| container.task_id.to_string())
            .collect()
    }

    /// Records in a volume's marker that a later generation exists. Does nothing if this node lacks the volume.
    async fn supersede(
        &self,
        store: &dyn VolumeStore,
        Supersession {
            name,
            marker,
            successor,
            was_away,
            moved_at,
        }: Supersession,
    ) -> Result<()> {
        let claiming = Arc::clone(&self.claiming).lock_owned().await;
        let Some(directory) = self.find(store, &name).await? else {
            return Ok(());
        };
        let Some(Ok(marker)) = marker.map(Marker::try_from) else {
            return Ok(());
        };
        let written = blocking(move || {
            let _claiming = claiming;
            directory.supersede(marker, successor, was_away, moved_at)
        });
        written.await?.map_err(|error| disk_error(&error))
    }
}

/// Adds the latest size, the path, and the paths of former data to the report about a volume. Blocks.
fn with_details((mut volume, directory): SurveyedVolume, sizes: &Sizes) -> v1::NodeVolume {
    if let Some(directory) = directory {
        let to_string = |path: PathBuf| path.to_string_lossy().into_owned();
        let size = sizes.latest(directory.data());
        volume.size_bytes = size.map(|size| size.bytes);
        volume.modified_at = size.map(|size| size.modified_ms);
        volume.former_paths = directory.former().into_iter().map(to_string).collect();
        volume.path = to_string(directory.data().to_owned());
    }
    volume
}

/// Adds to each report which container or process outside of the cluster writes to the volume. `writers` is `None` if
/// the latest scan has failed, or if none has finished. Blocks.
fn add_foreign_writers(
    host: &HostVolumes,
    writers: Option<&Writers>,
    surveyed: &mut [SurveyedVolume],
) {
    let may_miss_writers = writers.is_none() || !open_files::sees_all_processes();
    for (volume, directory) in surveyed {
        let place = match host.storage(&volume.name) {
            Some(storage) => Some(Place::OnHost(storage)),
            None => directory
                .as_ref()
                .map(|directory| Place::OfEngine(directory.data().to_owned())),
        };
        let find_writer = |purpose| match writers?.find(&volume.name, place.as_ref(), purpose)? {
            Writer::Foreign(writer) => Some(writer.into()),
            Writer::Task(_) => None,
        };
        // Each writer that delays a task also prevents a replacement, so the second search is rarely needed.
        let prevents_replacement = find_writer(Purpose::Replacement);
        let mut delays_task = None;
        if prevents_replacement.is_some() {
            delays_task = find_writer(Purpose::Task);
        }
        if delays_task.is_none() && may_miss_writers {
            delays_task = Some((&ForeignWriter::Unknown).into());
        }
        volume.foreign_writer = delays_task;
        volume.any_foreign_writer = prevents_replacement;
    }
}

/// Describes the engine's volumes and the requested storage of the host, ordered by name. Blocks.
fn find_all(
    host: &HostVolumes,
    engine_volumes: Vec<NamedVolume>,
    on_host: Vec<RequestedStorage>,
) -> Vec<SurveyedVolume> {
    let mut surveyed: BTreeMap<String, SurveyedVolume> = BTreeMap::new();
    for NamedVolume {
        name,
        data,
        storage,
        ..
    } in engine_volumes
    {
        let volume = match data {
            Some(data) => describe(name.clone(), VolumeDirectory::new(data)),
            None => {
                let is_requested = on_host.iter().any(|requested| requested.name == name);
                let remote = v1::NodeVolume {
                    name: name.clone(),
                    is_remote: true,
                    is_on_device: !is_requested
                        && storage.as_ref().is_some_and(host_volumes::is_on_own_disk),
                    ..v1::NodeVolume::default()
                };
                Some((remote, None))
            }
        };
        if let Some(volume) = volume {
            surveyed.insert(name, volume);
        }
    }
    for requested in on_host {
        // An existing plain volume wins, because the options of a mount do not change it.
        let is_plain_volume = surveyed
            .get(&requested.name)
            .is_some_and(|(volume, _)| !volume.is_remote);
        if !is_plain_volume && let Some(volume) = describe_on_host(host, &requested) {
            surveyed.insert(requested.name, volume);
        }
    }
    surveyed.into_values().collect()
}

/// Describes a volume on storage of the host. Returns `None` if there is nothing to report. Blocks.
fn describe_on_host(host: &HostVolumes, requested: &RequestedStorage) -> Option<SurveyedVolume> {
    let RequestedStorage {
        name,
        storage,
        is_searched,
    } = requested;
    let directory = match host.find(name, storage) {
        Ok(directory) => directory,
        Err(unusable) => return Some((unusable.describe(name.clone()), None)),
    };
    if let Some(volume) = describe(name.clone(), directory.clone()) {
        return Some(volume);
    }
    if !is_searched {
        return None;
    }
    if let Some(volume) = describe_last_claimed(name, &directory) {
        return Some((volume, Some(directory)));
    }
    let volume = v1::NodeVolume {
        name: name.clone(),
        finding: Some(HostVolumes::search(storage)?),
        ..v1::NodeVolume::default()
    };
    Some((volume, Some(directory)))
}

/// Describes the files with the marker of the volume that has claimed their path last, but only if that copy has been
/// superseded or has superseded another. A volume that was renamed then still finds out which copy is current.
fn describe_last_claimed(name: &str, directory: &VolumeDirectory) -> Option<v1::NodeVolume> {
    let last_claimed = directory.as_last_claimed().filter(|last_claimed| {
        last_claimed.successor().is_some() || last_claimed.has_predecessor()
    })?;
    describe(name.to_owned(), last_claimed).map(|(volume, _)| volume)
}

/// Returns `None` for a volume without data.
fn describe(name: String, directory: VolumeDirectory) -> Option<SurveyedVolume> {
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
