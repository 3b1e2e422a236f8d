//! Opens the directory of images, and provides the locks for working in it. The crate's documentation has the layout.
//!
//! Several processes may use one directory at the same time. Configurations and names are changed, and layers are
//! removed, only under a file lock on the whole store. Readers take no lock, because configurations, names and layers
//! appear by an atomic rename.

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
    pull::ActivePulls,
    registry::{Cache, RetryPolicy},
};

const CONFIGS: &str = "configs";
const NAMES: &str = "names";
const LAYERS: &str = "layers";
const TMP: &str = "tmp";
const LOCK: &str = "lock";
/// Extension of files that are not complete yet.
const INCOMPLETE_EXTENSION: &str = "new";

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
    pub(crate) unpack_command: UnpackCommand,
    pub(crate) retry_policy: RetryPolicy,
    pub(crate) active_pulls: ActivePulls,
    pub(crate) cache: Arc<Cache>,
    /// A lock for each layer that a pull or load of this process is working on, by the layer's name.
    layer_locks: Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>,
}

impl Store {
    /// Opens the directory or creates it. Removes the unfinished work of processes that have exited.
    ///
    /// # Errors
    /// If the directory cannot be created or read.
    pub fn open(dir: PathBuf, unpack_command: UnpackCommand) -> io::Result<Self> {
        Self::with_retry_policy(dir, unpack_command, RetryPolicy::default())
    }

    pub(crate) fn with_retry_policy(
        dir: PathBuf,
        unpack_command: UnpackCommand,
        retry_policy: RetryPolicy,
    ) -> io::Result<Self> {
        for subdir in ["", CONFIGS, NAMES, LAYERS, TMP] {
            // Layers may hold set-user-ID executables, which the other users of this host must not reach.
            let mut builder = DirBuilder::new();
            builder
                .recursive(true)
                .mode(0o700)
                .create(dir.join(subdir))?;
        }
        let store = Self {
            shared: Arc::new(StoreState {
                dir,
                unpack_command,
                retry_policy,
                active_pulls: ActivePulls::default(),
                cache: Arc::default(),
                layer_locks: Mutex::default(),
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

    /// Takes the lock on the whole store, which excludes other processes and threads. Dropping the file releases it.
    fn lock(&self) -> io::Result<File> {
        let file = File::create(self.path(LOCK))?;
        file.lock()?;
        Ok(file)
    }

    pub(crate) fn has_layer(&self, name: &str) -> bool {
        self.path(LAYERS).join(name).is_dir()
    }

    /// Returns the lock that keeps the pulls and loads of this process from unpacking the same layer twice.
    pub(crate) fn layer_lock(&self, layer: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut layer_locks = self.shared.layer_locks.locked();
        layer_locks.retain(|_, lock| lock.strong_count() > 0);
        if let Some(lock) = layer_locks.get(layer).and_then(Weak::upgrade) {
            return lock;
        }
        let lock = Arc::default();
        layer_locks.insert(layer.to_owned(), Arc::downgrade(&lock));
        lock
    }

    /// Converts an I/O error. If it wraps a [`ContentError`], returns that.
    pub(crate) fn content_error(&self, error: io::Error) -> ContentError {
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
        let disk = rustix::fs::statvfs(&self.shared.dir);
        ContentError::Full {
            dir: self.shared.dir.display().to_string(),
            free_mb: disk.map_or(0, |disk| disk.f_bavail * disk.f_frsize / 1_000_000),
        }
    }
}

/// Writes a configuration or a name atomically. The caller must hold the store's lock.
fn write_record(path: &Path, bytes: &[u8]) -> io::Result<()> {
    write_atomically(
        path,
        INCOMPLETE_EXTENSION,
        0o666,
        Durability::Content,
        |file| file.write_all(bytes),
    )
}

/// Runs blocking work on the store in Tokio's pool of blocking threads.
pub(crate) async fn blocking<T: Send + 'static>(
    store: &Store,
    work: impl FnOnce(&Store) -> io::Result<T> + Send + 'static,
) -> Result<T, ContentError> {
    let thread_store = store.clone();
    let result = tokio::task::spawn_blocking(move || work(&thread_store)).await;
    let result = result.map_err(io::Error::other).flatten();
    result.map_err(|error| store.content_error(error))
}
