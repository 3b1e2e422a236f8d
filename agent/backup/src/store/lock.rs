//! Takes and checks restic's locks, which keep a user's `restic prune` and Muster's jobs apart. The library has none.
//!
//! A lock is a file in the repository, which a thread replaces regularly. A lock that was removed or has become too old
//! is never renewed, and [`check_all`] then stops the job from writing an index or a snapshot.
//!
//! Muster ignores the locks of its own jobs. Its prune deletes a pack only a day after the pack has become unused, so
//! its jobs do not endanger each other, and the lock of a job that was killed blocks no backup.

use std::{
    io::Read,
    sync::{Arc, Mutex, Weak},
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
    encryption::{self, NONCE_BYTES},
};

/// Age at which restic calls a lock stale.
const STALE_AGE: SignedDuration = SignedDuration::from_mins(30);
const REFRESH_INTERVAL: Duration = Duration::from_mins(5);
/// Age after which a job no longer relies on its lock. The difference to [`STALE_AGE`] allows for clocks that differ.
const VALID_AGE_MAX: SignedDuration = SignedDuration::from_mins(25);
/// The host name in Muster's locks, which no real host has. restic treats a lock from its own host as stale unless the
/// lock's process exists there.
const HOST: &str = "muster.invalid";
/// First byte of a file that is compressed.
const COMPRESSED: u8 = 2;
const LOCK_BYTES_MAX: u64 = 1 << 16;

/// The locks of this process. They are listed here because a cancelled process exits without dropping them.
static HELD_LOCKS: Mutex<Vec<Arc<HeldLock>>> = Mutex::new(Vec::new());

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

/// A lock in a repository. It is refreshed until it is dropped.
pub(crate) struct Lock(Arc<HeldLock>);

/// The lock of another program that is in the way. The string says who holds it.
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
    /// Takes a lock. The inner error is another program's lock, and the outer one is a failure of the store.
    pub(crate) fn acquire(
        store: &Arc<Store>,
        key: &MasterKey,
        mode: LockMode,
    ) -> Result<std::result::Result<Self, Conflict>> {
        let held = Arc::new(HeldLock {
            store: store.clone(),
            cipher: encryption::cipher(key),
            mode,
            file: Mutex::default(),
        });
        let lock = Self(held);
        {
            // If another thread exits the process meanwhile, `release_all` finds this lock and waits for its file.
            let mut locks = HELD_LOCKS.locked();
            locks.push(lock.0.clone());
            let mut file = lock.0.file.locked();
            drop(locks);
            // The lock is written before the others are read. Of two programs that do so, at least one sees the other.
            *file = Some(lock.0.write()?);
        }
        if let Some(conflict) = lock.0.conflict()? {
            return Ok(Err(conflict));
        }
        let held = Arc::downgrade(&lock.0);
        thread::spawn(move || refresh_until_dropped(&held));
        Ok(Ok(lock))
    }
}

fn refresh_until_dropped(lock: &Weak<HeldLock>) {
    loop {
        thread::sleep(REFRESH_INTERVAL);
        let Some(lock) = lock.upgrade() else {
            return;
        };
        lock.refresh();
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.0.release();
        HELD_LOCKS
            .locked()
            .retain(|held| !Arc::ptr_eq(held, &self.0));
    }
}

/// Releases all locks before the process exits. The list stays locked forever, so no thread can take another lock.
pub(crate) fn release_all() {
    let locks = HELD_LOCKS.locked();
    locks.iter().for_each(|held| held.release());
    std::mem::forget(locks);
}

/// Fails if another program may have changed the repository, because a lock has become stale or was removed.
pub(super) fn check_all(store: &Store) -> Result<()> {
    let locks = HELD_LOCKS.locked().clone();
    for held in locks
        .iter()
        .filter(|held| std::ptr::eq(&*held.store, store))
    {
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

    /// Writes a new lock file, and returns its path and its time.
    fn write(&self) -> Result<(String, Timestamp)> {
        let lock = LockFile {
            time: Timestamp::now(),
            exclusive: self.mode == LockMode::Exclusive,
            hostname: HOST.to_owned(),
            username: "muster".to_owned(),
            pid: std::process::id(),
        };
        let bytes = encryption::seal(&self.cipher, &serde_json::to_vec(&lock).unwrap_or_default())?;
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

    /// Returns the lock of another program that is in the way. Also removes the stale locks of Muster's own jobs.
    fn conflict(&self) -> Result<Option<Conflict>> {
        let objects = &self.store.objects;
        // restic refreshes a lock by writing a new file and removing the old one. If a listed file has vanished, the
        // list may lack its successor, so the search begins again.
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
                let Some(other_lock) = self.decode(&bytes) else {
                    return Ok(Some(Conflict(format!("by the unreadable file {path}"))));
                };
                let is_stale = Timestamp::now().duration_since(other_lock.time) > STALE_AGE;
                if other_lock.hostname == HOST {
                    if is_stale {
                        drop(objects.remove(&path));
                    }
                } else if !is_stale && (other_lock.exclusive || self.mode == LockMode::Exclusive) {
                    let host = QuotedInput(&other_lock.hostname);
                    return Ok(Some(Conflict(format!(
                        "by process {} on host {host}",
                        other_lock.pid
                    ))));
                }
            }
            return Ok(None);
        }
    }

    /// Returns whether the lock file still exists and is recent enough.
    fn is_valid(&self, file: Option<&(String, Timestamp)>) -> Result<bool> {
        match file {
            Some((path, time)) if Timestamp::now().duration_since(*time) < VALID_AGE_MAX => {
                Ok(self.store.objects.read(path, None)?.is_some())
            }
            Some(_) | None => Ok(false),
        }
    }

    /// Replaces the lock file with a new one. A lost lock stays lost. After an error, the next call tries again.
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
        // The guard is held during the removal, so a thread that exits the process waits for it.
        let mut file = self.file.locked();
        self.remove(file.take());
    }

    /// Removes a lock file. A failure is ignored, because the lock then becomes stale by itself.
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
