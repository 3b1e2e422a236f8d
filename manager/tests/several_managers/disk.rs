//! The host's disk, with the faults that the test chooses.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use futures_util::future::BoxFuture;
use muster_manager::StorageError;
use muster_raft::platform::{
    Commits, Disk, Durable, Files, IfMissing, SnapshotEvery, Space, Store,
};

#[derive(Default)]
pub(crate) struct DiskFaults {
    /// The disk reports no free space.
    pub(crate) full: AtomicBool,
    hangs: AtomicBool,
    /// Syncs of the log that do not return.
    hanging: Mutex<Vec<(Arc<dyn Commits>, Durable)>>,
}

impl fmt::Debug for DiskFaults {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("DiskFaults")
            .field("full", &self.full)
            .field("hangs", &self.hangs)
            .finish_non_exhaustive()
    }
}

impl DiskFaults {
    /// After this call, no sync of the log returns.
    pub(crate) fn hang(&self) {
        self.hangs.store(true, Ordering::SeqCst);
    }

    pub(crate) fn stop_hanging(&self) {
        let mut hanging = self.hanging.lock().unwrap();
        self.hangs.store(false, Ordering::SeqCst);
        for (commits, durable) in hanging.drain(..) {
            commits.commit(durable);
        }
    }
}

#[derive(Debug)]
pub(crate) struct FaultyDisk {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) faults: Arc<DiskFaults>,
    pub(crate) snapshot_every: SnapshotEvery,
}

impl Disk for FaultyDisk {
    fn inspect(&self, dir: &Path, missing: IfMissing) -> Result<Arc<dyn Store>, StorageError> {
        self.disk.inspect(dir, missing)
    }

    fn open(&self, dir: &Path) -> Result<Arc<dyn Store>, StorageError> {
        self.disk.open(dir)
    }

    fn commits(&self, store: Arc<dyn Store>) -> io::Result<Box<dyn Commits>> {
        let commits = Arc::from(self.disk.commits(store)?);
        Ok(Box::new(FaultyCommits {
            commits,
            faults: self.faults.clone(),
        }))
    }

    fn files(&self) -> Arc<dyn Files> {
        self.disk.files()
    }

    fn history(&self, dir: &Path) -> Option<PathBuf> {
        self.disk.history(dir)
    }

    fn snapshot_every(&self) -> SnapshotEvery {
        self.snapshot_every
    }

    fn block(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        self.disk.block(work)
    }

    fn space(&self, _dir: &Path) -> io::Result<Space> {
        let total_bytes = 1 << 40;
        let free_bytes = if self.faults.full.load(Ordering::Relaxed) {
            0
        } else {
            total_bytes
        };
        Ok(Space {
            free_bytes,
            total_bytes,
        })
    }
}

#[derive(Debug)]
struct FaultyCommits {
    commits: Arc<dyn Commits>,
    faults: Arc<DiskFaults>,
}

impl Commits for FaultyCommits {
    fn commit(&self, durable: Durable) {
        let mut hanging = self.faults.hanging.lock().unwrap();
        if self.faults.hangs.load(Ordering::SeqCst) {
            hanging.push((self.commits.clone(), durable));
        } else {
            drop(hanging);
            self.commits.commit(durable);
        }
    }
}
