//! The disk as a manager needs it: a store for its log, files for its snapshots, and a way to wait
//! for both.

use std::{
    fmt::Debug,
    io::{self, Read, Seek, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use crate::platform::{open_error::OpenError, store::Store};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    pub free_bytes: u64,
    pub total_bytes: u64,
}

pub trait Disk: Debug + Send + Sync + 'static {
    /// Inspects the store in the directory. Uses a copy if opening the store could change
    /// it. Creates an empty store if there is none and `missing` allows it.
    fn inspect(&self, dir: &Path, missing: IfMissing) -> Result<Arc<dyn Store>, OpenError>;

    /// Opens the store itself, after the contents seen through [`Disk::inspect`] have proved whole.
    fn open(&self, dir: &Path) -> Result<Arc<dyn Store>, OpenError>;

    /// Returns the service that makes the writes to that store durable.
    fn commits(&self, store: Arc<dyn Store>) -> io::Result<Box<dyn Commits>>;

    fn files(&self) -> Arc<dyn Files>;

    /// Returns the least log between two snapshots on this disk.
    fn snapshot_every(&self) -> SnapshotEvery {
        SnapshotEvery::default()
    }

    /// Returns the place for the history of events. By default, a manager keeps none.
    fn history(&self, _dir: &Path) -> Option<PathBuf> {
        None
    }

    /// Runs blocking work where it delays no other task.
    fn block(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()>;

    /// Returns the space of the disk that holds a directory. By default, a disk is never full.
    fn space(&self, _dir: &Path) -> io::Result<Space> {
        Ok(Space {
            free_bytes: u64::MAX,
            total_bytes: u64::MAX,
        })
    }
}

/// Least log between two snapshots: this many entries or bytes, whichever comes first. A state
/// whose snapshot takes more bytes than that gets its next one only after as many bytes of log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotEvery {
    pub entries: u64,
    /// Size of the entries. The log holds up to three times the distance between two snapshots, the
    /// disk a few times as much, and a start reads it twice.
    pub bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfMissing {
    /// Creates a store if there is none.
    Create,
    Fail,
}

/// Called once the writes that it waits for are durable, or can never become durable.
pub type Durable = Box<dyn FnOnce(io::Result<()>) + Send>;

impl Default for SnapshotEvery {
    fn default() -> Self {
        Self {
            entries: 5_000,
            bytes: 16 << 20,
        }
    }
}

impl dyn Disk {
    /// Like [`Disk::block`], but returns the result of the work.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (tx, rx) = oneshot::channel();
        // Sending fails only if the caller no longer waits.
        self.block(Box::new(move || drop(tx.send(work())))).await;
        rx.await
            .unwrap_or_else(|_| Err(io::Error::other("the work on the disk was cut short")))
    }
}

/// Makes writes durable in the order in which they were made, off the runtime's threads.
pub trait Commits: Debug + Send + Sync + 'static {
    /// Calls `durable` once everything written before this call is durable. Openraft has at most a
    /// handful of these calls in progress.
    fn commit(&self, durable: Durable);
}

/// Files that are either complete or absent, at whatever moment the power fails.
pub trait Files: Debug + Send + Sync + 'static {
    fn make_dir(&self, dir: &Path) -> io::Result<()>;

    /// Returns the paths of a directory's files. Empty if the directory does not exist.
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>>;

    fn create(&self, path: &Path) -> io::Result<Box<dyn FileOut>>;

    fn open(&self, path: &Path) -> io::Result<Box<dyn FileIn>>;

    fn bytes(&self, path: &Path) -> io::Result<u64>;

    /// Blocks until what was written to the file survives power loss.
    fn make_durable(&self, path: &Path) -> io::Result<()>;

    /// Blocks until the names in the directory survive power loss.
    fn make_names_durable(&self, dir: &Path) -> io::Result<()>;

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes a file that was written under a temporary name durable, and gives it its final name.
    fn finish(&self, temporary: &Path, path: &Path) -> io::Result<()> {
        self.make_durable(temporary)?;
        self.rename(temporary, path)?;
        path.parent()
            .map_or(Ok(()), |dir| self.make_names_durable(dir))
    }
}

pub trait FileIn: Read + Seek + Send {}
impl<T: Read + Seek + Send> FileIn for T {}

pub trait FileOut: Write + Seek + Send {}
impl<T: Write + Seek + Send> FileOut for T {}
