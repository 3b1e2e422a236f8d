//! The named volumes of this node as the managers see them: claims of pinned volumes, surveys and removals.

mod directory;
mod freeze;
mod jobs;
mod process;
mod sizes;
#[cfg(test)]
mod tests;
mod transfer;

use std::{io, path::PathBuf, sync::Arc};

use muster_proto::v1::{
    self,
    volume_request::{Expire, Remove, Request, Supersession, Survey},
};
use muster_types::{
    assignment::Assignment,
    mount::{MountSource, VolumeOptions},
    volume::{Claim, ExpectedContent, Marker, VolumeCopy},
};
use tokio::sync::Mutex;

use self::{
    directory::{VolumeDirectory, VolumeRejection},
    sizes::Sizes,
};
pub(crate) use self::{freeze::Freezes, jobs::VolumeJobs, sizes::measure};
pub use self::{process::run_job as run_volume_job, transfer::VolumeData};
use crate::{
    executor::{
        Executor, ExecutorError, Result,
        volumes::{NamedVolume, VolumeStore},
    },
    task::context::ContainerDirectory,
};

#[derive(Clone, Debug)]
pub(crate) struct Volumes {
    executor: Arc<dyn Executor>,
    containers: Arc<ContainerDirectory>,
    /// Held during a claim.
    claiming: Arc<Mutex<()>>,
    sizes: Sizes,
    pub(crate) freezes: Freezes,
    expected: jobs::ExpectedPeers,
}

impl Volumes {
    pub(crate) fn new(executor: Arc<dyn Executor>, containers: Arc<ContainerDirectory>) -> Self {
        Self {
            executor,
            containers,
            claiming: Arc::default(),
            sizes: Sizes::default(),
            freezes: Freezes::default(),
            expected: jobs::ExpectedPeers::default(),
        }
    }

    /// Makes sure that the engine has the right data for each pinned volume of the task.
    pub(crate) async fn claim_all(&self, assignment: &Assignment) -> Result<()> {
        for claim in &assignment.volumes {
            let options = options_of(assignment, &claim.name);
            self.claim(claim, &options.unwrap_or_default()).await?;
        }
        Ok(())
    }

    async fn claim(&self, claim: &Claim, options: &VolumeOptions) -> Result<()> {
        let Some(store) = self.executor.volumes() else {
            return Ok(());
        };
        let claiming = Arc::clone(&self.claiming).lock_owned().await;
        let (volume, is_new) = match store.find(&claim.name).await? {
            Some(volume) => (volume, false),
            None if claim.content.has_data() => {
                return Err(rejected(claim, VolumeRejection::Missing));
            }
            None => (store.create(&claim.name, options).await?, true),
        };
        let Some(data) = volume.data else {
            // A first task may meet a volume that somebody has just created with a driver.
            let is_first = matches!(
                claim.content,
                ExpectedContent::New | ExpectedContent::Existing
            );
            return if is_first {
                Ok(())
            } else {
                Err(rejected(claim, VolumeRejection::Missing))
            };
        };
        let wanted = claim.clone();
        let claimed = blocking(move || {
            let _claiming = claiming;
            VolumeDirectory::new(data).claim(&wanted, is_new)
        });
        claimed
            .await?
            .map_err(|rejection| rejected(claim, rejection))
    }

    /// Carries out a request of the managers.
    pub(crate) async fn respond(
        &self,
        request: v1::VolumeRequest,
        jobs: &VolumeJobs,
    ) -> v1::VolumeResponse {
        let mut statuses = Vec::new();
        let result = match request.request {
            Some(Request::Jobs(wanted)) => {
                statuses = jobs.follow(wanted);
                Ok(Vec::new())
            }
            Some(Request::Expire(expire)) => self.expire(expire).await.map(|()| Vec::new()),
            Some(Request::Survey(survey)) => self.survey(survey).await,
            Some(Request::Remove(remove)) => self.remove(remove).await.map(|()| Vec::new()),
            None => Err(ExecutorError::Rejected(
                "its muster is too old for this; upgrade it".to_owned(),
            )),
        };
        let error = result.as_ref().err().map(ToString::to_string);
        v1::VolumeResponse {
            sequence: request.sequence,
            volumes: result.unwrap_or_default(),
            jobs: statuses,
            error,
        }
    }

    async fn survey(
        &self,
        Survey {
            claims,
            names,
            with_sizes,
            supersessions,
        }: Survey,
    ) -> Result<Vec<v1::NodeVolume>> {
        let Some(store) = self.executor.volumes() else {
            return Ok(Vec::new());
        };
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
        let mut volumes = if is_complete {
            store.list().await?
        } else {
            Vec::new()
        };
        for name in names {
            volumes.extend(store.find(&name).await?);
        }
        if with_sizes {
            let paths = volumes.iter().filter_map(|volume| volume.data.clone());
            self.sizes.refresh(paths.collect(), is_complete).await;
        }
        let sizes = with_sizes.then(|| self.sizes.clone());
        blocking(move || {
            volumes
                .into_iter()
                .filter_map(|volume| describe(volume, sizes.as_ref()))
                .collect()
        })
        .await
    }

    async fn supersede(
        &self,
        store: &dyn VolumeStore,
        Supersession {
            name,
            marker,
            successor,
        }: Supersession,
    ) -> Result<()> {
        let claiming = Arc::clone(&self.claiming).lock_owned().await;
        let data = store.find(&name).await?.and_then(|volume| volume.data);
        let (Some(data), Some(Ok(marker))) = (data, marker.map(Marker::try_from)) else {
            return Ok(());
        };
        let written = blocking(move || {
            let _claiming = claiming;
            VolumeDirectory::new(data).supersede(marker, successor)
        });
        written.await?.map_err(|error| of_disk(&error))
    }

    /// Fails while a container that is no task writes to one of the volumes.
    pub(crate) async fn check_writers(&self, names: &[String]) -> std::result::Result<(), String> {
        let Some(store) = self.executor.volumes() else {
            return Ok(());
        };
        for name in names {
            if let Some(container) = store
                .foreign_writer(name)
                .await
                .map_err(|error| error.to_string())?
            {
                return Err(format!(
                    "container {container}, which Muster did not start, writes to volume {name}; stop it on this node with \
                     `docker stop {container}`, or mount the volume read-only there"
                ));
            }
        }
        Ok(())
    }

    async fn expire(&self, Expire { remove, marker }: Expire) -> Result<()> {
        let (Some(store), Some(remove), Some(Ok(marker))) = (
            self.executor.volumes(),
            remove,
            marker.map(Marker::try_from),
        ) else {
            return Ok(());
        };
        let Some(data) = store
            .find(&remove.name)
            .await?
            .and_then(|volume| volume.data)
        else {
            return Ok(());
        };
        let (directory, claiming) = (VolumeDirectory::new(data), Arc::clone(&self.claiming));
        let delete = move || {
            let expired = {
                let _claiming = claiming.blocking_lock();
                directory.expire(marker)?
            };
            expired.iter().try_for_each(std::fs::remove_dir_all)?;
            // No move may begin to write beside the data until the volume is removed.
            Ok(Some(claiming.blocking_lock_owned()).filter(|_| directory.is_unused()))
        };
        match blocking(delete).await?.map_err(|error| of_disk(&error))? {
            Some(_claiming) => self.remove(remove).await,
            None => Ok(()),
        }
    }

    async fn remove(
        &self,
        Remove {
            name,
            only_former,
            task_ids,
        }: Remove,
    ) -> Result<()> {
        let Some(store) = self.executor.volumes() else {
            return Ok(());
        };
        if only_former {
            let Some(data) = store.find(&name).await?.and_then(|volume| volume.data) else {
                return Ok(());
            };
            return blocking(move || VolumeDirectory::new(data).remove_former())
                .await?
                .map_err(|error| of_disk(&error));
        }
        let tasks = task_ids.iter().filter_map(|task| task.parse().ok());
        for container in tasks
            .filter_map(|task| self.containers.get(task))
            .collect::<Vec<_>>()
        {
            self.executor.remove(&container).await?;
        }
        store.remove(&name).await
    }
}

fn options_of(assignment: &Assignment, volume: &str) -> Option<VolumeOptions> {
    let mut mounts = assignment.template.spec.container.mounts.iter();
    mounts.find_map(|mount| match &mount.source {
        MountSource::Volume { name, options } if name == volume => Some(options.clone()),
        MountSource::Volume { .. } | MountSource::Bind { .. } | MountSource::Tmpfs { .. } => None,
    })
}

/// Returns `None` for a volume without a data directory.
fn describe(
    NamedVolume { name, data }: NamedVolume,
    sizes: Option<&Sizes>,
) -> Option<v1::NodeVolume> {
    let mut described = v1::NodeVolume {
        name,
        ..v1::NodeVolume::default()
    };
    let directory = data.clone().map(VolumeDirectory::new);
    match directory
        .as_ref()
        .map_or(Some(VolumeCopy::Remote), VolumeDirectory::copy)?
    {
        VolumeCopy::Unmarked => {}
        VolumeCopy::Marked(marker) | VolumeCopy::Superseded(marker) => {
            described.marker = Some(marker.into());
            described.successor = directory.as_ref().and_then(VolumeDirectory::successor);
        }
        VolumeCopy::Unreadable => described.is_unreadable = true,
        VolumeCopy::Remote => described.is_remote = true,
    }
    if let (Some(sizes), Some(data), Some(directory)) = (sizes, data, directory) {
        let text = |path: PathBuf| path.to_string_lossy().into_owned();
        let size = sizes.latest(&data);
        described.size_bytes = size.map(|size| size.bytes);
        described.modified_at = size.map(|size| size.modified_ms);
        described.former_paths = directory.former().into_iter().map(text).collect();
        described.path = text(data);
    }
    Some(described)
}

fn rejected(Claim { name, .. }: &Claim, rejection: VolumeRejection) -> ExecutorError {
    ExecutorError::Rejected(match rejection {
        VolumeRejection::Missing => format!(
            "volume {name} was removed or replaced on this node; load a copy with `muster volume import {name}`, choose one \
             with `muster volume adopt {name}`, or start empty with `muster volume reset {name}`"
        ),
        VolumeRejection::Newer => format!(
            "this node has a newer generation of volume {name}, which the next task will use"
        ),
        VolumeRejection::Superseded => format!(
            "this node's copy of volume {name} was superseded; `muster volume inspect --pretty {name}` shows the next step"
        ),
        VolumeRejection::Disk(error) => {
            format!("volume {name} cannot be prepared: {}", of_disk(&error))
        }
    })
}

fn of_disk(error: &io::Error) -> ExecutorError {
    let next = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "make room on the node's disk",
        io::ErrorKind::PermissionDenied
        | io::ErrorKind::ReadOnlyFilesystem
        | io::ErrorKind::NotFound => {
            "run the node's daemon as root, with write access to the engine's volumes (see docs/volumes.md)"
        }
        _ => "check the node's disk",
    };
    ExecutorError::Failed(format!("{error}; {next}"))
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| ExecutorError::Failed(error.to_string()))
}
