//! This node's part of moves, backups, restores and verifications.
//!
//! The leader repeatedly sends the complete set of jobs to [`VolumeJobs::follow`], and gets their statuses in return.
//! A job that is missing from the set is cancelled. Jobs outlive sessions, but not the daemon.
//!
//! A job writes to a staging directory beside the volume, and renames it once it is complete and durable. From then on
//! that directory may be the volume's only current copy. The job therefore never removes it by itself, but only when
//! the leader lists the job as abandoned.

mod command;
mod dumps;
mod listener;
pub(super) mod peer;
mod pipefail;
mod restored_path;
mod run;
mod verification;

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex},
};

use muster_proto::v1::{self, volume_request::Jobs};
use muster_types::{id::UploadId, lock::MutexExt, validate};
use tokio::{sync::watch, task::JoinHandle};

pub(super) use self::{
    peer::ExpectedPeers,
    run::{check_bind_sources, record_last_pass},
};
use super::{Volumes, blocking, directory::VolumeDirectory, freeze};
use crate::{cleanup::ImageCleanup, dial::Dial};

/// The running jobs of this node. Dropping the last clone cancels them all.
#[derive(Clone, Debug)]
pub(crate) struct VolumeJobs {
    host: JobHost,
    running: Arc<Mutex<BTreeMap<UploadId, RunningJob>>>,
}

/// What all jobs share.
#[derive(Clone, Debug)]
struct JobHost {
    volumes: Volumes,
    images: ImageCleanup,
    dial: Arc<dyn Dial>,
    agent_dir: PathBuf,
}

#[derive(Debug)]
struct RunningJob {
    /// The leader's latest version of the job. The job is cancelled when this sender is dropped.
    orders: watch::Sender<v1::VolumeJob>,
    status: watch::Receiver<v1::VolumeJobStatus>,
    task: JoinHandle<()>,
}

/// Returns a job with its id, or `None` if the id or the name of a volume is invalid.
fn validated(mut job: v1::VolumeJob) -> Option<(UploadId, v1::VolumeJob)> {
    if let Some(newer) = job.newer.take() {
        job = *newer;
    }
    if job
        .volumes
        .iter()
        .any(|name| validate::volume_or_path(name).is_err())
    {
        return None;
    }
    Some((job.id.parse().ok()?, job))
}

impl VolumeJobs {
    pub(crate) fn new(
        volumes: Volumes,
        images: ImageCleanup,
        dial: Arc<dyn Dial>,
        agent_dir: PathBuf,
    ) -> Self {
        freeze::thaw_all(&agent_dir);
        Self {
            host: JobHost {
                volumes,
                images,
                dial,
                agent_dir,
            },
            running: Arc::default(),
        }
    }

    pub(super) fn images(&self) -> &ImageCleanup {
        &self.host.images
    }

    /// Starts or updates these jobs, cancels all others, and removes what the abandoned jobs have written. Returns the
    /// statuses of the jobs.
    pub(crate) fn follow(&self, Jobs { jobs, abandoned }: Jobs) -> Vec<v1::VolumeJobStatus> {
        let jobs: Vec<_> = jobs.into_iter().filter_map(validated).collect();
        for (_, job) in jobs.iter().filter(|(_, job)| !job.volumes.is_empty()) {
            let storages = job
                .storages
                .clone()
                .into_iter()
                .map(|(name, storage)| (name, storage.into()));
            self.host
                .volumes
                .on_host
                .update_storages(&job.volumes, storages);
        }
        let mut running = self.running.locked();
        // The jobs that are still in here at the end are dropped, which cancels them.
        let mut previous = std::mem::take(&mut *running);
        for (id, job) in jobs {
            let running_job = previous
                .remove(&id)
                .unwrap_or_else(|| self.start(id, job.clone()));
            running_job.orders.send_replace(job);
            running.insert(id, running_job);
        }
        for (id, job) in abandoned.into_iter().filter_map(validated) {
            let task = previous.remove(&id).map(|running_job| running_job.task);
            tokio::spawn(self.host.clone().abandon(id, job, task));
        }
        let statuses = running.iter().map(|(id, job)| v1::VolumeJobStatus {
            id: id.to_string(),
            ..job.status.borrow().clone()
        });
        statuses.collect()
    }

    fn start(&self, id: UploadId, job: v1::VolumeJob) -> RunningJob {
        let (orders, order_receiver) = watch::channel(job);
        let (status_sender, status) = watch::channel(Default::default());
        let task = tokio::spawn(run::run(
            self.host.clone(),
            id,
            order_receiver,
            status_sender,
        ));
        RunningJob {
            orders,
            status,
            task,
        }
    }
}

impl JobHost {
    /// Waits until the task of a cancelled job has exited, and then removes everything that the job has written.
    async fn abandon(self, id: UploadId, job: v1::VolumeJob, task: Option<JoinHandle<()>>) {
        if let Some(task) = task {
            let _ = task.await;
        }
        self.discard(&job.volumes, move |directory| directory.written_by(id))
            .await;
        if job.action() == v1::volume_job::Action::Verify {
            drop(self.remove_scratch(&job.volumes).await);
        }
        drop(self.remove_scratch(&dumps::scratch_names(&job)).await);
    }

    /// Removes the directories that `paths` selects beside each volume. If nothing else is left of a volume, it was
    /// created only for them, and is removed too.
    async fn discard(
        &self,
        names: &[String],
        paths: impl Fn(&VolumeDirectory) -> Vec<PathBuf> + Clone + Send + 'static,
    ) {
        let Some(store) = self.volumes.executor.volumes() else {
            return;
        };
        for name in names {
            let Ok(Some(directory)) = self.volumes.open(store, name).await else {
                continue;
            };
            let removed = {
                let directory = directory.clone();
                let paths = paths.clone();
                blocking(move || remove_directories(&paths(&directory))).await
            };
            if !removed.is_ok_and(|count| count > 0) {
                continue;
            }
            let _claiming = self.volumes.claiming.lock().await;
            if blocking(move || directory.is_unused())
                .await
                .unwrap_or(false)
            {
                let _ = store.remove(name).await;
            }
        }
    }
}

/// Removes as many of these directories as possible, and returns their number. Blocks.
fn remove_directories(paths: &[PathBuf]) -> usize {
    let mut count = 0;
    for path in paths {
        if std::fs::remove_dir_all(path).is_ok() {
            count += 1;
        }
    }
    count
}
