//! Cache of the last log entries. Readers that apply them, or send them to a follower that keeps
//! up, do not have to read and decode what was encoded and written a moment before.
//!
//! Stands between openraft and the [`Log`]. The cache is empty, or it holds entries without a gap
//! up to the last entry of the log. Deliberately absent: whether anything is durable.

use std::{
    collections::VecDeque,
    fmt::Debug,
    ops::RangeBounds,
    sync::{Arc, Mutex, MutexGuard},
};

use muster_types::lock::MutexExt;
use openraft::{
    LogState, OptionalSend, RaftLogReader,
    storage::{LogFlushed, RaftLogStorage},
};

use crate::{
    consensus::{LogId, StorageError, TypeConfig, Vote, bounds_of},
    raft_types::entry,
    storage::log::Log,
};

type Entry = openraft::Entry<TypeConfig>;

/// Maximum encoded size of the cached entries. Decoded, they take about three times as much.
/// Followers that lag further behind are served from the disk. Below the size of one message to a
/// follower, so nothing has to be split here.
const BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Debug)]
pub(crate) struct CachedLog {
    log: Log,
    tail: Arc<Mutex<Tail>>,
}

/// Entries with their sizes. Each index is one higher than the previous one.
#[derive(Debug, Default)]
struct Tail {
    entries: VecDeque<(Entry, usize)>,
    bytes: usize,
}

impl Tail {
    fn push(&mut self, entry: Entry) {
        let follows = self
            .entries
            .back()
            .is_none_or(|(last, _)| last.log_id.index + 1 == entry.log_id.index);
        if !follows {
            self.clear();
        }
        let bytes = entry::encoded_len(&entry);
        self.entries.push_back((entry, bytes));
        self.bytes += bytes;
        while self.bytes > BYTES_MAX && self.drop_first() {}
    }

    fn clear(&mut self) {
        *self = Self::default();
    }

    /// Drops the entries from index `since` on, inclusive.
    fn cut(&mut self, since: u64) {
        while self
            .entries
            .back()
            .is_some_and(|(last, _)| last.log_id.index >= since)
        {
            self.bytes -= self.entries.pop_back().map_or(0, |(_, bytes)| bytes);
        }
    }

    /// Drops the entries up to index `upto`, inclusive.
    fn forget(&mut self, upto: u64) {
        while self
            .entries
            .front()
            .is_some_and(|(first, _)| first.log_id.index <= upto)
        {
            self.drop_first();
        }
    }

    fn drop_first(&mut self) -> bool {
        let first = self.entries.pop_front();
        self.bytes -= first.as_ref().map_or(0, |(_, bytes)| *bytes);
        first.is_some()
    }

    /// Returns the log's entries from index `from`, inclusive, to index `to`, exclusive. None if
    /// the cache begins after `from`.
    fn read(&self, from: u64, to: u64) -> Option<Vec<Entry>> {
        let (first, _) = self
            .entries
            .front()
            .filter(|(first, _)| first.log_id.index <= from)?;
        let place = |index: u64| {
            usize::try_from(index.saturating_sub(first.log_id.index)).unwrap_or(usize::MAX)
        };
        let from = place(from);
        let to = place(to);
        Some(
            self.entries
                .iter()
                .take(to)
                .skip(from)
                .map(|(entry, _)| entry.clone())
                .collect(),
        )
    }
}

impl CachedLog {
    pub(crate) fn new(log: Log) -> Self {
        Self {
            log,
            tail: Arc::default(),
        }
    }

    fn tail(&self) -> MutexGuard<'_, Tail> {
        self.tail.locked()
    }
}

impl RaftLogReader<TypeConfig> for CachedLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, StorageError> {
        let (from, to) = bounds_of(&range);
        let held = self.tail().read(from, to);
        match held {
            Some(entries) => Ok(entries),
            None => self.log.try_get_log_entries(range).await,
        }
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, StorageError> {
        let held = self.tail().read(start, end);
        match held {
            Some(entries) => Ok(entries),
            None => self.log.limited_get_log_entries(start, end).await,
        }
    }
}

impl RaftLogStorage<TypeConfig> for CachedLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, StorageError> {
        self.log.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        self.log.save_vote(vote).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        self.log.read_vote().await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        self.log.save_committed(committed).await
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError> {
        self.log.read_committed().await
    }

    /// Caches the entries only after the log has them so that the cache holds nothing that the log
    /// does not.
    async fn append<I>(
        &mut self,
        entries: I,
        callback: LogFlushed<TypeConfig>,
    ) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        self.log.append(entries.clone(), callback).await?;
        let mut tail = self.tail();
        entries.into_iter().for_each(|entry| tail.push(entry));
        Ok(())
    }

    async fn truncate(&mut self, since: LogId) -> Result<(), StorageError> {
        self.tail().cut(since.index);
        self.log.truncate(since).await
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), StorageError> {
        // `Log::purge` may also drop the entries after `upto`.
        if self.log.get_log_state().await?.last_log_id < Some(upto) {
            self.tail().clear();
        } else {
            self.tail().forget(upto.index);
        }
        self.log.purge(upto).await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use muster_core::command::{self, Command};
    use muster_types::{id::ServiceId, time::Timestamp};
    use openraft::{
        EntryPayload,
        storage::RaftLogStorageExt,
        testing::{StoreBuilder, Suite, log_id},
    };
    use tempfile::TempDir;

    use super::*;
    use crate::{
        consensus::{Batch, state_machine::StateMachine},
        platform::disk::IfMissing,
        storage::{disk::HostDisk, open},
    };

    struct Builder;

    impl StoreBuilder<TypeConfig, CachedLog, StateMachine, TempDir> for Builder {
        async fn build(&self) -> Result<(TempDir, CachedLog, StateMachine), StorageError> {
            let (dir, opened) = fresh();
            let machine = StateMachine::new(
                opened.snapshots,
                Default::default(),
                opened.log.failure().clone(),
            );
            Ok((dir, CachedLog::new(opened.log), machine))
        }
    }

    fn fresh() -> (TempDir, crate::storage::OpenedStorage) {
        let dir = TempDir::new().unwrap();
        let opened = open(
            &(Arc::new(HostDisk) as _),
            &dir.path().join("manager"),
            IfMissing::Create,
        )
        .unwrap();
        (dir, opened)
    }

    #[test]
    fn openraft_s_own_suite_passes() {
        Suite::test_all(Builder).unwrap();
    }

    fn entry(term: u64, index: u64, commands: usize) -> Entry {
        let command = Command::RemoveService {
            id: ServiceId::from_bits(7),
        };
        let one = command::CommandEntry::new(Timestamp::from_millis(term), None, command);
        let payload = EntryPayload::Normal(Batch::new(vec![one; commands]));
        Entry {
            log_id: log_id(term, 1, index),
            payload,
        }
    }

    /// The cache returns the same as the log, whichever end of the log was cut.
    #[tokio::test]
    async fn the_cache_returns_the_same_entries_as_the_log() {
        let (_dir, opened) = fresh();
        let mut log = opened.log.clone();
        let mut recent = CachedLog::new(opened.log);
        let large = BYTES_MAX / 70;
        let append = |term, indexes: std::ops::Range<u64>, commands| {
            indexes.map(move |at| entry(term, at, commands))
        };
        recent.blocking_append(append(1, 0..20, 3)).await.unwrap();
        same(&mut log, &mut recent, 20).await;
        recent.truncate(log_id(1, 1, 12)).await.unwrap();
        recent.blocking_append(append(2, 12..15, 1)).await.unwrap();
        same(&mut log, &mut recent, 15).await;
        recent.purge(log_id(1, 1, 4)).await.unwrap();
        same(&mut log, &mut recent, 15).await;
        recent
            .blocking_append(append(2, 15..16, large))
            .await
            .unwrap();
        recent
            .blocking_append(append(2, 16..17, large / 4))
            .await
            .unwrap();
        recent.blocking_append(append(2, 17..19, 1)).await.unwrap();
        assert!(recent.tail().bytes <= BYTES_MAX && recent.tail().entries.len() == 3);
        same(&mut log, &mut recent, 19).await;
        recent.truncate(log_id(2, 1, 16)).await.unwrap();
        same(&mut log, &mut recent, 16).await;
        recent.purge(log_id(3, 1, 30)).await.unwrap();
        recent.blocking_append(append(3, 31..33, 1)).await.unwrap();
        same(&mut log, &mut recent, 33).await;
    }

    async fn same(log: &mut Log, recent: &mut CachedLog, end: u64) {
        for from in 0..end {
            let of_log = log.try_get_log_entries(from..end).await.unwrap();
            assert_eq!(
                recent.try_get_log_entries(from..end).await.unwrap(),
                of_log,
                "from {from}"
            );
            assert_eq!(
                recent.try_get_log_entries(from..=from).await.unwrap(),
                log.try_get_log_entries(from..=from).await.unwrap()
            );
        }
        assert_eq!(
            recent.try_get_log_entries(end..end + 5).await.unwrap(),
            vec![]
        );
    }
}
