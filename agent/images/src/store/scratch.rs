//! Directories for work in progress.
//!
//! The process that works in such a directory holds a lock on it, which the kernel releases when the
//! process exits in any way. A directory without a lock is therefore abandoned, and the next process that opens the
//! store removes it.

use std::{
    fs::{self, File, TryLockError},
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    process, thread,
};

use super::{CONFIGS, INCOMPLETE_EXTENSION, LAYERS, NAMES, Store, TMP};
use crate::{config::ConfigFile, digest, layer, remove};

/// A file with this prefix in a scratch directory is the configuration of an image whose layers are being fetched.
const RESERVATION_PREFIX: &str = "wanted-";

/// A locked directory for work in progress. Dropping this value removes it in the background.
#[derive(Debug)]
pub(crate) struct Scratch {
    dir: PathBuf,
    lock: Option<File>,
}

impl Scratch {
    pub(crate) fn new(store: &Store) -> io::Result<Self> {
        let _lock = store.lock()?;
        let parent = store.path(TMP);
        let process = process::id();
        // A number may be taken by another thread, or by an earlier process that had the same id.
        for number in 0_u64.. {
            let dir = parent.join(format!("{process}-{number}"));
            match fs::create_dir(&dir) {
                Ok(()) => {
                    let lock = File::open(&dir)?;
                    lock.lock()?;
                    return Ok(Self {
                        dir,
                        lock: Some(lock),
                    });
                }
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
        }
        Err(ErrorKind::AlreadyExists.into())
    }

    pub(crate) fn path(&self) -> &Path {
        &self.dir
    }

    /// Protects the layers of an image from [`Store::prune`] until this directory is removed.
    pub(crate) fn reserve_layers(&self, store: &Store, id: &str, config: &[u8]) -> io::Result<()> {
        let _lock = store.lock()?;
        let name = format!(
            "{RESERVATION_PREFIX}{}",
            digest::digits(id).unwrap_or_default()
        );
        fs::write(self.dir.join(name), config)
    }

    /// Removes the directory with everything in it. Blocks.
    pub(crate) fn remove(mut self) -> io::Result<()> {
        let _lock = self.lock.take();
        remove::tree(&self.dir)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Some(lock) = self.lock.take() {
            let dir = std::mem::take(&mut self.dir);
            // Dropped futures must not block their thread.
            thread::spawn(move || {
                if let Err(error) = remove::tree(&dir) {
                    tracing::warn!(%error, dir = %dir.display(), "a temporary directory remains until the next start");
                }
                drop(lock);
            });
        }
    }
}

impl Store {
    /// Removes the unfinished work of processes that have exited.
    pub(super) fn sweep(&self) -> io::Result<()> {
        let mut abandoned = Vec::new();
        {
            let _lock = self.lock()?;
            for entry in fs::read_dir(self.path(TMP))? {
                let dir = entry?.path();
                let file = match File::open(&dir) {
                    Ok(file) => file,
                    // Its process has just removed it.
                    Err(error) if error.kind() == ErrorKind::NotFound => continue,
                    Err(error) => return Err(error),
                };
                match file.try_lock() {
                    Ok(()) => abandoned.push((dir, file)),
                    Err(TryLockError::WouldBlock) => {}
                    Err(TryLockError::Error(error)) => return Err(error),
                }
            }
            for subdir in [CONFIGS, NAMES, LAYERS] {
                for entry in fs::read_dir(self.path(subdir))? {
                    let path = entry?.path();
                    if path
                        .extension()
                        .is_some_and(|suffix| suffix == INCOMPLETE_EXTENSION)
                    {
                        fs::remove_file(path)?;
                    }
                }
            }
        }
        // The locks keep other processes from removing the same directories.
        for (dir, _lock) in abandoned {
            remove::tree(&dir)?;
        }
        Ok(())
    }

    /// Returns the layers that pulls and loads of any process are about to use. The caller holds the
    /// store's lock.
    pub(super) fn reserved_layers(&self) -> io::Result<Vec<String>> {
        let mut layers = Vec::new();
        for dir in fs::read_dir(self.path(TMP))? {
            let Ok(entries) = fs::read_dir(dir?.path()) else {
                continue;
            };
            for entry in entries {
                let entry = entry?;
                if !entry
                    .file_name()
                    .to_string_lossy()
                    .starts_with(RESERVATION_PREFIX)
                {
                    continue;
                }
                let bytes = fs::read(entry.path()).unwrap_or_default();
                if let Ok(config) = ConfigFile::parse(&bytes) {
                    layers.extend(layer::names(&config.diff_ids));
                }
            }
        }
        Ok(layers)
    }
}
