//! The Raft log, the vote and their marks, as openraft's log storage on a [`Store`].
//!
//! Called by openraft through [`crate::consensus::recent`], and by [`crate::recovery`].
//! Writes happen in the order in which the caller requests them, and become durable in that order.
//! An entry is readable when `append` returns, and acknowledged when the disk has it. Everything is
//! checked once, at open.

mod codec;

use std::{
    fmt::Debug,
    io,
    ops::{ControlFlow, RangeBounds},
    path::Path,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
};

use muster_codec::EncodeError;
use muster_core::formats::LOG_FORMAT;
use muster_types::lock::MutexExt;
use openraft::{
    AnyError, LogState, OptionalSend, RaftLogReader, StorageIOError,
    storage::{LogFlushed, RaftLogStorage},
};
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;

use crate::{
    failure::Failure,
    platform::{
        disk::Commits,
        open_error::OpenError,
        store::{Store, Write},
    },
    raft_types::{LogId, StorageError, TypeConfig, Vote, bounds_of},
    storage::log::codec::{Assembler, COMMITTED, DecodeError, Entry, PURGED, VOTE},
};

/// Maximum number of bytes that one read takes from the store.
const READ_BYTES_MAX: usize = 256 << 10;
/// Maximum size of the entries handed to a follower at once. A transport message takes up to 6 MiB.
pub(super) const LIMITED_BYTES_MAX: usize = 2 << 20;

#[derive(Clone, Debug)]
pub struct Log(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    // Declared before the store so that its thread exits before the store is closed.
    commits: Box<dyn Commits>,
    store: Arc<dyn Store>,
    bounds: Mutex<LogBounds>,
    appended: AppendedBytes,
    failure: Failure,
}

#[derive(Clone, Copy, Debug, Default)]
struct LogBounds {
    purged: Option<LogId>,
    last: Option<LogId>,
}

/// Bytes of the entries that no snapshot held when the log was opened, plus all that were appended
/// since.
#[derive(Clone, Debug, Default)]
pub(crate) struct AppendedBytes(Arc<AtomicU64>);

impl AppendedBytes {
    pub(crate) fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Unreadable(#[from] DecodeError),
}

/// Rejects a log that is not whole. Returns the last purged entry otherwise.
pub(super) fn check_all(store: &dyn Store, dir: &Path) -> Result<Option<LogId>, OpenError> {
    check(store, None)
        .map(|(bounds, _bytes)| bounds.purged)
        .map_err(|why| rejected(why, dir))
}

fn rejected(why: ReadError, dir: &Path) -> OpenError {
    match why {
        ReadError::Io(source) => OpenError::Unusable {
            path: dir.to_owned(),
            source,
        },
        ReadError::Unreadable(DecodeError::Damaged(what)) => OpenError::damaged(dir, what),
        ReadError::Unreadable(DecodeError::Format(found)) => OpenError::LogFormat {
            path: dir.to_owned(),
            found,
            known: LOG_FORMAT,
        },
    }
}

impl Log {
    /// The reference does not keep the store's lock.
    pub(crate) fn weak_store(&self) -> std::sync::Weak<dyn Store> {
        Arc::downgrade(&self.0.store)
    }

    /// `covered` is the index of the last entry of the newest snapshot.
    pub fn open(
        store: Arc<dyn Store>,
        commits: Box<dyn Commits>,
        dir: &Path,
        covered: Option<u64>,
    ) -> Result<Self, OpenError> {
        let (bounds, bytes) = check(&*store, covered).map_err(|why| rejected(why, dir))?;
        let appended = AppendedBytes::default();
        appended.add(bytes);
        let bounds = Mutex::new(bounds);
        let failure = Failure::default();
        Ok(Self(Arc::new(Inner {
            commits,
            store,
            bounds,
            appended,
            failure,
        })))
    }

    pub(crate) fn appended(&self) -> AppendedBytes {
        self.0.appended.clone()
    }

    /// Returns the first failure, in words for the user.
    pub(crate) fn failure(&self) -> &Failure {
        &self.0.failure
    }

    fn bounds(&self) -> MutexGuard<'_, LogBounds> {
        self.0.bounds.locked()
    }

    /// Reads entries. If `first` is given, the entries must begin with that index.
    fn read(
        &self,
        from: u64,
        to: u64,
        first: Option<u64>,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        each_entry(
            &*self.0.store,
            from,
            to,
            Assembler::new(first),
            |entry, size| {
                entries.push(entry);
                bytes += size;
                Ok(if bytes < bytes_max {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                })
            },
        )?;
        Ok(entries)
    }

    async fn durable(&self) -> io::Result<()> {
        let (tx, rx) = oneshot::channel();
        self.0.commits.commit(Box::new(move |result| {
            // Fails only if the caller no longer waits.
            let _ = tx.send(result);
        }));
        rx.await
            .unwrap_or_else(|_| Err(io::Error::other("the log's thread has exited")))
    }

    fn write_failed(&self, why: impl std::error::Error + 'static) -> StorageError {
        self.0.failure.note(format!(
            "the log could not be written ({why}); check the disk, then restart the daemon"
        ));
        StorageIOError::write_logs(AnyError::new(&why)).into()
    }

    fn read_failed(&self, why: &ReadError) -> StorageError {
        self.0
            .failure
            .note(format!("the log could not be read: {why}"));
        StorageIOError::read_logs(AnyError::new(why)).into()
    }

    fn get<T: DeserializeOwned>(&self, what: &str, key: &[u8]) -> Result<Option<T>, StorageError> {
        get(&*self.0.store, what, key).map_err(|why| self.read_failed(&why))
    }

    fn put(&self, writes: Result<Vec<Write>, EncodeError>) -> Result<(), StorageError> {
        let writes = writes.map_err(|why| self.write_failed(why))?;
        self.0
            .store
            .write(writes)
            .map_err(|why| self.write_failed(why))
    }

    /// Returns the deletions of all records of the entries from `from` to `to`, inclusive.
    fn deletions(&self, from: u64, to: u64) -> Result<Vec<Write>, StorageError> {
        let keys = self
            .0
            .store
            .keys(&codec::key(from, 0), &codec::key(to.saturating_add(1), 0));
        let keys = keys.map_err(|why| self.read_failed(&why.into()))?;
        Ok(keys.into_iter().map(|key| Write::Delete { key }).collect())
    }
}

fn get<T: DeserializeOwned>(
    store: &dyn Store,
    what: &str,
    key: &[u8],
) -> Result<Option<T>, ReadError> {
    let sealed = store.get(key)?;
    Ok(sealed
        .map(|sealed| codec::decode_single(what, key, &sealed))
        .transpose()?)
}

/// Returns the vote exactly as the store has it.
pub(crate) fn vote_of(store: &dyn Store) -> io::Result<Option<Vote>> {
    get(store, "the vote", VOTE).map_err(|why| match why {
        ReadError::Io(why) => why,
        ReadError::Unreadable(why) => io::Error::new(io::ErrorKind::InvalidData, why),
    })
}

/// Reads the entries from index `from`, inclusive, to index `to`, exclusive, and passes them on
/// with their sizes.
fn each_entry(
    store: &dyn Store,
    from: u64,
    to: u64,
    mut assembler: Assembler,
    mut take: impl FnMut(Entry, usize) -> Result<ControlFlow<()>, ReadError>,
) -> Result<(), ReadError> {
    let mut start = codec::key(from, 0);
    let end = codec::key(to, 0);
    let mut size = 0;
    while start < end {
        let records = store.range(&start, &end, READ_BYTES_MAX)?;
        let Some((last, _)) = records.last() else {
            break;
        };
        start.clone_from(last);
        // The next possible key.
        start.push(0);
        for record in &records {
            size += record.1.len();
            if let Some(entry) = assembler.push(record)?
                && take(entry, std::mem::take(&mut size))?.is_break()
            {
                return Ok(());
            }
        }
    }
    Ok(assembler.finish()?)
}

/// Reads everything and checks that no entry is damaged or missing and that terms never decrease.
/// Also returns the size in bytes of the entries after `covered`.
fn check(store: &dyn Store, covered: Option<u64>) -> Result<(LogBounds, usize), ReadError> {
    get::<Vote>(store, "the vote", VOTE)?;
    let committed: Option<Option<LogId>> = get(store, "the commit mark", COMMITTED)?;
    let purged: Option<LogId> = get(store, "the purge mark", PURGED)?;
    let mut bounds = LogBounds {
        purged,
        last: purged,
    };
    let first = purged.map_or(0, |purged| purged.index + 1);
    let mut bytes = 0;
    each_entry(
        store,
        0,
        u64::MAX,
        Assembler::new(Some(first)),
        |entry, size| {
            if Some(entry.log_id.index) > covered {
                bytes += size;
            }
            if bounds
                .last
                .is_some_and(|last| last.leader_id > entry.log_id.leader_id)
            {
                let what = format!(
                    "entry {} is of an earlier term than the one before",
                    entry.log_id.index
                );
                return Err(DecodeError::Damaged(what).into());
            }
            bounds.last = Some(entry.log_id);
            Ok(ControlFlow::Continue(()))
        },
    )?;
    if let Some(committed) = committed.flatten()
        && bounds.last.is_none_or(|last| last.index < committed.index)
    {
        return Err(DecodeError::Damaged(format!(
            "it ends before entry {}, which was committed",
            committed.index
        ))
        .into());
    }
    Ok((bounds, bytes))
}

impl RaftLogReader<TypeConfig> for Log {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, StorageError> {
        let (from, to) = bounds_of(&range);
        self.read(from, to, None, usize::MAX)
            .map_err(|why| self.read_failed(&why))
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, StorageError> {
        // These entries go to a follower. A start later than requested would leave a hole in its
        // log.
        self.read(start, end, Some(start), LIMITED_BYTES_MAX)
            .map_err(|why| self.read_failed(&why))
    }
}

impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, StorageError> {
        let bounds = *self.bounds();
        Ok(LogState {
            last_purged_log_id: bounds.purged,
            last_log_id: bounds.last,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        self.put(codec::encode_single(VOTE, vote).map(|write| vec![write]))?;
        self.durable().await.map_err(|why| self.write_failed(why))
    }

    /// Returns the vote as a promise only, not as a leadership. Otherwise openraft would let a
    /// manager that led before a restart continue in the same term, and serve reads before it has
    /// reapplied what it had acknowledged. So the manager has to be elected again.
    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        let vote: Option<Vote> = self.get("the vote", VOTE)?;
        Ok(vote.map(|vote| Vote {
            committed: false,
            ..vote
        }))
    }

    /// Not synced. After a power loss, a synced mark would only let a few entries be applied a
    /// moment earlier.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        self.put(codec::encode_single(COMMITTED, &committed).map(|write| vec![write]))
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError> {
        self.get::<Option<LogId>>("the commit mark", COMMITTED)
            .map(Option::flatten)
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: LogFlushed<TypeConfig>,
    ) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut writes = Vec::new();
        let mut last = None;
        for entry in entries {
            last = Some(entry.log_id);
            writes.extend(codec::encode_entry(&entry).map_err(|why| self.write_failed(why))?);
        }
        let bytes = writes.iter().map(Write::bytes).sum();
        self.put(Ok(writes))?;
        self.0.appended.add(bytes);
        let mut bounds = self.bounds();
        bounds.last = last.or(bounds.last);
        drop(bounds);
        let failure = self.0.failure.clone();
        self.0.commits.commit(Box::new(move |result| {
            if let Err(why) = &result {
                failure.note(format!(
                    "the log could not be written ({why}); check the disk, then restart the daemon"
                ));
            }
            callback.log_io_completed(result);
        }));
        Ok(())
    }

    /// Becomes durable with the entries that replace the deleted ones. No acknowledgement depends
    /// on it before that.
    async fn truncate(&mut self, since: LogId) -> Result<(), StorageError> {
        let deletions = self.deletions(since.index, u64::MAX - 1)?;
        self.put(Ok(deletions))?;
        let before = match since.index.checked_sub(1) {
            Some(before) => self
                .read(before, since.index, None, usize::MAX)
                .map_err(|why| self.read_failed(&why))?,
            None => Vec::new(),
        };
        let mut bounds = self.bounds();
        bounds.last = before.last().map(|entry| entry.log_id).or(bounds.purged);
        Ok(())
    }

    /// Writes the purge mark and the deletions as one batch. After a crash before the batch is
    /// durable, the entries are there again.
    async fn purge(&mut self, upto: LogId) -> Result<(), StorageError> {
        // A log that ends in an earlier term than entry `upto` has no entry of that entry's leader.
        // Its entries after the cut differ from those of the other managers.
        let overtaken = self.bounds().last < Some(upto);
        let mut writes = self.deletions(0, if overtaken { u64::MAX - 1 } else { upto.index })?;
        writes.push(codec::encode_single(PURGED, &upto).map_err(|why| self.write_failed(why))?);
        self.put(Ok(writes))?;
        let mut bounds = self.bounds();
        bounds.purged = Some(upto);
        bounds.last = bounds.last.max(Some(upto));
        Ok(())
    }
}
