//! Merges several logs into one, in order of time.
//!
//! A line is returned once every log has shown its next one, so no earlier line can follow.
//! Lines of the same moment are sorted by slot and task, which makes the result the same each time.
//! One chunk of each log is held in memory, not the whole log.
//!
//! The merge does not wait for a log that has caught up with the output of its container, or that
//! has been silent for [`SILENCE_TIMEOUT`], so one slow node does not hold up the others. This module does
//! not know where the logs come from.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use futures_util::{
    FutureExt, StreamExt,
    future::BoxFuture,
    stream::{BoxStream, FuturesUnordered},
};
use muster_proto::v1;
use muster_types::{id::TaskId, task::Slot};
use tokio::time::{Instant, sleep_until};

use super::LogSubject;

/// Maximum wait for the next line of a log while others have theirs. An engine may have to search a
/// long log for it.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// Lines that are read from a log at once.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) lines: VecDeque<v1::LogLine>,
    /// True once everything that was written before the log was opened has arrived.
    pub(super) caught_up: bool,
}

impl Batch {
    pub(super) fn of(line: v1::LogLine) -> Self {
        Self {
            lines: [line].into(),
            caught_up: false,
        }
    }
}

/// Orders lines of the same moment.
type Rank = (Slot, TaskId);

struct Log {
    rank: Rank,
    /// Lines that were read but not returned yet.
    lines: VecDeque<v1::LogLine>,
    batches: BoxStream<'static, Batch>,
}

/// Indicates whether a log takes part in the order from its beginning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MergeMode {
    /// Other logs wait for its lines.
    InOrder,
    /// Its lines are returned as they arrive.
    Live,
}

/// Indicates whether a notice reports that the merge no longer waits for a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SilenceNotice {
    Reported,
    /// A followed log is silent most of the time.
    Normal,
}

pub(super) struct Merge {
    silence: SilenceNotice,
    notices: VecDeque<v1::LogLine>,
    /// Logs whose next batch is awaited.
    reading: FuturesUnordered<BoxFuture<'static, (Log, Option<Batch>)>>,
    /// Logs with lines, by the time of the next one.
    ready: BTreeMap<(String, Rank), Log>,
    /// Logs whose lines the others wait for.
    in_order: BTreeMap<Rank, LogSubject>,
    /// Logs in `in_order` that are being read.
    awaited: BTreeSet<Rank>,
    waits_since: Option<Instant>,
}

impl Merge {
    pub(super) fn new(silence: SilenceNotice) -> Self {
        Self {
            silence,
            notices: VecDeque::new(),
            reading: FuturesUnordered::new(),
            ready: BTreeMap::new(),
            in_order: BTreeMap::new(),
            awaited: BTreeSet::new(),
            waits_since: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.notices.is_empty() && self.ready.is_empty() && self.reading.is_empty()
    }

    /// Returns the number of logs that have not closed.
    pub(super) fn open_logs(&self) -> usize {
        self.ready.len() + self.reading.len()
    }

    /// Queues a notice. Notices are returned before anything else.
    pub(super) fn notice(&mut self, line: v1::LogLine) {
        self.notices.push_back(line);
    }

    pub(super) fn add(
        &mut self,
        subject: LogSubject,
        batches: BoxStream<'static, Batch>,
        place: MergeMode,
    ) {
        let rank = (subject.slot, subject.task);
        if place == MergeMode::InOrder {
            self.in_order.insert(rank, subject);
        }
        self.go_on(Log {
            rank,
            lines: VecDeque::new(),
            batches,
        });
    }

    /// Returns the next line, or None once all logs have closed. Cancel-safe.
    pub(super) async fn next(&mut self) -> Option<v1::LogLine> {
        loop {
            while let Some(Some((log, batch))) = self.reading.next().now_or_never() {
                self.take(log, batch);
            }
            if let Some(line) = self.notices.pop_front() {
                return Some(line);
            }
            if self.awaited.is_empty() {
                self.waits_since = None;
                if let Some((_, mut log)) = self.ready.pop_first() {
                    let line = log.lines.pop_front();
                    self.go_on(log);
                    return line;
                }
            }
            let deadline = *self.waits_since.get_or_insert_with(Instant::now) + SILENCE_TIMEOUT;
            tokio::select! {
                biased;
                read = self.reading.next() => match read {
                    Some((log, batch)) => self.take(log, batch),
                    None => return None,
                },
                () = sleep_until(deadline), if !self.awaited.is_empty() => self.wait_no_longer(),
            }
        }
    }

    fn take(&mut self, mut log: Log, batch: Option<Batch>) {
        self.awaited.remove(&log.rank);
        let Some(batch) = batch else {
            self.in_order.remove(&log.rank);
            return;
        };
        log.lines = batch.lines;
        if batch.caught_up {
            self.in_order.remove(&log.rank);
        }
        self.go_on(log);
    }

    fn go_on(&mut self, mut log: Log) {
        if let Some(next) = log.lines.front() {
            self.ready.insert((next.timestamp.clone(), log.rank), log);
            return;
        }
        if self.in_order.contains_key(&log.rank) {
            self.awaited.insert(log.rank);
        }
        let read = async move {
            let batch = log.batches.next().await;
            (log, batch)
        };
        self.reading.push(read.boxed());
    }

    fn wait_no_longer(&mut self) {
        for rank in std::mem::take(&mut self.awaited) {
            if let Some(subject) = self.in_order.remove(&rank)
                && self.silence == SilenceNotice::Reported
            {
                let seconds = SILENCE_TIMEOUT.as_secs();
                let why = format!(
                    "its node has not responded for {seconds} s; its later lines are out of order"
                );
                self.notices.push_back(subject.notice(&why));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use muster_types::id::NodeId;

    use super::*;

    fn subject(slot: u32) -> LogSubject {
        LogSubject {
            task: TaskId::from_bits(100 - u128::from(slot)),
            slot: Slot::Number(slot),
            name: format!("web.{slot}"),
            node: NodeId::from_bits(1),
        }
    }

    /// Returns a line for each letter. The place of the letter in the alphabet is the line's time.
    fn batch(times: &str) -> Batch {
        let line = |time: char| v1::LogLine {
            timestamp: time.to_string(),
            ..v1::LogLine::default()
        };
        Batch {
            lines: times.chars().map(line).collect(),
            caught_up: false,
        }
    }

    fn log(slot: u32, batches: &[&str]) -> BoxStream<'static, Batch> {
        let named = |mut batch: Batch| {
            batch
                .lines
                .iter_mut()
                .for_each(|line| line.task_name = slot.to_string());
            batch
        };
        let batches: Vec<Batch> = batches.iter().map(|times| named(batch(times))).collect();
        stream::iter(batches).boxed()
    }

    /// Returns slot and time of a line, or the message of a notice.
    fn shown(line: v1::LogLine) -> String {
        if line.notice {
            String::from_utf8(line.text).expect("text")
        } else {
            format!("{}{}", line.task_name, line.timestamp)
        }
    }

    async fn all(merge: &mut Merge) -> Vec<String> {
        let mut lines = Vec::new();
        while let Some(line) = merge.next().await {
            lines.push(shown(line));
        }
        lines
    }

    /// Returns the log after a delay of this many seconds.
    fn delayed(seconds: u64, log: BoxStream<'static, Batch>) -> BoxStream<'static, Batch> {
        stream::once(tokio::time::sleep(Duration::from_secs(seconds)))
            .flat_map(|()| stream::empty())
            .chain(log)
            .boxed()
    }

    #[tokio::test(start_paused = true)]
    async fn lines_are_in_order_of_time_and_then_of_slots() {
        let mut merge = Merge::new(SilenceNotice::Reported);
        merge.add(subject(10), log(10, &["ac", "", "f"]), MergeMode::InOrder);
        merge.add(
            subject(2),
            delayed(1, log(2, &["a", "bcd"])),
            MergeMode::InOrder,
        );
        merge.add(subject(3), log(3, &[]), MergeMode::InOrder);
        assert_eq!(
            all(&mut merge).await,
            ["2a", "10a", "2b", "2c", "10c", "2d", "10f"]
        );
        assert!(merge.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn an_unresponsive_node_is_named_and_delays_others_only_briefly() {
        let mut merge = Merge::new(SilenceNotice::Reported);
        merge.add(subject(1), log(1, &["bd"]), MergeMode::InOrder);
        merge.add(subject(2), delayed(60, log(2, &["ac"])), MergeMode::InOrder);
        let began = Instant::now();
        let late = "web.2: its node has not responded for 5 s; its later lines are out of order\n";
        for expected in [late, "1b", "1d"] {
            assert_eq!(merge.next().await.map(shown).as_deref(), Some(expected));
        }
        assert_eq!(began.elapsed().as_secs(), 5);
        assert_eq!(all(&mut merge).await, ["2a", "2c"], "nothing is lost");
    }

    #[tokio::test(start_paused = true)]
    async fn a_followed_log_is_waited_for_until_it_has_caught_up() {
        let mut merge = Merge::new(SilenceNotice::Normal);
        let silent = || stream::pending().boxed();
        let past = |mut batch: Batch| {
            batch.caught_up = true;
            stream::iter([batch]).chain(silent()).boxed()
        };
        merge.add(subject(1), past(batch("bd")), MergeMode::InOrder);
        merge.add(
            subject(2),
            delayed(1, past(batch("ac"))),
            MergeMode::InOrder,
        );
        merge.add(subject(3), silent(), MergeMode::Live);
        let began = Instant::now();
        for expected in ["a", "b", "c", "d"] {
            assert_eq!(
                merge.next().await.map(|line| line.timestamp).as_deref(),
                Some(expected)
            );
        }
        assert_eq!(began.elapsed().as_secs(), 1);
    }
}
