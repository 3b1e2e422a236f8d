//! The node's identity for the processes beside the daemon.
//!
//! The daemon renews the certificate in its data directory, so they read it again after each change. The node's
//! key never changes, and may be locked in that directory. The daemon passes it at their start.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::SystemTime,
};

use anyhow::Context;
use muster_ca::IdentityKeeper;
use muster_types::lock::MutexExt;

use crate::{identity::record::Record, storage::data_dir};

/// The node's identity as last read from disk.
#[derive(Clone)]
pub(crate) struct StoredIdentity {
    keeper: IdentityKeeper,
    /// In PEM. Secret.
    key: String,
    directory: PathBuf,
    read_at: Arc<Mutex<Option<SystemTime>>>,
}

/// Omits the key.
impl fmt::Debug for StoredIdentity {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("StoredIdentity")
            .field("keeper", &self.keeper)
            .finish_non_exhaustive()
    }
}

impl StoredIdentity {
    /// Reads the key from standard input, and the rest from the daemon's data directory.
    pub(crate) fn of_child(data_dir: &Path) -> anyhow::Result<Self> {
        let key = io::read_to_string(io::stdin()).context("the daemon passed no key")?;
        let directory = data_dir::member(data_dir);
        let record = Record::read(&directory)?.context("this host is in no cluster")?;
        Ok(Self {
            keeper: IdentityKeeper::new(record.credentials_with(&key)?)?,
            key,
            read_at: Arc::new(Mutex::new(Record::changed_at(&directory))),
            directory,
        })
    }

    /// Returns the keeper with the present identity. A record that cannot be read leaves the last
    /// one in use.
    pub(crate) fn present(&self) -> IdentityKeeper {
        let changed = Record::changed_at(&self.directory);
        let mut read_at = self.read_at.locked();
        if *read_at != changed
            && let Ok(Some(record)) = Record::read(&self.directory)
            && let Ok(credentials) = record.credentials_with(&self.key)
        {
            match self.keeper.replace(credentials) {
                Ok(()) => *read_at = changed,
                Err(error) => tracing::warn!(%error, "the node's new certificate cannot be used"),
            }
        }
        self.keeper.clone()
    }
}
