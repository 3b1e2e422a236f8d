//! Carries out the fences of this node, and is idle while it has none. It freezes and thaws the tasks, requests leases
//! from the standbys' nodes, writes the files, and ensures that a guard runs.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use muster_process::Command;
use muster_types::id::StandbyId;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::{
    Fence, GuardCoverage,
    freezer::FenceFreezer,
    grants,
    guard::LOCK_FILE,
    leases::{FenceTerms, Leases},
    stamp::{FenceStamp, FencedContainer},
};
use crate::{
    clock,
    dial::Dial,
    executor::Executor,
    guard::{self, TICK},
    store::{
        StoreError,
        kept::{self, PersistedValue, ValueWriter},
    },
    task::ContainerDirectory,
    volumes::Freezes,
};

/// Name of the file in the agent's directory that lists the fences.
const FENCES_FILE: &str = "fences.json";
/// Delay after a failed write of that file.
const STORE_RETRY: Duration = Duration::from_secs(1);
/// Maximum time until a guard that was started is at work. Another one is started then.
const GUARD_START_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct StoredFences {
    fences: BTreeMap<StandbyId, FenceTerms>,
}

/// The files of the fence, with what an earlier daemon has left in them.
#[derive(Debug)]
pub(crate) struct FenceFiles {
    data_dir: PathBuf,
    fences: PersistedValue<StoredFences>,
    writer: ValueWriter<StoredFences>,
    /// Empty if it is from another boot of the host.
    stamp: FenceStamp,
}

impl FenceFiles {
    /// Blocking.
    pub(crate) fn open(data_dir: &Path) -> Result<Self, StoreError> {
        let (fences, writer) = kept::open(data_dir, FENCES_FILE)?;
        let boot_id = clock::boot_id();
        let stamp = FenceStamp::read(data_dir).filter(|stamp| stamp.boot_id == boot_id);
        Ok(Self {
            data_dir: data_dir.to_owned(),
            fences,
            writer,
            stamp: stamp.unwrap_or_else(|| FenceStamp::empty(boot_id)),
        })
    }

    /// Gives the fence its earlier state. Must precede the first step of any task.
    pub(crate) fn restore(&self, fence: &Fence) {
        let stored = self.fences.get().fences;
        fence.state.send_modify(|state| {
            state.leases = Leases::restore(&stored, &self.stamp.expiries);
            state.stored = stored;
        });
    }
}

#[derive(Debug)]
pub(crate) struct FenceKeeper {
    pub(crate) fence: Fence,
    pub(crate) files: FenceFiles,
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) directory: Arc<ContainerDirectory>,
    pub(crate) freezes: Freezes,
    pub(crate) dial: Arc<dyn Dial>,
    /// `None` if nothing that runs here could outlast this process.
    pub(crate) guard: Option<Command>,
}

impl FenceKeeper {
    /// Runs until `shutdown`. Frozen tasks stay frozen.
    pub(crate) async fn run(self, shutdown: CancellationToken) {
        let enforcer = FenceEnforcer {
            fence: self.fence.clone(),
            directory: self.directory,
            freezes: self.freezes,
            freezer: FenceFreezer::new(self.executor),
            data_dir: self.files.data_dir,
            guard: self.guard,
            launched_at: None,
            launches: 0,
            stamp: self.files.stamp,
            is_written: true,
        };
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = enforcer.run() => {}
            () = store_fences(&self.fence, self.files.fences, self.files.writer) => {}
            () = request_leases(&self.fence, self.dial) => {}
        }
    }
}

/// Writes the armed fences whenever they change. The sync delays no freeze and no renewal.
async fn store_fences(
    fence: &Fence,
    value: PersistedValue<StoredFences>,
    mut writer: ValueWriter<StoredFences>,
) {
    let mut changes = fence.state.subscribe();
    let mut written = Some(value.get().fences);
    loop {
        let fences = changes.borrow_and_update().leases.armed();
        if written.as_ref() == Some(&fences) {
            let _ = changes.changed().await;
            continue;
        }
        fence
            .state
            .send_modify(|state| state.stored.retain(|id, _| fences.contains_key(id)));
        value.set(StoredFences {
            fences: fences.clone(),
        });
        let error = writer.write().await.err().map(|error| error.to_string());
        written = error.is_none().then_some(fences);
        fence.state.send_modify(|state| {
            state.store_error = error;
            if let Some(fences) = &written {
                state.stored.clone_from(fences);
            }
        });
        if written.is_none() {
            sleep(STORE_RETRY).await;
        }
    }
}

/// Keeps one connection to the standby's node of each fence.
async fn request_leases(fence: &Fence, dial: Arc<dyn Dial>) {
    let mut changes = fence.state.subscribe();
    let mut requests: BTreeMap<StandbyId, (FenceTerms, AbortOnDropHandle<()>)> = BTreeMap::new();
    loop {
        let wanted: BTreeMap<StandbyId, FenceTerms> = {
            let state = changes.borrow_and_update();
            let all = state.leases.terms();
            all.map(|(id, terms)| (id, terms.clone())).collect()
        };
        requests.retain(|id, (terms, _)| wanted.get(id) == Some(&*terms));
        for (id, terms) in wanted {
            requests.entry(id).or_insert_with(|| {
                let work = grants::request_leases(fence.clone(), dial.clone(), id, terms.clone());
                (terms, AbortOnDropHandle::new(tokio::spawn(work)))
            });
        }
        let _ = changes.changed().await;
    }
}

/// Applies the leases to the containers, and passes them on to the guard.
#[derive(Debug)]
struct FenceEnforcer {
    fence: Fence,
    directory: Arc<ContainerDirectory>,
    freezes: Freezes,
    freezer: FenceFreezer,
    data_dir: PathBuf,
    guard: Option<Command>,
    /// Set until the guard that was started is at work.
    launched_at: Option<Instant>,
    /// Number of guards that were started since one was at work.
    launches: u32,
    /// That of the latest pass.
    stamp: FenceStamp,
    is_written: bool,
}

impl FenceEnforcer {
    async fn run(mut self) {
        let mut changes = self.fence.state.subscribe();
        loop {
            if self.stamp.expiries.is_empty() && self.is_written {
                drop(changes.wait_for(|state| !state.leases.is_empty()).await);
            }
            let stamp = self.next_stamp();
            self.apply(&stamp);
            self.is_written &= stamp == self.stamp;
            self.stamp = stamp;
            let coverage = match self.inform_guard().await {
                Ok(true) => self.coverage(),
                Ok(false) => GuardCoverage::default(),
                Err(error) => GuardCoverage {
                    error: Some(format!("the node's guard does not work: {error}")),
                    ..GuardCoverage::default()
                },
            };
            self.fence.state.send_if_modified(|state| {
                let is_changed = state.guarded != coverage;
                state.guarded = coverage;
                is_changed
            });
            sleep(TICK).await;
        }
    }

    fn next_stamp(&self) -> FenceStamp {
        let state = self.fence.state.borrow();
        let containers = state.tasks.iter().filter_map(|(id, task)| {
            let until = state.leases.expiry(&task.volumes())?;
            // After a restart of the daemon, the actor may not have found its container yet.
            let earlier = self.stamp.containers.iter().find(|known| known.task == *id);
            let container = self
                .directory
                .get(*id)
                .or_else(|| earlier.map(FencedContainer::container))?;
            let earlier = earlier.filter(|known| known.id == container.0);
            let freezer = earlier.and_then(|known| known.freezer.clone());
            Some(FencedContainer {
                task: *id,
                freezer: freezer.or_else(|| self.freezer.file_of(&container)),
                id: container.0,
                until,
                is_stopping: task.is_stopping,
            })
        });
        FenceStamp {
            boot_id: self.stamp.boot_id.clone(),
            expiries: state.leases.expiries(),
            containers: containers.collect(),
        }
    }

    fn apply(&mut self, stamp: &FenceStamp) {
        let now = self.fence.clock.since_boot();
        let expired = stamp.containers.iter().filter(|fenced| fenced.until <= now);
        self.freezes
            .set_fenced(&expired.clone().map(FencedContainer::container).collect());
        self.freezer.apply(&stamp.containers, now);
        let tasks: BTreeSet<_> = expired.map(|fenced| fenced.task).collect();
        self.fence.frozen.send_if_modified(|frozen| {
            let is_changed = *frozen != tasks;
            *frozen = tasks;
            is_changed
        });
    }

    fn coverage(&self) -> GuardCoverage {
        let containers = self.stamp.containers.iter();
        GuardCoverage {
            fences: self.stamp.expiries.keys().copied().collect(),
            containers: containers.map(FencedContainer::container).collect(),
            error: None,
        }
    }

    /// Writes the stamp, and starts a guard if one is needed. Returns false while that guard is not at work yet.
    async fn inform_guard(&mut self) -> io::Result<bool> {
        if !self.is_written {
            let stamp = self.stamp.clone();
            let data_dir = self.data_dir.clone();
            tokio::task::spawn_blocking(move || stamp.write(&data_dir)).await??;
            self.is_written = true;
        }
        let command = self.guard.clone();
        let Some(command) = command.filter(|_| !self.freezer.have_all_exited()) else {
            return Ok(true);
        };
        let data_dir = self.data_dir.clone();
        let may_launch = self
            .launched_at
            .is_none_or(|at| at.elapsed() >= GUARD_START_MAX);
        let check = move || -> io::Result<bool> {
            let is_at_work = guard::is_at_work(&data_dir, LOCK_FILE)?;
            if !is_at_work && may_launch {
                command.launch(&guard::log_path(&data_dir))?;
            }
            Ok(is_at_work)
        };
        if tokio::task::spawn_blocking(check).await?? {
            self.launched_at = None;
            self.launches = 0;
            return Ok(true);
        }
        if may_launch {
            self.launched_at = Some(Instant::now());
            self.launches = self.launches.saturating_add(1);
        }
        if self.launches > 1 {
            let log = guard::log_path(&self.data_dir);
            return Err(io::Error::other(format!("see {}", log.display())));
        }
        Ok(false)
    }
}
