//! The directory of images, and what several processes may do in it at the same time.

mod collect;
mod index;
mod scratch;

use std::{
    collections::HashMap,
    ffi::OsString,
    fs::{DirBuilder, File},
    io::{self, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, Weak},
};

use muster_files::{Durability, write_atomically};
use muster_types::lock::MutexExt;

pub(crate) use self::scratch::Scratch;
pub use self::{collect::PruneResult, index::Image};
use crate::{
    error::ContentError,
    pull::{ActivePulls, RetryPolicy},
    registry::Cache,
};

const CONFIGS: &str = "configs";
const NAMES: &str = "names";
const LAYERS: &str = "layers";
const TMP: &str = "tmp";
const LOCK: &str = "lock";
/// Extension of files that are not complete yet.
const NEW: &str = "new";

/// The command that runs [`main`](crate::main). The store adds its own arguments.
#[derive(Clone, Debug)]
pub struct UnpackCommand {
    pub program: PathBuf,
    pub args: Vec<OsString>,
}

/// The images of this host. Clones share their work.
#[derive(Clone, Debug)]
pub struct Store {
    pub(crate) shared: Arc<StoreState>,
}

#[derive(Debug)]
pub(crate) struct StoreState {
    dir: PathBuf,
    pub(crate) child: UnpackCommand,
    pub(crate) retry_policy: RetryPolicy,
    pub(crate) active_pulls: ActivePulls,
    pub(crate) cache: Arc<Cache>,
    /// Layers that somebody is fetching now.
    fetched: Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>,
}

impl Store {
    /// Opens the directory or creates it. Removes the unfinished work of processes that have exited.
    ///
    /// # Errors
    /// If the directory cannot be created or read.
    pub fn open(dir: PathBuf, child: UnpackCommand) -> io::Result<Self> {
        Self::with_retry_policy(dir, child, RetryPolicy::default())
    }

    pub(crate) fn with_retry_policy(
        dir: PathBuf,
        child: UnpackCommand,
        retry_policy: RetryPolicy,
    ) -> io::Result<Self> {
        for part in ["", CONFIGS, NAMES, LAYERS, TMP] {
            // Other users must not reach the executables in layers that run as their owner.
            let mut builder = DirBuilder::new();
            builder.recursive(true).mode(0o700).create(dir.join(part))?;
        }
        let store = Self {
            shared: Arc::new(StoreState {
                dir,
                child,
                retry_policy,
                active_pulls: ActivePulls::default(),
                cache: Arc::default(),
                fetched: Mutex::default(),
            }),
        };
        store.sweep()?;
        Ok(store)
    }

    /// Returns the directory with the directories of [`Image::layers`].
    #[must_use]
    pub fn layers(&self) -> PathBuf {
        self.path(LAYERS)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.shared.dir.join(name)
    }

    /// Waits until no other process or thread changes the index. The lock is released with the file.
    fn lock(&self) -> io::Result<File> {
        let file = File::create(self.path(LOCK))?;
        file.lock()?;
        Ok(file)
    }

    pub(crate) fn has_layer(&self, name: &str) -> bool {
        self.path(LAYERS).join(name).is_dir()
    }

    /// Returns a lock for fetching this layer, which all pulls of this process share.
    pub(crate) fn fetching(&self, layer: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut fetched = self.shared.fetched.locked();
        fetched.retain(|_, lock| lock.strong_count() > 0);
        if let Some(lock) = fetched.get(layer).and_then(Weak::upgrade) {
            return lock;
        }
        let lock = Arc::default();
        fetched.insert(layer.to_owned(), Arc::downgrade(&lock));
        lock
    }

    /// Converts an error of the disk.
    pub(crate) fn failure(&self, error: io::Error) -> ContentError {
        let error = match error.downcast() {
            Ok(content) => return content,
            Err(error) => error,
        };
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => self.disk_full(),
            _ => ContentError::Host(error.to_string()),
        }
    }

    pub(crate) fn disk_full(&self) -> ContentError {
        let free = rustix::fs::statvfs(&self.shared.dir);
        ContentError::Full {
            dir: self.shared.dir.display().to_string(),
            free_mb: free.map_or(0, |disk| disk.f_bavail * disk.f_frsize / 1_000_000),
        }
    }
}

/// The caller holds the lock.
fn write_record(path: &Path, bytes: &[u8]) -> io::Result<()> {
    write_atomically(path, NEW, 0o666, Durability::Content, |file| {
        file.write_all(bytes)
    })
}

/// Runs a function that waits for the disk.
pub(crate) async fn blocking<T: Send + 'static>(
    store: &Store,
    work: impl FnOnce(&Store) -> io::Result<T> + Send + 'static,
) -> Result<T, ContentError> {
    let own = store.clone();
    let result = tokio::task::spawn_blocking(move || work(&own)).await;
    let result = result.map_err(io::Error::other).flatten();
    result.map_err(|error| store.failure(error))
}
