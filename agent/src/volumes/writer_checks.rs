//! Keeps tasks and commands away from a volume that [something else writes to](super::writers).
//!
//! The start of a task, a job, a claim that replaces data, and a removal all call one of these checks. Each check uses
//! a scan that began after it was called, and fails if no scan finishes. Only surveys accept an older result. A check
//! shows the writers of one moment, and does not prevent a new one from starting afterwards.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use muster_types::{
    host_storage::HostStorage, lock::MutexExt, volume::ForeignWriter, writer::SHARING_ADVICE,
};
use tokio::time::timeout;

use super::{
    Volumes, blocking,
    open_files::{self, Process},
    writers::{Place, Purpose, Writer, Writers},
};
use crate::executor::{ExecutorError, Result, volumes::VolumeStore};

/// Time to wait after the start of each scan. A scan can hang at a process, which the next scan then skips. It may also
/// just be slow, so it keeps running beside the next one.
const SCAN_TIMEOUTS_SECONDS: [u64; 3] = [5, 5, 50];
/// Maximum time for which a survey waits for a scan. The managers wait only 10 s for some surveys.
const SURVEY_WAIT_MAX: Duration = Duration::from_secs(8);

/// A finished scan, which callers that have waited for it can share.
#[derive(Debug)]
pub(super) struct Scan {
    began: Instant,
    local_tasks: LocalTasks,
    writers: Arc<Writers>,
}

/// Whether the tasks of this node are among the writers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LocalTasks {
    /// Tasks are not writers, because the managers stop or freeze them where that is needed.
    Ignored,
    /// Tasks are writers too. The managers know only of the tasks that mount a volume by its name, and not of those
    /// that reach its files through a path.
    Counted,
}

impl Volumes {
    /// Fails while the start of a task that writes to the volumes has to wait.
    pub(crate) async fn check_for_task(
        &self,
        volumes: &[(String, Option<HostStorage>)],
    ) -> Result<()> {
        self.check_writers(volumes, Purpose::Task).await
    }

    /// Fails if something other than a task of this node writes to one of the volumes.
    pub(super) async fn check_writers(
        &self,
        volumes: &[(String, Option<HostStorage>)],
        purpose: Purpose,
    ) -> Result<()> {
        let mut places = Vec::new();
        for (name, storage) in volumes {
            let place = self.place(name, storage.clone()).await?;
            places.push((name.clone(), place, purpose));
        }
        self.check(places, LocalTasks::Ignored).await
    }

    /// Fails if a task or anything else writes to a plain volume that is about to be removed, or to the files beside
    /// its `data`. The engine itself only knows of the containers that mount the volume by its name.
    pub(super) async fn check_removal(&self, name: &str, data: &Path) -> Result<()> {
        let volume_directory: Vec<_> = data.parent().map(Path::to_owned).into_iter().collect();
        self.check_deletion(name, volume_directory).await
    }

    /// Fails if a task or anything else writes to these directories of a volume, which are about to be deleted. It also
    /// fails if a foreign container mounts the current data. See [`Purpose::Pruning`].
    pub(super) async fn check_deletion(&self, name: &str, deleted: Vec<PathBuf>) -> Result<()> {
        if deleted.is_empty() {
            return Ok(());
        }
        let current = self.place(name, self.on_host.storage(name)).await?;
        let mut places = Vec::new();
        for path in deleted {
            places.push((
                name.to_owned(),
                Some(Place::OfEngine(path)),
                Purpose::Replacement,
            ));
        }
        places.push((name.to_owned(), current, Purpose::Pruning));
        self.check(places, LocalTasks::Counted).await
    }

    /// Returns where the files of a volume are, or `None` if this node has no files of it that it can access.
    async fn place(&self, name: &str, storage: Option<HostStorage>) -> Result<Option<Place>> {
        if let Some(storage) = storage {
            return Ok(Some(Place::OnHost(storage)));
        }
        let Some(store) = self.executor.volumes() else {
            return Ok(None);
        };
        let volume = store.find(name).await?;
        Ok(volume.and_then(|volume| volume.data).map(Place::OfEngine))
    }

    /// Returns the writers for a survey. If the scan is slow, this survey gets the previous result, and a later survey
    /// gets the new one.
    pub(super) async fn recent_writers(&self) -> Option<Arc<Writers>> {
        let volumes = self.clone();
        let scan = tokio::spawn(async move {
            if let Some(store) = volumes.executor.volumes() {
                let writers = volumes.writers(store, LocalTasks::Ignored).await;
                *volumes.surveyed_writers.locked() = writers.ok();
            }
        });
        let _ = timeout(SURVEY_WAIT_MAX, scan).await;
        self.surveyed_writers.locked().clone()
    }

    /// Returns the result of a scan that began after this call. Callers that arrive during a scan share the next one.
    async fn writers(
        &self,
        store: &dyn VolumeStore,
        local_tasks: LocalTasks,
    ) -> Result<Arc<Writers>> {
        let called = Instant::now();
        let mut latest = self.latest_scan.lock().await;
        if let Some(scan) = latest.as_ref()
            && scan.local_tasks == local_tasks
            && scan.began > called
        {
            return Ok(scan.writers.clone());
        }
        let began = Instant::now();
        let mut foreign = store.foreign_mounts().await?;
        // The options of a volume may name a path or a device. A plugin may hang, so it gets no request.
        for mount in foreign.iter_mut().filter(|mount| !mount.has_plugin) {
            if let Some(name) = &mount.volume
                && let Ok(Some(volume)) = store.find(name).await
                && let Some(storage) = volume.storage
            {
                mount.source = storage.path().into();
            }
        }
        let tasks = match local_tasks {
            LocalTasks::Ignored => Vec::new(),
            LocalTasks::Counted => self.containers.all(),
        };
        let tasks: Vec<_> = tasks
            .into_iter()
            .map(|(task, container)| (container, task.service_name.clone()))
            .collect();
        let processes = self.processes(local_tasks).await?;
        let writers = Arc::new(blocking(move || Writers::new(&foreign, &tasks, processes)).await?);
        *latest = Some(Scan {
            began,
            local_tasks,
            writers: writers.clone(),
        });
        Ok(writers)
    }

    async fn processes(&self, local_tasks: LocalTasks) -> Result<Vec<Process>> {
        first_result(|| {
            let containers = self.containers.clone();
            let is_ignored = move |cgroups: &str| {
                local_tasks == LocalTasks::Ignored && containers.any(|id| cgroups.contains(&id.0))
            };
            blocking(move || open_files::scan(is_ignored))
        })
        .await
    }

    /// Fails with a message about the first of these places that has a writer.
    async fn check(
        &self,
        places: Vec<(String, Option<Place>, Purpose)>,
        local_tasks: LocalTasks,
    ) -> Result<()> {
        let Some(store) = self.executor.volumes() else {
            return Ok(());
        };
        let writers = self.writers(store, local_tasks).await?;
        let first_writer = blocking(move || {
            places.into_iter().find_map(|(name, place, purpose)| {
                let writer = writers.find(&name, place.as_ref(), purpose)?.clone();
                Some((writer, name, purpose))
            })
        });
        let Some((writer, name, purpose)) = first_writer.await? else {
            return Ok(());
        };
        let writer = match writer {
            Writer::Foreign(writer) => writer,
            Writer::Task(service) => {
                return Err(ExecutorError::Rejected(format!(
                    "a task of service {service} writes to the files of volume {name}; remove its \
                     mount, or try again once it has stopped"
                )));
            }
        };
        let next_step = match (&writer, store.docker_socket()) {
            (ForeignWriter::Container(name), Some(_)) => {
                format!("stop it on this node with `docker stop {name}`")
            }
            (ForeignWriter::Container(_), None) => {
                "it is left from an earlier membership, so restart the host".to_owned()
            }
            (ForeignWriter::Process(..), _) => "stop that program on this node".to_owned(),
            (ForeignWriter::Unknown, _) => writer.how_to_stop(),
        };
        Err(ExecutorError::Rejected(format!(
            "{writer}, which this node does not manage, writes to volume {name}; {next_step}{}",
            alternative(purpose)
        )))
    }
}

/// Starts a scan, and another one after each timeout. Returns the result of the first scan that finishes.
async fn first_result<T, F: Future<Output = Result<T>>>(mut scan: impl FnMut() -> F) -> Result<T> {
    let mut running = FuturesUnordered::new();
    for limit in SCAN_TIMEOUTS_SECONDS.map(Duration::from_secs) {
        running.push(scan());
        if let Ok(Some(result)) = timeout(limit, running.next()).await {
            return result;
        }
    }
    Err(ExecutorError::Failed(
        "this node cannot list the open files of its processes in time; check the host for a file \
         system that hangs"
            .to_owned(),
    ))
}

/// Returns the end of an error message, which names a way to go on although there is a writer.
fn alternative(purpose: Purpose) -> String {
    match purpose {
        Purpose::Task => format!("; {SHARING_ADVICE}"),
        Purpose::Backup => ", or use the method command or live".to_owned(),
        Purpose::Replacement | Purpose::Pruning => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_scan_that_hangs_is_overtaken_and_a_slow_one_still_counts() {
        const HANGS: u64 = 1_000_000;
        for (seconds, wanted) in [
            ([1, 1, 1], Some(0)),
            ([HANGS, 1, 1], Some(1)),
            ([HANGS, HANGS, 1], Some(2)),
            ([30, 30, 30], Some(0)),
            ([HANGS, HANGS, HANGS], None),
        ] {
            let mut scans = seconds.into_iter().enumerate();
            let found = first_result(|| {
                let (index, seconds) = scans.next().expect("at most three scans");
                async move {
                    tokio::time::sleep(Duration::from_secs(seconds)).await;
                    Ok(index)
                }
            });
            assert_eq!(found.await.ok(), wanted, "{seconds:?}");
        }
    }
}
