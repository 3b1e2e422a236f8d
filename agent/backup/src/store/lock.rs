//! restic's locks, which keep `restic prune` and a backup of Muster apart. The library has none.
//!
//! Muster ignores its own locks. Its prune deletes a pack a day after it has become unused, so its jobs do not endanger
//! each other, and the lock of a job that was killed blocks no backup.

use std::{
    io::Read,
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Nonce, aead::Aead};
use muster_types::{lock::MutexExt, parse::QuotedInput};
use rustic_core::{
    Id, ReadBackend,
    jiff::{SignedDuration, Timestamp},
    repofile::MasterKey,
};
use serde::{Deserialize, Serialize};

use super::Store;
use crate::{
    JobError, Result,
    repository::pack::{self, NONCE_BYTES},
};

/// Age at which restic calls a lock stale.
const STALE: SignedDuration = SignedDuration::from_mins(30);
const REFRESH_INTERVAL: Duration = Duration::from_mins(5);
/// Age after which a job no longer relies on its lock. The rest is a margin for the clocks.
const VALID: SignedDuration = SignedDuration::from_mins(25);
/// No host has this name. restic would take a lock of its own host for stale unless the process exists there.
const HOST: &str = "muster.invalid";
/// First byte of a file that is compressed.
const COMPRESSED: u8 = 2;
const LOCK_BYTES_MAX: u64 = 1 << 16;

/// The locks of this process. It exits without unwinding when it is cancelled.
static HELD: Mutex<Vec<Arc<HeldLock>>> = Mutex::new(Vec::new());

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LockMode {
    Shared,
    Exclusive,
}

#[derive(Debug, Serialize, Deserialize)]
struct LockFile {
    time: Timestamp,
    exclusive: bool,
    #[serde(default)]
    hostname: String,
    #[serde(default)]
    username: String,
    #[serde(default)]
    pid: u32,
}

struct HeldLock {
    store: Arc<Store>,
    cipher: Aes256CtrPoly1305Aes,
    mode: LockMode,
    /// Path and time of the file. `None` after the release.
    file: Mutex<Option<(String, Timestamp)>>,
}

/// Is refreshed until it is dropped.
pub(crate) struct Lock(Arc<HeldLock>);

/// The lock of another program that is in the way.
#[derive(Debug)]
pub(crate) struct Conflict(String);

impl Conflict {
    pub(crate) fn into_error(self, store: &Store) -> JobError {
        JobError::Other(format!(
            "the repository is locked {}; wait for that restic command, or if none runs, use \
             `restic -r {} unlock --remove-all`",
            self.0,
            store.location()
        ))
    }
}

impl Lock {
    pub(crate) fn acquire(
        store: &Arc<Store>,
        key: &MasterKey,
        mode: LockMode,
    ) -> Result<std::result::Result<Self, Conflict>> {
        let held = Arc::new(HeldLock {
            store: store.clone(),
            cipher: pack::cipher(key),
            mode,
            file: Mutex::default(),
        });
        let lock = Self(held);
        {
            // A process that exits meanwhile finds the lock, and waits for its file.
            let mut all = HELD.locked();
            all.push(lock.0.clone());
            let mut file = lock.0.file.locked();
            drop(all);
            // Of two programs that each write and then read, at least one sees the other.
            *file = Some(lock.0.write()?);
        }
        if let Some(conflict) = lock.0.conflict()? {
            return Ok(Err(conflict));
        }
        let held = Arc::downgrade(&lock.0);
        thread::spawn(move || {
            while let Some(held) = {
                thread::sleep(REFRESH_INTERVAL);
                held.upgrade()
            } {
                held.refresh();
            }
        });
        Ok(Ok(lock))
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.0.release();
        HELD.locked().retain(|held| !Arc::ptr_eq(held, &self.0));
    }
}

/// For a process that exits. No thread can take a lock afterwards.
pub(crate) fn release_all() {
    let all = HELD.locked();
    all.iter().for_each(|held| held.release());
    std::mem::forget(all);
}

/// Fails if another program may have changed the repository, because a lock has become stale or was removed.
pub(super) fn check_all(store: &Store) -> Result<()> {
    let all = HELD.locked().clone();
    for held in all.iter().filter(|held| std::ptr::eq(&*held.store, store)) {
        // A refresh replaces the file only while it holds this guard.
        let file = held.file.locked();
        if !held.is_valid(file.as_ref())? {
            return Err(JobError::Other(
                "its lock in the repository was removed or has become stale; try again".to_owned(),
            ));
        }
    }
    Ok(())
}

impl HeldLock {
    fn directory(&self) -> String {
        format!("{}/locks", self.store.path)
    }

    fn write(&self) -> Result<(String, Timestamp)> {
        let lock = LockFile {
            time: Timestamp::now(),
            exclusive: self.mode == LockMode::Exclusive,
            hostname: HOST.to_owned(),
            username: "muster".to_owned(),
            pid: std::process::id(),
        };
        let bytes = pack::seal(&self.cipher, &serde_json::to_vec(&lock).unwrap_or_default())?;
        let digest = ring::digest::digest(&ring::digest::SHA256, &bytes);
        let name: String = digest
            .as_ref()
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        let path = format!("{}/{name}", self.directory());
        self.store.objects.write(&path, bytes.into())?;
        Ok((path, lock.time))
    }

    fn decode(&self, bytes: &[u8]) -> Option<LockFile> {
        let (nonce, sealed) = bytes.split_at_checked(NONCE_BYTES)?;
        let plain = self.cipher.decrypt(Nonce::from_slice(nonce), sealed).ok()?;
        match plain.split_first()? {
            (&COMPRESSED, compressed) => {
                let decoder = zstd::Decoder::with_buffer(compressed).ok()?.single_frame();
                serde_json::from_reader(decoder.take(LOCK_BYTES_MAX)).ok()
            }
            _ => serde_json::from_slice(&plain).ok(),
        }
    }

    /// Also removes the stale locks that jobs of Muster have left.
    fn conflict(&self) -> Result<Option<Conflict>> {
        let objects = &self.store.objects;
        // restic removes a lock after it has written the next one, which the list may lack.
        'list: loop {
            for (name, size) in objects.list(&self.directory())? {
                // An interrupted upload can leave an empty file, which restic ignores too.
                if size == 0 || name.parse::<Id>().is_err() {
                    continue;
                }
                let path = format!("{}/{name}", self.directory());
                let Some(bytes) = objects.read(&path, None)? else {
                    if objects
                        .list(&self.directory())?
                        .iter()
                        .any(|(listed, _)| *listed == name)
                    {
                        continue;
                    }
                    continue 'list;
                };
                let Some(other) = self.decode(&bytes) else {
                    return Ok(Some(Conflict(format!("by the unreadable file {path}"))));
                };
                let is_stale = Timestamp::now().duration_since(other.time) > STALE;
                if other.hostname == HOST {
                    if is_stale {
                        drop(objects.remove(&path));
                    }
                } else if !is_stale && (other.exclusive || self.mode == LockMode::Exclusive) {
                    let host = QuotedInput(&other.hostname);
                    return Ok(Some(Conflict(format!(
                        "by process {} on host {host}",
                        other.pid
                    ))));
                }
            }
            return Ok(None);
        }
    }

    fn is_valid(&self, file: Option<&(String, Timestamp)>) -> Result<bool> {
        match file {
            Some((path, time)) if Timestamp::now().duration_since(*time) < VALID => {
                Ok(self.store.objects.read(path, None)?.is_some())
            }
            Some(_) | None => Ok(false),
        }
    }

    /// A lock that was lost stays lost. After an error, the next refresh tries again.
    fn refresh(&self) {
        let mut file = self.file.locked();
        if let Ok(next) = self.write() {
            let obsolete = if self.is_valid(file.as_ref()).unwrap_or(false) {
                file.replace(next)
            } else {
                Some(next)
            };
            self.remove(obsolete);
        }
    }

    fn release(&self) {
        // The guard keeps a thread that exits the process waiting for the removal.
        let mut file = self.file.locked();
        self.remove(file.take());
    }

    /// A lock that cannot be removed becomes stale.
    fn remove(&self, file: Option<(String, Timestamp)>) {
        if let Some((path, _)) = file {
            drop(self.store.objects.remove(&path));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use muster_proto::v1;

    use super::*;

    struct Repository {
        dir: tempfile::TempDir,
        store: Arc<Store>,
        key: MasterKey,
    }

    impl Repository {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let job = v1::VolumeJob {
                repository: Some(v1::BackupRepository {
                    url: dir.path().display().to_string(),
                    path: muster_types::backup::STATE_REPOSITORY.to_owned(),
                    ..v1::BackupRepository::default()
                }),
                ..v1::VolumeJob::default()
            };
            let store = Arc::new(Store::open(&job).unwrap());
            let key = MasterKey::new();
            Self { dir, store, key }
        }

        fn lock(&self, mode: LockMode) -> Option<Lock> {
            Lock::acquire(&self.store, &self.key, mode).unwrap().ok()
        }

        fn files(&self) -> Vec<std::path::PathBuf> {
            let entries = fs::read_dir(self.dir.path().join("cluster/locks")).unwrap();
            entries.map(|entry| entry.unwrap().path()).collect()
        }
    }

    #[test]
    fn only_a_live_lock_of_another_program_is_in_the_way() {
        for (hostname, exclusive, minutes, allowed, stays) in [
            ("laptop", true, 29, [false, false], true),
            ("laptop", false, 29, [true, false], true),
            ("laptop", true, 31, [true, true], true),
            (HOST, true, 29, [true, true], true),
            (HOST, false, 31, [true, true], false),
        ] {
            let repository = Repository::new();
            let time = Timestamp::now() - SignedDuration::from_mins(minutes);
            let json =
                serde_json::json!({"time": time, "exclusive": exclusive, "hostname": hostname});
            let own = repository.lock(LockMode::Shared).unwrap();
            let nonce = [7; NONCE_BYTES];
            let sealed = own
                .0
                .cipher
                .encrypt(Nonce::from_slice(&nonce), json.to_string().as_bytes());
            let path = repository.files()[0].with_file_name("a".repeat(64));
            fs::write(&path, [&nonce[..], &sealed.unwrap()].concat()).unwrap();
            drop(own);
            let acquired =
                [LockMode::Shared, LockMode::Exclusive].map(|mode| repository.lock(mode).is_some());
            assert_eq!(acquired, allowed, "{json}");
            assert_eq!(
                repository.files(),
                stays.then_some(path).into_iter().collect::<Vec<_>>(),
                "{json}"
            );
        }
    }

    #[test]
    fn a_refresh_replaces_the_file_and_does_not_revive_a_lost_lock() {
        let repository = Repository::new();
        let lock = repository.lock(LockMode::Shared).unwrap();
        let first = repository.files();
        lock.0.refresh();
        let second = repository.files();
        assert!(second.len() == 1 && second != first);
        check_all(&repository.store).unwrap();

        fs::remove_file(&second[0]).unwrap();
        lock.0.refresh();
        assert!(repository.files().is_empty());
        check_all(&repository.store).unwrap_err();
    }
}
