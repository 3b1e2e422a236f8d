//! Limits the growth of the log: requests snapshots, and purges the log behind them. Openraft could
//! only count entries, so it takes no snapshot by itself.
//!
//! A snapshot is due once the log since the last one is as large as that one. Snapshots therefore
//! take about as many writes as the log, however large the state is. A disk that has no room for so
//! much log gets its snapshots earlier, after [`SnapshotEvery`].
//!
//! The log is kept back to the second-newest snapshot so that a damaged newest snapshot costs
//! nothing. Openraft purges nothing by itself, because two purgers could interfere with each other,
//! and it never purges an entry that no saved snapshot holds.

use std::sync::Arc;

use openraft::error::Fatal;
use tokio_util::sync::CancellationToken;

use crate::{
    platform::disk::SnapshotEvery,
    raft_types::Raft,
    storage::{log::AppendedBytes, snapshots::Snapshots},
};

/// A snapshot is due after this many times [`SnapshotEvery::entries`], however large it is. The
/// journal keeps the location of each entry in memory, and a purge holds up openraft.
const ENTRIES_FACTOR_MAX: u64 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CompactionStep {
    Snapshot,
    /// Purges the entry at this index and all entries before it.
    Purge(u64),
}

/// Index of the last applied entry, and the bytes that the log has received.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    index: u64,
    bytes: u64,
}

#[derive(Clone, Copy, Debug)]
struct Compaction {
    every: SnapshotEvery,
    /// Last entry of the newest snapshot.
    snapshot: Option<u64>,
    /// The log when that snapshot appeared or the last one was requested.
    since: Progress,
}

impl Compaction {
    /// `worth` returns the bytes of log that are worth another snapshot. It is called only once the
    /// log has reached a limit of [`SnapshotEvery`].
    fn next(
        &mut self,
        newest: Option<u64>,
        now: Progress,
        worth: impl FnOnce() -> u64,
    ) -> Option<CompactionStep> {
        if newest > self.snapshot {
            let before = std::mem::replace(&mut self.snapshot, newest);
            self.since = now;
            return before.map(CompactionStep::Purge);
        }
        let bytes = now.bytes - self.since.bytes;
        let entries = now.index.saturating_sub(self.since.index);
        let is_long = entries >= self.every.entries || bytes >= self.every.bytes;
        let is_too_long = entries >= self.every.entries.saturating_mul(ENTRIES_FACTOR_MAX);
        if !is_long || (!is_too_long && bytes < worth()) {
            return None;
        }
        // Openraft ignores the request while another snapshot is under way. The request is repeated
        // after as much log again.
        self.since = now;
        Some(CompactionStep::Snapshot)
    }
}

/// Returns the size of the newest snapshot, or zero if the disk lacks room for as much log and the
/// snapshot after it.
fn worth(snapshots: &Snapshots) -> u64 {
    let bytes = snapshots.newest_bytes();
    match snapshots.require_space(bytes.saturating_mul(2)) {
        Ok(()) => bytes,
        Err(_full) => 0,
    }
}

pub(crate) async fn run(
    raft: Raft,
    appended: AppendedBytes,
    snapshots: Arc<Snapshots>,
    stop: CancellationToken,
) {
    tokio::select! {
        () = stop.cancelled() => {}
        // The caller that runs the manager notices the exit of the Raft task.
        _stopped = compact(&raft, &appended, &snapshots) => {}
    }
}

async fn compact(
    raft: &Raft,
    appended: &AppendedBytes,
    snapshots: &Snapshots,
) -> Result<(), Fatal<u64>> {
    let mut metrics = raft.data_metrics();
    // Entries already in the log count so that a manager that restarts often reaches a snapshot
    // too.
    let snapshot = newest(&metrics.borrow_and_update());
    let mut compaction = Compaction {
        every: snapshots.every(),
        snapshot,
        since: Progress {
            index: snapshot.unwrap_or_default(),
            bytes: 0,
        },
    };
    loop {
        let (newest, index) = {
            let metrics = metrics.borrow_and_update();
            let applied = metrics.last_applied.map_or(0, |last| last.index);
            (newest(&metrics), applied)
        };
        let now = Progress {
            index,
            bytes: appended.bytes(),
        };
        match compaction.next(newest, now, || worth(snapshots)) {
            Some(CompactionStep::Snapshot) => raft.trigger().snapshot().await?,
            Some(CompactionStep::Purge(upto)) => raft.trigger().purge_log(upto).await?,
            None if metrics.changed().await.is_err() => return Err(Fatal::Stopped),
            None => {}
        }
    }
}

fn newest(metrics: &openraft::metrics::RaftDataMetrics<u64>) -> Option<u64> {
    metrics.snapshot.map(|last| last.index)
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVERY: SnapshotEvery = SnapshotEvery {
        entries: 100,
        bytes: 1_000,
    };

    fn new() -> Compaction {
        Compaction {
            every: EVERY,
            snapshot: None,
            since: Progress::default(),
        }
    }

    fn at(index: u64, bytes: u64) -> Progress {
        Progress { index, bytes }
    }

    #[test]
    fn the_log_is_kept_back_to_the_snapshot_before_the_newest() {
        let mut compaction = new();
        let mut next = |newest, bytes| compaction.next(newest, at(0, bytes), || 0);
        assert_eq!(next(None, 10), None);
        assert_eq!(next(Some(100), 20), None, "the first has none before it");
        assert_eq!(next(Some(200), 30), Some(CompactionStep::Purge(100)));
        assert_eq!(next(Some(200), 40), None);
        assert_eq!(next(Some(300), 50), Some(CompactionStep::Purge(200)));
    }

    #[test]
    fn a_log_of_very_many_entries_gets_a_snapshot_however_large_the_state_is() {
        let mut compaction = new();
        let last = EVERY.entries * ENTRIES_FACTOR_MAX;
        let mut next = |index| compaction.next(None, at(index, 10), || u64::MAX);
        assert_eq!(next(last - 1), None);
        assert_eq!(next(last), Some(CompactionStep::Snapshot));
    }

    #[test]
    fn a_small_state_gets_a_snapshot_after_many_entries_or_many_bytes() {
        let mut compaction = new();
        let mut next = |newest, now| compaction.next(newest, now, || 0);
        assert_eq!(next(None, at(99, 999)), None);
        assert_eq!(next(None, at(99, 1_000)), Some(CompactionStep::Snapshot));
        assert_eq!(next(None, at(100, 1_001)), None, "requested once");
        assert_eq!(next(Some(99), at(100, 1_002)), None);
        assert_eq!(
            next(Some(99), at(200, 1_003)),
            Some(CompactionStep::Snapshot)
        );
    }

    /// Every log entry adds a tenth of its size to the state. With a snapshot after each thousand
    /// bytes of log, snapshots would take fifty times as much as the log.
    #[test]
    fn snapshots_of_a_growing_state_take_about_as_much_as_the_log() {
        let mut compaction = new();
        let mut newest = None;
        let mut written = 0;
        let mut size = 0;
        for index in 1..=1_000 {
            let log = index * 1_000;
            if compaction.next(newest, at(index, log), || size) == Some(CompactionStep::Snapshot) {
                newest = Some(index);
                size = log / 10;
                written += size;
            }
        }
        assert!(newest > Some(900), "{newest:?}");
        assert!(written <= 1_200_000, "{written}");
    }
}
