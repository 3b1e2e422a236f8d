//! Keeps tasks and commands away from a volume that [something else writes to](super::writers).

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

/// A scan can hang at a process, and the next one gets past that. It can also be slow, so it goes on meanwhile.
const SCAN_TIMEOUTS_SECONDS: [u64; 3] = [5, 5, 50];
/// The managers wait only 10 s for some surveys.
const SURVEY_WAIT_MAX: Duration = Duration::from_secs(8);

#[derive(Debug)]
pub(super) struct Scan {
    began: Instant,
    own: OwnTasks,
    writers: Arc<Writers>,
}

/// Whether the tasks of this node are among the writers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OwnTasks {
    /// The managers stop or freeze them.
    Ignored,
    /// The managers know only the tasks that mount a volume by its name.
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

    /// Fails while something that is no task writes to one of the volumes.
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
        self.check(places, OwnTasks::Ignored).await
    }

    /// The same before a plain volume is deleted with all that is beside its `data`. The engine only knows of
    /// containers that mount it by its name.
    pub(super) async fn check_removal(&self, name: &str, data: &Path) -> Result<()> {
        let whole: Vec<_> = data.parent().map(Path::to_owned).collect();
        self.check_deletion(name, whole).await
    }

    /// The same before these directories of a volume are deleted.
    pub(super) async fn check_deletion(&self, name: &str, deleted: Vec<PathBuf>) -> Result<()> {
        if deleted.is_empty() {
            return Ok(());
        }
        let current = self.place(name, self.on_host.storage(name)).await?;
        let deleted = deleted
            .into_iter()
            .map(|path| (Some(Place::OfEngine(path)), Purpose::Replacement));
        let all = deleted.chain([(current, Purpose::Pruning)]);
        let places = all.map(|(place, purpose)| (name.to_owned(), place, purpose));
        self.check(places.collect(), OwnTasks::Counted).await
    }

    async fn place(&self, name: &str, storage: Option<HostStorage>) -> Result<Option<Place>> {
        Ok(match (storage, self.executor.volumes()) {
            (Some(storage), _) => Some(Place::OnHost(storage)),
            (None, Some(store)) => {
                let found = store.find(name).await?;
                found.and_then(|volume| volume.data).map(Place::OfEngine)
            }
            (None, None) => None,
        })
    }

    /// Returns the writers for a survey. The result of a slow scan goes to a later one.
    pub(super) async fn recent_writers(&self) -> Option<Arc<Writers>> {
        let this = self.clone();
        let scan = tokio::spawn(async move {
            if let Some(store) = this.executor.volumes() {
                let writers = this.writers(store, OwnTasks::Ignored).await;
                *this.surveyed_writers.locked() = writers.ok();
            }
        });
        let _late = timeout(SURVEY_WAIT_MAX, scan).await;
        self.surveyed_writers.locked().clone()
    }

    /// Callers that arrive during a scan share the next one.
    async fn writers(&self, store: &dyn VolumeStore, own: OwnTasks) -> Result<Arc<Writers>> {
        let called = Instant::now();
        let mut latest = self.latest_scan.lock().await;
        if let Some(scan) = latest
            .as_ref()
            .filter(|scan| scan.own == own && scan.began > called)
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
        let tasks = match own {
            OwnTasks::Ignored => Vec::new(),
            OwnTasks::Counted => self.containers.all(),
        };
        let named = tasks
            .into_iter()
            .map(|(task, id)| (id, task.service_name.clone()));
        let tasks: Vec<_> = named.into_iter().collect();
        let processes = self.processes(own).await?;
        let writers = Arc::new(blocking(move || Writers::new(&foreign, &tasks, processes)).await?);
        *latest = Some(Scan {
            began,
            own,
            writers: writers.clone(),
        });
        Ok(writers)
    }

    async fn processes(&self, own: OwnTasks) -> Result<Vec<Process>> {
        first_result(|| {
            let containers = self.containers.clone();
            let is_ignored = move |cgroups: &str| {
                own == OwnTasks::Ignored && containers.any(|id| cgroups.contains(&id.0))
            };
            blocking(move || open_files::scan(is_ignored))
        })
        .await
    }

    async fn check(
        &self,
        places: Vec<(String, Option<Place>, Purpose)>,
        own: OwnTasks,
    ) -> Result<()> {
        let Some(store) = self.executor.volumes() else {
            return Ok(());
        };
        let writers = self.writers(store, own).await?;
        let found = blocking(move || {
            places.into_iter().find_map(|(name, place, purpose)| {
                let writer = writers.find(&name, place.as_ref(), purpose)?.clone();
                Some((writer, name, purpose))
            })
        });
        let Some((writer, name, purpose)) = found.await? else {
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
        let next = match (&writer, store.docker_socket()) {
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
            "{writer}, which this node does not manage, writes to volume {name}; {next}{}",
            alternative(purpose)
        )))
    }
}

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

/// Returns the end of a message, with the way that needs no check.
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
