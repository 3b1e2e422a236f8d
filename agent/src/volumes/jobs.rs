//! This node's parts of moves, backups and restores. The leader sends the complete set again and again, and gets the
//! statuses in return. Jobs outlive sessions, but not the daemon.
//!
//! A job writes to a staging directory beside the volume, and renames it once it is complete and on disk. From then
//! on it may be the volume's only current copy, so only the leader's word that the operation has failed removes it.

mod command;
mod peer;
mod pipefail;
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

pub(super) use self::peer::ExpectedPeers;
use super::{Volumes, blocking, directory::VolumeDirectory, freeze};
use crate::{cleanup::ImageCleanup, dial::Dial};

/// Dropping it cancels all jobs.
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
    /// The job is cancelled when this is dropped.
    orders: watch::Sender<v1::VolumeJob>,
    status: watch::Receiver<v1::VolumeJobStatus>,
    task: JoinHandle<()>,
}

fn checked(mut job: v1::VolumeJob) -> Option<(UploadId, v1::VolumeJob)> {
    if let Some(newer) = job.newer.take() {
        job = *newer;
    }
    let has_names = job
        .volumes
        .iter()
        .all(|name| validate::volume_or_path(name).is_ok());
    Some((job.id.parse().ok().filter(|_| has_names)?, job))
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

    pub(crate) fn follow(&self, Jobs { jobs, abandoned }: Jobs) -> Vec<v1::VolumeJobStatus> {
        let [jobs, abandoned] =
            [jobs, abandoned].map(|jobs| jobs.into_iter().filter_map(checked).collect::<Vec<_>>());
        for (_, job) in jobs.iter().filter(|(_, job)| !job.volumes.is_empty()) {
            let storages = job
                .storages
                .clone()
                .into_iter()
                .map(|(name, storage)| (name, storage.into()));
            self.host.volumes.on_host.note(&job.volumes, storages);
        }
        let mut running = self.running.locked();
        let mut others = std::mem::take(&mut *running);
        for (id, job) in jobs {
            let known = others.remove(&id).unwrap_or_else(|| {
                let (orders, ordered) = watch::channel(job.clone());
                let (reported, status) = watch::channel(Default::default());
                RunningJob {
                    orders,
                    status,
                    task: tokio::spawn(run::run(self.host.clone(), id, ordered, reported)),
                }
            });
            known.orders.send_replace(job);
            running.insert(id, known);
        }
        for (id, job) in abandoned {
            let host = self.host.clone();
            let task = others.remove(&id).map(|known| known.task);
            tokio::spawn(async move {
                futures_util::future::OptionFuture::from(task).await;
                host.discard(&job.volumes, move |directory| directory.written_by(id))
                    .await;
                if job.action() == v1::volume_job::Action::Verify {
                    drop(host.remove_scratch(&job.volumes).await);
                }
            });
        }
        let status = |(id, job): (&UploadId, &RunningJob)| v1::VolumeJobStatus {
            id: id.to_string(),
            ..job.status.borrow().clone()
        };
        running.iter().map(status).collect()
    }
}

impl JobHost {
    /// Removes directories beside the volumes, and each volume that was created only for them.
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
            let own = directory.clone();
            let paths = paths.clone();
            let remove = move || {
                paths(&own)
                    .iter()
                    .filter(|path| std::fs::remove_dir_all(path).is_ok())
                    .count()
            };
            if blocking(remove).await.is_ok_and(|removed| removed > 0) {
                let _claiming = self.volumes.claiming.lock().await;
                if blocking(move || directory.is_unused())
                    .await
                    .unwrap_or_default()
                {
                    let _ = store.remove(name).await;
                }
            }
        }
    }
}
