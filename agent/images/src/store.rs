//! The folder of images, and what several processes may do in it at the same time.

mod collect;
mod index;
mod scratch;

use std::{
    collections::HashMap,
    ffi::OsString,
    fs::{self, DirBuilder, File},
    io::{self, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

pub(crate) use self::scratch::Scratch;
pub use self::{collect::Pruned, index::Image};
use crate::{
    error::ContentError,
    pull::{Flights, Patience},
    registry::Cache,
};

const CONFIGS: &str = "configs";
const NAMES: &str = "names";
const LAYERS: &str = "layers";
const TMP: &str = "tmp";
const LOCK: &str = "lock";
/// Ending of files that are not complete yet.
const NEW: &str = "new";

/// The program that runs [`main`](crate::main). The store adds its own arguments.
#[derive(Clone, Debug)]
pub struct Program {
    pub program: PathBuf,
    pub args: Vec<OsString>,
}

/// The images of this host. Clones share their work.
#[derive(Clone, Debug)]
pub struct Store {
    pub(crate) shared: Arc<Shared>,
}

#[derive(Debug)]
pub(crate) struct Shared {
    folder: PathBuf,
    pub(crate) child: Program,
    pub(crate) patience: Patience,
    pub(crate) flights: Flights,
    pub(crate) cache: Arc<Cache>,
    /// Layers that somebody is fetching now.
    fetched: Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>,
}

impl Store {
    /// Opens the folder or creates it. Removes the unfinished work of processes that have ended.
    ///
    /// # Errors
    /// If the folder cannot be created or read.
    pub fn open(folder: PathBuf, child: Program) -> io::Result<Self> {
        Self::with_patience(folder, child, Patience::default())
    }

    pub(crate) fn with_patience(
        folder: PathBuf,
        child: Program,
        patience: Patience,
    ) -> io::Result<Self> {
        for part in ["", CONFIGS, NAMES, LAYERS, TMP] {
            // Other users must not reach the programs in layers that run as their owner.
            let mut builder = DirBuilder::new();
            builder
                .recursive(true)
                .mode(0o700)
                .create(folder.join(part))?;
        }
        let store = Self {
            shared: Arc::new(Shared {
                folder,
                child,
                patience,
                flights: Flights::default(),
                cache: Arc::default(),
                fetched: Mutex::default(),
            }),
        };
        store.sweep()?;
        Ok(store)
    }

    /// Returns the folder with the folders of [`Image::layers`].
    #[must_use]
    pub fn layers(&self) -> PathBuf {
        self.path(LAYERS)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.shared.folder.join(name)
    }

    /// Waits until no other process or thread changes the index. The lock ends with the file.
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
        let mut fetched = locked(&self.shared.fetched);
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
        let free = rustix::fs::statvfs(&self.shared.folder);
        ContentError::Full {
            folder: self.shared.folder.display().to_string(),
            free_mb: free.map_or(0, |disk| disk.f_bavail * disk.f_frsize / 1_000_000),
        }
    }
}

/// Writes a file that has all of its content or does not exist. The caller holds the lock.
fn write_whole(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = path.with_extension(NEW);
    let mut file = File::create(&new)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&new, path)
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

pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
