//! The named volumes of this node: claims of pinned volumes, surveys, removals, jobs that copy data, and standbys.
//!
//! A task's actor calls [`Volumes::claim_all`] to make sure that the engine has the data that the managers expect. The
//! managers' requests arrive through the session at [`Volumes::respond`].
//!
//! The managers decide which generation of a volume is current. A claim compares their decision with the marker that is
//! stored [beside the data](directory), and fails if the node has other data than the claim expects. A claim that
//! replaces data sets the present files aside as [former data](former), and never deletes them. The node runs one claim
//! at a time.

mod aliases;
mod compose;
mod delivery;
mod directory;
mod former;
mod freeze;
mod host_files;
mod host_volumes;
mod image_volumes;
mod jobs;
mod locations;
mod markers;
mod missing;
mod mounts;
mod open_files;
mod parts;
mod process;
mod removal;
mod removed;
mod sizes;
mod standby;
mod survey;
#[cfg(test)]
mod tests;
mod transfer;
mod writer_checks;
mod writers;

use std::{io, path::PathBuf, sync::Arc};

use muster_proto::v1::{self, volume_request::Request};
use muster_types::{
    assignment::Assignment,
    host_storage::{HostStorage, is_path},
    id::UploadId,
    mount::{MountSource, VolumeOptions},
    volume::{Claim, ExpectedContent},
};
use tokio::sync::{Mutex, OwnedMutexGuard};

use self::{
    directory::{VolumeDirectory, VolumeRejection},
    former::FormerPlace,
    host_volumes::HostVolumes,
    sizes::Sizes,
    standby::StandbyCopies,
    writers::Purpose,
};
pub(crate) use self::{
    freeze::Freezes,
    jobs::VolumeJobs,
    locations::{VolumeLocation, writes_to},
    missing::MissingPaths,
    parts::Moment,
    sizes::measure,
    standby::{StandbyHost, Standbys},
};
pub use self::{
    markers::remove_volume_markers, process::run_job as run_volume_job, transfer::VolumeData,
};
use crate::{
    executor::{Executor, ExecutorError, Result, volumes::VolumeStore},
    fence::Grants,
    task::ContainerDirectory,
};

#[derive(Clone, Debug)]
pub(crate) struct Volumes {
    executor: Arc<dyn Executor>,
    containers: Arc<ContainerDirectory>,
    /// Held during a claim, and during other changes that must not overlap with one.
    claiming: Arc<Mutex<()>>,
    /// Held while a task is added to the tasks that may write. See [`Self::admit_start`].
    admitting: Arc<std::sync::Mutex<()>>,
    sizes: Sizes,
    /// The latest scan for other writers. The lock is held during a scan.
    latest_scan: Arc<Mutex<Option<writer_checks::Scan>>>,
    /// The result of the latest scan that a survey has started.
    surveyed_writers: Arc<std::sync::Mutex<Option<Arc<writers::Writers>>>>,
    on_host: HostVolumes,
    compose: compose::ComposeRecord,
    pub(crate) missing: MissingPaths,
    pub(crate) freezes: Freezes,
    pub(crate) grants: Grants,
    expected: jobs::ExpectedPeers,
    copies: StandbyCopies,
}

/// Data on this node that a claim names as if it were an upload.
#[derive(Debug)]
enum RecoveredData {
    Former(FormerPlace),
    /// The path of a volume's files in a promoted standby copy, and the options of its mount.
    Standby(PathBuf, VolumeOptions),
}

impl Volumes {
    pub(crate) fn new(
        executor: Arc<dyn Executor>,
        containers: Arc<ContainerDirectory>,
        host_volumes_dir: PathBuf,
    ) -> Self {
        Self {
            executor,
            containers,
            claiming: Arc::default(),
            admitting: Arc::default(),
            sizes: Sizes::default(),
            latest_scan: Arc::default(),
            surveyed_writers: Arc::default(),
            compose: compose::ComposeRecord::new(&host_volumes_dir),
            missing: MissingPaths::default(),
            copies: StandbyCopies::new(&host_volumes_dir),
            on_host: HostVolumes::new(host_volumes_dir),
            freezes: Freezes::default(),
            grants: Grants::default(),
            expected: jobs::ExpectedPeers::default(),
        }
    }

    /// Makes sure that the engine has the right data for each pinned volume of the task.
    pub(crate) async fn claim_all(&self, assignment: &Assignment) -> Result<()> {
        // The managers reject this name, but placeholders can spell it on a node.
        if options_of(assignment, muster_types::volume::FORMER_DATA_VOLUME).is_some() {
            return Err(ExecutorError::Rejected(
                "a mount names the volume in which muster keeps removed data; use another name"
                    .to_owned(),
            ));
        }
        for claim in &assignment.volumes {
            let options = options_of(assignment, &claim.name);
            self.claim(claim, &options.unwrap_or_default()).await?;
        }
        Ok(())
    }

    /// Makes sure that this node has the data that the claim expects. A missing volume is created with `options`,
    /// unless the claim expects data in it.
    async fn claim(&self, claim: &Claim, options: &VolumeOptions) -> Result<()> {
        let Some(store) = self.executor.volumes() else {
            return Ok(());
        };
        if let Some(storage) = &claim.storage {
            return self.claim_on_host(store, claim, storage, options).await;
        }
        let claiming = Arc::clone(&self.claiming).lock_owned().await;
        let recovered = self.recovered_by(store, claim).await?;
        // The claim of a survey has no options, and may come before that of the task.
        let options = match &recovered {
            Some((_, RecoveredData::Standby(_, recorded)))
                if *options == VolumeOptions::default() =>
            {
                recorded
            }
            Some(_) | None => options,
        };
        let (volume, is_new) = match store.find(&claim.name).await? {
            Some(volume) => (volume, false),
            None if claim.content.has_data() && recovered.is_none() => {
                return Err(rejected(claim, VolumeRejection::Missing));
            }
            None => (store.create(&claim.name, options).await?, true),
        };
        let Some(data) = volume.data else {
            // A first task may meet a volume that somebody has just created with a driver.
            let is_first_task = matches!(
                claim.content,
                ExpectedContent::New | ExpectedContent::Existing
            );
            return if is_first_task {
                Ok(())
            } else {
                Err(rejected(claim, VolumeRejection::Missing))
            };
        };
        self.claim_directory(
            claiming,
            VolumeDirectory::new(data),
            claim,
            is_new,
            recovered,
        )
        .await
    }

    /// Returns the data that this claim recovers, if there is any. `muster volume recover` claims former data as if it
    /// were an upload with the same id, and a promotion does that with a standby copy.
    async fn recovered_by(
        &self,
        store: &dyn VolumeStore,
        claim: &Claim,
    ) -> Result<Option<(UploadId, RecoveredData)>> {
        let ExpectedContent::Imported(id) = claim.content else {
            return Ok(None);
        };
        if let Some((tree, options)) = self.copies.take(id, &claim.name).await? {
            return Ok(Some((id, RecoveredData::Standby(tree, options))));
        }
        let former = self.find_former(store, &claim.name, id).await?;
        Ok(former.map(|place| (id, RecoveredData::Former(place))))
    }

    /// Carries out a claim on the volume's files. `is_new` is true if the engine has just created the volume.
    ///
    /// The blocking thread owns the `claiming` guard, so the lock stays held even if the caller is cancelled.
    async fn claim_directory(
        &self,
        claiming: OwnedMutexGuard<()>,
        directory: VolumeDirectory,
        claim: &Claim,
        is_new: bool,
        recovered: Option<(UploadId, RecoveredData)>,
    ) -> Result<()> {
        let replaces_data = {
            let directory = directory.clone();
            let claim = claim.clone();
            blocking(move || directory.is_replaced_by(&claim)).await?
        };
        // A running container keeps its directory when that is renamed. It would write to former data, which is
        // eventually deleted.
        if replaces_data {
            let volume = [(claim.name.clone(), claim.storage.clone())];
            self.check_writers(&volume, Purpose::Replacement).await?;
        }
        let owned_claim = claim.clone();
        let result = blocking(move || {
            let _claiming = claiming;
            if let Some((id, data)) = recovered {
                stage_recovered(&directory, id, data)?;
            }
            directory.claim(&owned_claim, is_new)
        });
        result
            .await?
            .map_err(|rejection| rejected(claim, rejection))
    }

    /// Carries out the claim of a volume whose data is on a path or a device of this host.
    async fn claim_on_host(
        &self,
        store: &dyn VolumeStore,
        claim: &Claim,
        storage: &HostStorage,
        options: &VolumeOptions,
    ) -> Result<()> {
        // A task that mounts the volume by its name alone must find it with its options.
        if let HostStorage::Volume(driver_options) = storage {
            let options = VolumeOptions {
                driver_options: driver_options.clone(),
                ..options.clone()
            };
            let engine_storage = store.create(&claim.name, &options).await?.storage;
            if engine_storage.as_ref().map(HostStorage::path) != Some(storage.path()) {
                return Err(ExecutorError::Rejected(format!(
                    "volume {} exists on this node with other options, and is not on {}; give the \
                     new volume another name",
                    claim.name,
                    storage.path()
                )));
            }
        }
        let directory = match self.open_on_host(store, &claim.name, storage).await {
            Ok(directory) => directory,
            Err(error) if claim.content.replaces_data() => return Err(error),
            // The task can use the storage even if the daemon cannot open it.
            Err(_) => match self.find_on_host(&claim.name, storage).await? {
                Some(directory) => directory,
                None => return Ok(()),
            },
        };
        let claiming = Arc::clone(&self.claiming).lock_owned().await;
        let recovered = self.recovered_by(store, claim).await?;
        self.claim_directory(claiming, directory, claim, false, recovered)
            .await
    }

    /// Returns the directory of storage on this host without mounting a device. `None` if the path is unusable.
    async fn find_on_host(
        &self,
        name: &str,
        storage: &HostStorage,
    ) -> Result<Option<VolumeDirectory>> {
        let on_host = self.on_host.clone();
        let name = name.to_owned();
        let storage = storage.clone();
        blocking(move || on_host.find(&name, &storage).ok()).await
    }

    /// Returns the directory of storage on this host. Mounts a device unless the engine has already mounted it.
    async fn open_on_host(
        &self,
        store: &dyn VolumeStore,
        name: &str,
        storage: &HostStorage,
    ) -> Result<VolumeDirectory> {
        let mount_point = match storage.file_system() {
            Some(_) => store
                .find(name)
                .await?
                .and_then(|volume| volume.mount_point),
            None => None,
        };
        let on_host = self.on_host.clone();
        let name = name.to_owned();
        let storage = storage.clone();
        let opened = blocking(move || on_host.open(&name, &storage, mount_point.as_deref()));
        opened.await?.map_err(ExecutorError::Rejected)
    }

    /// Returns the files of a volume. `None` if the node has no such volume, or one with a driver.
    async fn open(&self, store: &dyn VolumeStore, name: &str) -> Result<Option<VolumeDirectory>> {
        match self.on_host.storage(name) {
            Some(storage) => self.open_on_host(store, name, &storage).await.map(Some),
            None if is_path(name) => Ok(None),
            None => Ok(store
                .find(name)
                .await?
                .and_then(|volume| volume.data)
                .map(VolumeDirectory::new)),
        }
    }

    /// Returns the files of a volume like [`Self::open`], but mounts no device. Storage of the host that the daemon
    /// cannot use gives `None` instead of an error.
    async fn find(&self, store: &dyn VolumeStore, name: &str) -> Result<Option<VolumeDirectory>> {
        match self.on_host.storage(name) {
            Some(storage) => self.find_on_host(name, &storage).await,
            None => self.open(store, name).await,
        }
    }

    /// Returns the files of a volume like [`Self::open`], for a caller that writes a replacement beside them. Creates a
    /// plain volume that is missing, and fails if the present data cannot be replaced.
    async fn open_to_replace(
        &self,
        store: &dyn VolumeStore,
        name: &str,
        options: &VolumeOptions,
    ) -> Result<Option<VolumeDirectory>> {
        match self.on_host.storage(name) {
            None if !is_path(name) => {
                store.create(name, options).await?;
            }
            // The path is not created, because its disk may just not be mounted.
            Some(storage @ HostStorage::Volume(_))
                if storage.file_system().is_none()
                    && !std::path::Path::new(storage.path()).exists() =>
            {
                return Err(ExecutorError::Rejected(format!(
                    "this host has no {} for volume {name}; create it, or choose another node",
                    storage.path()
                )));
            }
            _ => {}
        }
        let Some(directory) = self.open(store, name).await? else {
            return Ok(None);
        };
        self.check_swap(name, &directory, None).await?;
        Ok(Some(directory))
    }

    /// Fails unless other data can take the place of the volume's. `copy` is that data, once it is complete.
    async fn check_swap(
        &self,
        name: &str,
        directory: &VolumeDirectory,
        copy: Option<PathBuf>,
    ) -> Result<()> {
        let storage = self.on_host.storage(name);
        let shown_path = storage.map_or_else(
            || directory.data().display().to_string(),
            |storage| storage.path().to_owned(),
        );
        let directory = directory.clone();
        let checked = blocking(move || directory.check_swap(&shown_path, copy.as_deref()));
        checked.await?.map_err(ExecutorError::Rejected)
    }

    /// Carries out a request of the managers.
    pub(crate) async fn respond(
        &self,
        request: v1::VolumeRequest,
        jobs: &VolumeJobs,
        standbys: &Standbys,
    ) -> v1::VolumeResponse {
        let running_tasks = match &request.request {
            Some(Request::Survey(survey)) if survey.with_tasks => self.running_tasks().await,
            _ => Vec::new(),
        };
        let mut statuses = Vec::new();
        let mut project = None;
        let mut image = None;
        let mut former = Vec::new();
        let mut kept = Vec::new();
        let mut standby = Vec::new();
        let result = match request.request {
            Some(Request::Jobs(wanted)) => {
                statuses = jobs.follow(wanted);
                Ok(Vec::new())
            }
            Some(Request::Standby(orders)) => standbys.follow(&orders).await.map(|report| {
                standby = report;
                Vec::new()
            }),
            Some(Request::Expire(expire)) => self.expire(expire).await.map(|()| Vec::new()),
            Some(Request::Survey(survey)) => self
                .survey(survey)
                .await
                .inspect(|volumes| jobs.remove_stale_scratch(volumes)),
            Some(Request::Remove(remove)) => self.remove(remove).await.map(|()| Vec::new()),
            Some(Request::ListFormer(query)) => self.list_former(query).await.map(|items| {
                former = items;
                Vec::new()
            }),
            Some(Request::KeepImageVolumes(request)) => {
                kept = self.keep_image_volumes(&request.task_ids).await;
                Ok(Vec::new())
            }
            Some(Request::Prefetch(prefetch)) => {
                jobs.images().prefetch(prefetch.tasks).await;
                Ok(Vec::new())
            }
            Some(Request::FindProject(query)) => {
                self.find_project(query).await.map(|compose_project| {
                    project = Some(compose_project);
                    Vec::new()
                })
            }
            Some(Request::InspectImage(spec)) => {
                self.inspect_image(*spec).await.map(|declarations| {
                    image = declarations;
                    Vec::new()
                })
            }
            None => Err(ExecutorError::Rejected(
                "its muster is too old for this; upgrade it".to_owned(),
            )),
        };
        let error = result.as_ref().err().map(ToString::to_string);
        v1::VolumeResponse {
            sequence: request.sequence,
            volumes: result.unwrap_or_default(),
            jobs: statuses,
            knows_groups: true,
            running_tasks,
            project,
            image,
            former,
            kept,
            standby,
            has_standby: standbys.is_in_use().await,
            error,
        }
    }
}

/// Turns recovered data into the upload with this id, which the claim then puts in place. Blocks.
fn stage_recovered(
    directory: &VolumeDirectory,
    id: UploadId,
    data: RecoveredData,
) -> io::Result<()> {
    let place = match data {
        RecoveredData::Standby(tree, _) => return directory.stage(&tree, id),
        RecoveredData::Former(place) => place,
    };
    directory.stage(&place.path(), id)?;
    if let FormerPlace::Removed(item) = place {
        // A failure is ignored, because a record without its files expires by itself.
        let _ = item.delete();
    }
    Ok(())
}

/// Returns the options of the task's first mount of this volume.
fn options_of(assignment: &Assignment, volume: &str) -> Option<VolumeOptions> {
    let mut mounts = assignment.template.spec.container.mounts.iter();
    mounts.find_map(|mount| match &mount.source {
        MountSource::Volume { name, options } if name == volume => Some(options.clone()),
        MountSource::Volume { .. } | MountSource::Bind { .. } | MountSource::Tmpfs { .. } => None,
    })
}

/// Turns the rejection of a claim into a message that names the next step.
fn rejected(Claim { name, storage, .. }: &Claim, rejection: VolumeRejection) -> ExecutorError {
    let path = storage.as_ref().map_or(name.as_str(), HostStorage::path);
    ExecutorError::Rejected(match rejection {
        VolumeRejection::Missing if storage.is_some() => format!(
            "the data in {path} is gone from this node; mount its disk, run \
             `muster volume restore {name}`, or start empty with `muster volume reset {name}`"
        ),
        VolumeRejection::Immovable(why) => why,
        VolumeRejection::Occupied => format!(
            "this node has other files in {path}; move them away, or use them with \
             `muster volume adopt {name}`"
        ),
        VolumeRejection::Missing => format!(
            "volume {name} was removed or replaced on this node; load a copy with \
             `muster volume import {name}`, choose one with `muster volume adopt {name}`, or \
             start empty with `muster volume reset {name}`"
        ),
        VolumeRejection::Newer => format!(
            "this node has a newer generation of volume {name}, which the next task will use"
        ),
        VolumeRejection::Superseded => format!(
            "this node's copy of volume {name} was superseded; \
             `muster volume inspect --pretty {name}` shows the next step"
        ),
        VolumeRejection::Disk(error) => {
            format!("volume {name} cannot be prepared: {}", disk_error(&error))
        }
    })
}

/// Adds the next step to the message of a file system error.
fn disk_error(error: &io::Error) -> ExecutorError {
    let next_step = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "make room on the node's disk",
        io::ErrorKind::ReadOnlyFilesystem => {
            "check the node's disk with `muster doctor`, and that its daemon has write access to the volume (see \
             docs/volumes.md)"
        }
        io::ErrorKind::PermissionDenied | io::ErrorKind::NotFound => {
            "run the node's daemon as root, with write access to the engine's volumes (see \
             docs/volumes.md)"
        }
        _ => "check the node's disk",
    };
    ExecutorError::Failed(format!("{error}; {next_step}"))
}

/// Runs blocking work on another thread. The work goes on even if the caller is cancelled.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| ExecutorError::Failed(error.to_string()))
}
