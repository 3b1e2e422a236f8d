//! The disk of a host. Readers see written data immediately, but a crash keeps only synced data
//! and, by chance, a part of the rest. The disk can be made slow, failing or full.

pub mod files;
pub mod store;

use std::{
    io,
    path::Path,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::future::BoxFuture;
use muster_manager::StorageError;
use muster_raft::platform::{
    self, Commits, Disk, Durable, Files, IfMissing, SnapshotEvery, Space, Store,
};
use muster_types::lock::MutexExt;
use tokio::{sync::mpsc, time::sleep};

use crate::{
    chance::SeededRng,
    disk::{
        files::{FilesImage, SimFiles},
        store::{SimStore, StoreImage},
    },
    gate::Process,
    trace::Trace,
};

/// Small limits so that a run of a few hundred entries takes several snapshots.
const SNAPSHOT_EVERY: SnapshotEvery = SnapshotEvery {
    entries: 60,
    bytes: 64 << 10,
};

/// The data that stays when the host goes down.
#[derive(Debug, Default)]
pub struct DurableStorage {
    pub(crate) store: StoreImage,
    pub(crate) files: FilesImage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskHealth {
    Good,
    /// Each access to the disk takes up to this much longer.
    Slow(Duration),
    /// The next sync fails.
    Failing,
    /// No space is left.
    Full,
}

/// The disk as one process sees it. It fails once that process is dead.
#[derive(Clone, Debug)]
pub struct SimDisk(Arc<Inner>);

#[derive(Debug)]
pub(crate) struct Inner {
    name: String,
    platter: Arc<Mutex<DurableStorage>>,
    process: Arc<Process>,
    chance: SeededRng,
    health: Mutex<DiskHealth>,
    /// Number of writes and syncs until the host loses power in the middle of one. Zero means
    /// never.
    power_for: AtomicU64,
    trace: Trace,
}

impl Inner {
    pub(crate) fn platter(&self) -> MutexGuard<'_, DurableStorage> {
        self.platter.locked()
    }

    /// Runs before each write and sync. A dead process has no effect on the disk, and neither has
    /// the step in which it died.
    pub(crate) fn step(&self, what: &str) -> io::Result<()> {
        if self.process.is_dead() {
            return Err(io::Error::other("the power is gone"));
        }
        if self.power_for.load(Ordering::Relaxed) > 0
            && self.power_for.fetch_sub(1, Ordering::Relaxed) == 1
        {
            self.trace
                .event(format_args!("{}: power lost before {what}", self.name));
            self.process.kill();
            return Err(io::Error::other("the power is gone"));
        }
        Ok(())
    }

    pub(crate) fn sync(&self, what: &str) -> io::Result<()> {
        self.step(what)?;
        let mut health = self.health.locked();
        match *health {
            DiskHealth::Good | DiskHealth::Slow(_) | DiskHealth::Full => Ok(()),
            DiskHealth::Failing => {
                *health = DiskHealth::Good;
                self.trace
                    .event(format_args!("{}: {what} fails", self.name));
                Err(io::Error::other("input/output error"))
            }
        }
    }

    fn delay(&self) -> Duration {
        let micros = self.chance.within(100..3_000);
        match *self.health.locked() {
            DiskHealth::Good | DiskHealth::Failing | DiskHealth::Full => {
                Duration::from_micros(micros)
            }
            DiskHealth::Slow(most) => {
                Duration::from_micros(micros) + self.chance.millis(0..most.as_millis() as u64)
            }
        }
    }
}

impl SimDisk {
    #[must_use]
    pub fn new(
        name: String,
        platter: Arc<Mutex<DurableStorage>>,
        process: Arc<Process>,
        chance: SeededRng,
        trace: Trace,
    ) -> Self {
        let health = Mutex::new(DiskHealth::Good);
        Self(Arc::new(Inner {
            name,
            platter,
            process,
            chance,
            health,
            power_for: AtomicU64::new(0),
            trace,
        }))
    }

    pub fn set_health(&self, health: DiskHealth) {
        *self.0.health.locked() = health;
    }

    #[must_use]
    pub fn is_good(&self) -> bool {
        *self.0.health.locked() == DiskHealth::Good
    }

    #[must_use]
    pub fn store(&self) -> Arc<dyn Store> {
        Arc::new(SimStore(self.0.clone()))
    }

    /// Makes the host lose power at the write or sync with this number, counted from here.
    pub fn lose_power_after(&self, steps: u64) {
        self.0.power_for.store(steps, Ordering::Relaxed);
    }
}

/// Reduces the data to what a loss of power leaves.
pub fn crash(platter: &Mutex<DurableStorage>, chance: &SeededRng) {
    let mut platter = platter.locked();
    platter.store.crash(chance);
    platter.files.crash(chance);
}

impl Disk for SimDisk {
    fn inspect(&self, dir: &Path, missing: IfMissing) -> Result<Arc<dyn Store>, StorageError> {
        let mut platter = self.0.platter();
        match (platter.store.made, missing) {
            (true, IfMissing::Create | IfMissing::Fail) => {}
            (false, IfMissing::Fail) => {
                return Err(StorageError::Missing {
                    path: dir.to_owned(),
                });
            }
            (false, IfMissing::Create) => platter.store.made = true,
        }
        drop(platter);
        self.open(dir)
    }

    fn open(&self, _dir: &Path) -> Result<Arc<dyn Store>, StorageError> {
        Ok(self.store())
    }

    fn commits(&self, store: Arc<dyn Store>) -> io::Result<Box<dyn Commits>> {
        let (queue, waiting) = mpsc::unbounded_channel();
        tokio::spawn(platform::inherit(commit(self.0.clone(), store, waiting)));
        Ok(Box::new(SimCommits(queue)))
    }

    fn files(&self) -> Arc<dyn Files> {
        Arc::new(SimFiles(self.0.clone()))
    }

    fn snapshot_every(&self) -> SnapshotEvery {
        SNAPSHOT_EVERY
    }

    fn space(&self, _dir: &Path) -> io::Result<Space> {
        let total_bytes = 1 << 30;
        let health = *self.0.health.locked();
        let free_bytes = match health {
            DiskHealth::Full => 0,
            DiskHealth::Good | DiskHealth::Slow(_) | DiskHealth::Failing => total_bytes,
        };
        Ok(Space {
            free_bytes,
            total_bytes,
        })
    }

    fn block(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        let delay = self.0.delay();
        Box::pin(async move {
            sleep(delay).await;
            work();
        })
    }
}

struct SimCommits(mpsc::UnboundedSender<Durable>);

impl std::fmt::Debug for SimCommits {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("SimCommits")
    }
}

impl Commits for SimCommits {
    fn commit(&self, durable: Durable) {
        if let Err(rejected) = self.0.send(durable) {
            (rejected.0)(Err(io::Error::other("the log's task has exited")));
        }
    }
}

/// Works like the real log task. One sync covers all waiting commits, and there is no further sync
/// after a failed one.
async fn commit(
    disk: Arc<Inner>,
    store: Arc<dyn Store>,
    mut waiting: mpsc::UnboundedReceiver<Durable>,
) {
    let mut failed = false;
    while let Some(first) = waiting.recv().await {
        let mut batch = vec![first];
        while let Ok(more) = waiting.try_recv() {
            batch.push(more);
        }
        sleep(disk.delay()).await;
        failed = failed || store.make_durable().is_err();
        for durable in batch {
            durable(if failed {
                Err(io::Error::other("input/output error"))
            } else {
                Ok(())
            });
        }
    }
}
