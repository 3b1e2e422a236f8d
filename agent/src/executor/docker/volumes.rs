//! The named volumes of Docker Engine: its [`VolumeStore`], and a check of a new container's volumes.
//!
//! The engine creates a volume for the first container that uses it. If a later container names other options, the
//! engine silently ignores them, and the application would write to the old place (moby
//! `daemon/volume/service/store.go`, `create`). [`check`] rejects such a task.
//!
//! Removed data is kept in a volume of its own, [`FORMER_DATA_VOLUME`], which the list of volumes leaves out.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io,
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use bollard::{
    Docker as Client,
    models::{
        ContainerInspectResponse, ContainerSummary, Volume, VolumeCreateRequest, VolumeScopeEnum,
    },
    query_parameters::{ListContainersOptions, ListVolumesOptions, RemoveVolumeOptions},
};
use muster_types::{
    assignment::Assignment,
    container::ContainerSpec,
    host_storage::HostStorage,
    mount::{MountSource, VolumeOptions},
    volume::FORMER_DATA_VOLUME,
};

use super::{Docker, failure, ownership};
use crate::executor::{
    ContainerId, ExecutorError, Result, labels,
    volumes::{ForeignMount, NamedVolume, VolumeStore, is_unnamed, kept_record},
};

#[async_trait]
impl VolumeStore for Docker {
    async fn list(&self) -> Result<Vec<NamedVolume>> {
        let listed = self
            .client()
            .await?
            .list_volumes(None::<ListVolumesOptions>)
            .await;
        let volumes = listed
            .map_err(failure::of_engine)?
            .volumes
            .unwrap_or_default();
        let user_volumes = volumes
            .into_iter()
            .filter(|volume| volume.name != FORMER_DATA_VOLUME);
        Ok(user_volumes.map(to_named_volume).collect())
    }

    async fn find(&self, name: &str) -> Result<Option<NamedVolume>> {
        match self.client().await?.inspect_volume(name).await {
            Ok(volume) => Ok(Some(to_named_volume(volume))),
            Err(error) if failure::is_not_found(&error) => Ok(None),
            Err(error) => Err(failure::of_engine(error)),
        }
    }

    async fn create(&self, name: &str, options: &VolumeOptions) -> Result<NamedVolume> {
        let request = VolumeCreateRequest {
            name: Some(name.to_owned()),
            labels: Some(options.labels.clone().into_iter().collect()),
            driver_opts: Some(options.driver_options.clone().into_iter().collect()),
            ..VolumeCreateRequest::default()
        };
        self.client()
            .await?
            .create_volume(request)
            .await
            .map(to_named_volume)
            .map_err(failure::of_engine)
    }

    async fn foreign_mounts(&self) -> Result<Vec<ForeignMount>> {
        // Without `all`, the list has the containers that run, are paused or restart.
        let listed = self
            .client()
            .await?
            .list_containers(None::<ListContainersOptions>)
            .await;
        let mut mounts = Vec::new();
        for container in listed.map_err(failure::of_engine)? {
            let id = container.id.clone().unwrap_or_default();
            let label = |name: &str| container.labels.as_ref()?.get(name);
            let is_own_task = ownership::is_listed_as_task(&container)
                && labels::owner(&self.options.identity, label).is_some();
            if is_own_task || self.own_containers.contains(&id) {
                continue;
            }
            let name = name_of(&container);
            let writable = container
                .mounts
                .iter()
                .flatten()
                .filter(|mount| mount.rw == Some(true));
            mounts.extend(writable.map(|mount| ForeignMount {
                container_id: ContainerId(id.clone()),
                container: name.to_owned(),
                volume: mount.name.clone(),
                has_plugin: mount.driver.as_ref().is_some_and(|name| name != "local"),
                source: mount.source.clone().unwrap_or_default().into(),
            }));
        }
        Ok(mounts)
    }

    fn docker_socket(&self) -> Option<&Path> {
        Some(&self.options.socket)
    }

    /// The daemon's systemd unit has `PrivateTmp=`, so it sees other files in these directories than the engine does.
    fn shares_path(&self, path: &Path) -> bool {
        !path.starts_with("/tmp") && !path.starts_with("/var/tmp")
    }

    /// The directory is that of a real volume. The daemon's unit cannot rename files to a place outside of the engine's
    /// volumes, and the engine would treat any other directory among them as a volume anyway.
    async fn former_directory(&self, creates: bool) -> Result<Option<PathBuf>> {
        let volume = if creates {
            Some(
                self.create(FORMER_DATA_VOLUME, &VolumeOptions::default())
                    .await?,
            )
        } else {
            self.find(FORMER_DATA_VOLUME).await?
        };
        Ok(volume.and_then(|volume| volume.data))
    }

    /// The engine cannot rename a volume, so each volume keeps its generated name and gets a [`kept_record`].
    async fn keep_image_volumes(
        &self,
        assignment: &Assignment,
        container: &ContainerId,
    ) -> Result<BTreeMap<String, Result<String>>> {
        let details = self.inspected(&container.0).await?;
        let spec = &assignment.template.spec.container;
        let mut kept = BTreeMap::new();
        for volume in unnamed(&details).filter(|volume| spec.has_own_data_at(volume.target)) {
            let name = match record_as_kept(volume.data) {
                Ok(()) => Ok(volume.name.to_owned()),
                Err(error) => Err(ExecutorError::Failed(format!(
                    "cannot keep volume {}: {error}",
                    volume.name
                ))),
            };
            kept.insert(volume.target.to_owned(), name);
        }
        Ok(kept)
    }

    async fn remove(&self, name: &str) -> Result<()> {
        match self
            .client()
            .await?
            .remove_volume(name, None::<RemoveVolumeOptions>)
            .await
        {
            Ok(()) => Ok(()),
            Err(error) if failure::is_not_found(&error) => Ok(()),
            Err(error) if failure::is_conflict(&error) => Err(ExecutorError::Rejected(format!(
                "a container has it; find the container there with \
                 `docker ps --all --filter volume={name}`, and remove it"
            ))),
            Err(error) => Err(failure::of_engine(error)),
        }
    }
}

/// A container's volume whose name the engine has chosen.
pub(super) struct UnnamedVolume<'a> {
    name: &'a str,
    target: &'a str,
    data: &'a Path,
}

impl UnnamedVolume<'_> {
    pub(super) fn is_kept(&self) -> bool {
        kept_record(self.data).exists()
    }
}

/// Returns the volumes of a container whose names the engine has generated.
pub(super) fn unnamed(
    container: &ContainerInspectResponse,
) -> impl Iterator<Item = UnnamedVolume<'_>> {
    container.mounts.iter().flatten().filter_map(|mount| {
        Some(UnnamedVolume {
            name: mount.name.as_deref().filter(|name| is_unnamed(name))?,
            target: mount.destination.as_deref()?,
            data: Path::new(mount.source.as_deref()?),
        })
    })
}

/// Creates the [`kept_record`] of a volume, and syncs its directory.
fn record_as_kept(data: &Path) -> io::Result<()> {
    let record = kept_record(data);
    File::create(&record)?;
    File::open(record.with_file_name(""))?.sync_all()
}

/// Returns the name of a container, or its id if it has none.
pub(super) fn name_of(container: &ContainerSummary) -> &str {
    let mut names = container
        .names
        .iter()
        .flatten()
        .filter_map(|name| name.strip_prefix('/'));
    // The names of links have a further slash.
    names
        .find(|name| !name.contains('/'))
        .or(container.id.as_deref())
        .unwrap_or_default()
}

fn to_named_volume(volume: Volume) -> NamedVolume {
    let is_local = volume.driver == VolumeOptions::LOCAL && volume.options.is_empty();
    let mount_point = PathBuf::from(volume.mountpoint);
    NamedVolume {
        name: volume.name,
        data: is_local.then(|| mount_point.clone()),
        storage: HostStorage::of_options(&volume.driver, &volume.options.into_iter().collect()),
        mount_point: Some(mount_point),
        has_plugin: volume.driver != VolumeOptions::LOCAL,
    }
}

/// Rejects a container whose volumes exist on this node in another form.
pub(super) async fn check(client: &Client, spec: &ContainerSpec) -> Result<()> {
    for mount in &spec.mounts {
        let MountSource::Volume { name, options } = &mount.source else {
            continue;
        };
        let has_options = !options.driver.is_empty() || !options.driver_options.is_empty();
        if name.is_empty() || !has_options {
            continue;
        }
        match client.inspect_volume(name).await {
            Ok(existing) => {
                if let Some(message) = conflict(name, options, &existing) {
                    return Err(ExecutorError::Rejected(message));
                }
            }
            Err(error) if failure::is_not_found(&error) => {}
            Err(error) => match failure::of_engine(error) {
                unavailable @ ExecutorError::Unavailable(_) => return Err(unavailable),
                // The creation of the container will fail too, and report the cause.
                ExecutorError::Rejected(_) | ExecutorError::Gone | ExecutorError::Failed(_) => {}
            },
        }
    }
    Ok(())
}

/// Returns the difference between an existing volume and the wanted one. Options can contain
/// passwords, so only their names are shown.
fn conflict(name: &str, wanted: &VolumeOptions, existing: &Volume) -> Option<String> {
    let without_tag = |driver: &str| driver.trim_end_matches(":latest").to_owned();
    let next_step = format!(
        "remove it there with `docker volume rm {name}` if its files are not needed, or give the \
         new volume another name"
    );
    if !wanted.driver.is_empty() && without_tag(&wanted.driver) != without_tag(&existing.driver) {
        return Some(format!(
            "volume {name} exists on this node with the driver {} instead of {}; {next_step}",
            existing.driver, wanted.driver
        ));
    }
    // All hosts share such a volume, and only the engine that created it knows its options (moby
    // `store.go`, `getVolume`).
    let is_shared = existing.scope == Some(VolumeScopeEnum::GLOBAL);
    if wanted.driver_options.is_empty() || is_shared {
        return None;
    }
    let keys: BTreeSet<&String> = wanted
        .driver_options
        .keys()
        .chain(existing.options.keys())
        .collect();
    let differing: Vec<&str> = keys
        .into_iter()
        .filter(|key| wanted.driver_options.get(*key) != existing.options.get(*key))
        .map(String::as_str)
        .collect();
    if differing.is_empty() {
        return None;
    }
    Some(format!(
        "volume {name} exists on this node with other options ({}), which the engine would \
         keep; {next_step}",
        differing.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_that_exists_in_another_form_is_rejected() {
        let existing = Volume {
            driver: "local".to_owned(),
            options: [("type", "nfs"), ("device", ":/old"), ("o", "password=a")]
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
            ..Volume::default()
        };
        let wanted = |driver: &str, options: &[(&str, &str)]| VolumeOptions {
            driver: driver.to_owned(),
            driver_options: options
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .collect(),
            ..VolumeOptions::default()
        };
        let same = [("type", "nfs"), ("device", ":/old"), ("o", "password=a")];
        for fine in [
            wanted("local", &same),
            wanted("", &same),
            wanted("local", &[]),
        ] {
            assert_eq!(conflict("data", &fine, &existing), None, "{fine:?}");
        }
        let said = conflict("data", &wanted("rexray", &same), &existing).expect("another driver");
        assert!(
            said.contains("the driver local instead of rexray"),
            "{said}"
        );
        let other = wanted("", &[("type", "nfs"), ("device", ":/new")]);
        let said = conflict("data", &other, &existing).expect("another device");
        assert!(
            said.contains("other options (device, o), which the engine would keep"),
            "{said}"
        );
        assert!(!said.contains("password="), "{said}");
    }

    #[test]
    fn a_volume_that_hosts_share_has_its_options_on_one_of_them() {
        let existing = Volume {
            driver: "rexray".to_owned(),
            scope: Some(VolumeScopeEnum::GLOBAL),
            ..Volume::default()
        };
        let mut wanted = VolumeOptions {
            driver: "rexray".to_owned(),
            driver_options: [("size".to_owned(), "50".to_owned())].into(),
            ..VolumeOptions::default()
        };
        assert_eq!(conflict("data", &wanted, &existing), None);
        wanted.driver = "local".to_owned();
        assert!(conflict("data", &wanted, &existing).is_some());
    }
}
