//! Locks the keys of a manager on its disk so that a stolen disk gives nobody access to the cluster.
//!
//! In memory, a record always has its keys, except after a start: then it waits for the unlock key.

use anyhow::Context;
use muster_ca::unlock;
use muster_proto::unlock_key::UnlockKey;
use serde::{Deserialize, Serialize};

use super::{Identity, Record, from_hex, hex};

/// Protection of the keys on the disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Lock {
    /// The disk has the keys as they are.
    #[default]
    Open,
    /// The disk has the keys encrypted with this key, which is only in memory.
    #[serde(skip)]
    With(UnlockKey),
    /// The encrypted keys as they were read from the disk, in hexadecimal.
    Locked(String),
}

/// The keys of a record that are locked together.
#[derive(Serialize, Deserialize)]
struct Keys {
    key: String,
    cluster_key: Option<String>,
}

#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "this key does not unlock this manager; use the one that `muster unlock-key` prints on \
     another manager, or the one before it if the key was replaced while this manager was stopped"
)]
pub(crate) struct WrongKey;

impl Lock {
    // Takes a reference because serde passes one.
    pub(super) fn is_open(&self) -> bool {
        matches!(self, Lock::Open)
    }

    /// Returns the lock for a manager that the cluster has given this unlock key.
    pub(super) fn granted(key: Option<String>) -> anyhow::Result<Self> {
        let key = key.map(|key| key.parse()).transpose();
        Ok(Self::from(key.context(
            "the manager's response has no usable unlock key; run the same version of muster on \
             both",
        )?))
    }
}

impl From<Option<UnlockKey>> for Lock {
    fn from(key: Option<UnlockKey>) -> Self {
        key.map_or(Lock::Open, Lock::With)
    }
}

impl Identity {
    /// Returns the identity as the disk may have it.
    pub(super) fn for_disk(&self) -> anyhow::Result<Self> {
        let Lock::With(key) = &self.lock else {
            return Ok(self.clone());
        };
        let keys = serde_json::to_vec(&Keys {
            key: self.key.clone(),
            cluster_key: self.cluster_key.clone(),
        })?;
        Ok(Self {
            key: String::new(),
            cluster_key: None,
            lock: Lock::Locked(hex(&unlock::lock(key, &keys)?)),
            ..self.clone()
        })
    }
}

impl Record {
    pub(crate) fn is_locked(&self) -> bool {
        matches!(self.identity.lock, Lock::Locked(_))
    }

    /// Returns the record with its keys. Fails with [`WrongKey`] if another key has locked them.
    pub(crate) fn unlocked(self, unlock_key: UnlockKey) -> anyhow::Result<Self> {
        let Lock::Locked(locked) = &self.identity.lock else {
            return Ok(self);
        };
        let damaged = "the locked keys cannot be read; restore the directory `member` from a copy";
        let locked = from_hex(locked).context(damaged)?;
        let keys = unlock::unlock(&unlock_key, &locked).map_err(|_| WrongKey)?;
        let Keys { key, cluster_key } = serde_json::from_slice(&keys).context(damaged)?;
        let identity = Identity {
            key,
            cluster_key,
            lock: Lock::With(unlock_key),
            ..self.identity
        };
        Ok(Self { identity, ..self })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{super::tests::joining, *};

    #[test]
    fn the_disk_has_no_key_of_a_locked_manager() {
        let dir = tempfile::tempdir().unwrap();
        let mut record = joining();
        let key = unlock::generate().unwrap();
        record.identity.cluster_key = Some("c1a5".repeat(16));
        record.identity.lock = Lock::With(key.clone());
        record.write(dir.path()).unwrap();
        let written = fs::read_to_string(dir.path().join("node.json")).unwrap();
        assert!(
            !written.contains("PRIVATE KEY") && !written.contains(&"c1a5".repeat(4)),
            "{written}"
        );

        let read = Record::read(dir.path()).unwrap().unwrap();
        assert!(read.is_locked() && read.credentials_with(&record.identity.key).is_err());
        let wrong = unlock::generate().unwrap();
        let rejected = read.clone().unlocked(wrong).unwrap_err();
        assert!(rejected.is::<WrongKey>(), "{rejected}");
        // What a locked daemon writes can still be unlocked.
        read.write(dir.path()).unwrap();
        let read = Record::read(dir.path()).unwrap().unwrap();
        assert_eq!(read.unlocked(key).unwrap(), record);
    }
}
