//! Follows the log of one container to its end, and notices when a part of it is gone.

use std::{sync::Arc, time::Duration};

use futures_util::StreamExt;
use muster_proto::log_cursor::{LogPosition, written_at};
use muster_types::{assignment::Assignment, stack, time::Timestamp};
use serde::{Deserialize, Serialize};
use tokio::{sync::mpsc, time::sleep};

use super::{
    SinkContext,
    record::{OutputStream, SinkRecord},
};
use crate::clock::{Clock, SystemClock};
use crate::executor::{
    ContainerId, ContainerState, Executor, ExecutorError, LogItem, LogOptions, LogRecord, Result,
};

const CHUNK_LINES_MAX: usize = 64;
const CHUNK_BYTES: usize = 64 << 10;
/// Bytes of records between two checks whether the rotation has overtaken the reader.
const CHECK_BYTES: usize = 1 << 20;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// After so many errors without a new line, the log is taken as damaged, as Docker's can be after a power cut.
const FAILURES_MAX: u32 = 3;
const DAMAGED_DELAY: Duration = Duration::from_mins(1);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ReadProgress {
    position: LogPosition,
    pub(super) is_complete: bool,
}

pub(super) struct ReadLines {
    pub(super) container: ContainerId,
    pub(super) records: Vec<u8>,
    pub(super) progress: ReadProgress,
    pub(super) has_new_gap: bool,
}

pub(super) struct TaskLogReader {
    executor: Arc<dyn Executor>,
    container: ContainerId,
    /// Has the fields that all lines share.
    record: SinkRecord<'static>,
    progress: ReadProgress,
    records: Vec<u8>,
    /// The position is no longer in the log, and that is counted.
    is_overtaken: bool,
    failures: u32,
    out: mpsc::Sender<ReadLines>,
}

impl TaskLogReader {
    pub(super) fn new(
        context: &SinkContext,
        assignment: &Assignment,
        container: ContainerId,
        progress: ReadProgress,
        out: mpsc::Sender<ReadLines>,
    ) -> Self {
        let labels = &assignment.template.spec.container.labels;
        let record = SinkRecord {
            host: context.host.clone().into(),
            stack: stack::owner(labels).unwrap_or_default().to_owned().into(),
            service: assignment.service_name.clone().into(),
            task: format!("{}.{}", assignment.service_name, assignment.slot).into(),
            task_id: assignment.task_id.to_string().into(),
            ..SinkRecord::default()
        };
        Self {
            executor: context.executor.clone(),
            container,
            record,
            progress,
            records: Vec::new(),
            is_overtaken: false,
            failures: 0,
            out,
        }
    }

    pub(super) async fn run(mut self, since: Timestamp) {
        let mut has_started = self.progress != ReadProgress::default();
        let mut has_followed = false;
        while !self.progress.is_complete {
            let state = self.executor.inspect(&self.container).await;
            let has_exited = matches!(state, Ok(ContainerState::Exited(_)));
            let read = match state {
                Ok(ContainerState::Created) => Ok(()),
                Ok(ContainerState::Running { .. } | ContainerState::Exited(_)) => {
                    has_started = true;
                    self.read(since, !has_exited).await
                }
                Err(error) => Err(error),
            };
            self.failures += u32::from(matches!(read, Err(ExecutorError::Failed(_))));
            let is_damaged = self.failures >= FAILURES_MAX;
            let (is_complete, has_gap) = match read {
                Ok(()) => (has_exited, false),
                Err(ExecutorError::Rejected(_)) => (true, false),
                Err(ExecutorError::Gone) => (true, has_started),
                Err(ExecutorError::Failed(_)) => {
                    (has_exited && is_damaged, self.failures == FAILURES_MAX)
                }
                Err(ExecutorError::Unavailable(_)) => (false, false),
            };
            self.progress.is_complete = is_complete;
            self.send(has_gap).await;
            // The first end of a followed log is mostly the exit, and the removal waits for the last read.
            if has_followed || !has_started {
                sleep(if is_damaged {
                    DAMAGED_DELAY
                } else {
                    RETRY_DELAY
                })
                .await;
            }
            has_followed = has_started;
        }
    }

    async fn read(&mut self, since: Timestamp, follow: bool) -> Result<()> {
        self.check_position().await;
        let now = SystemClock.now();
        // The engine would hold back all lines until that time comes.
        let first_time = if self.progress.position.is_ahead_of(now) {
            self.progress.position = LogPosition::default();
            now
        } else {
            since.min(now)
        };
        let start = self.progress.position.clone();
        let from = self.progress.position.resume().unwrap_or(first_time);
        let items = self.executor.logs(
            &self.container,
            LogOptions {
                follow,
                tail: None,
                since: Some(from.millis()),
            },
        );
        let mut chunks = items.ready_chunks(CHUNK_LINES_MAX);
        let mut unchecked = 0;
        while let Some(chunk) = chunks.next().await {
            for item in chunk {
                if let LogItem::Line(line) = item? {
                    let missed = line.missed_until.as_deref();
                    let has_gap = missed.is_some_and(|time| is_unsent(time, start.clone(), since));
                    self.add(line);
                    if has_gap {
                        unchecked += self.send(true).await;
                    }
                }
                if self.records.len() >= CHUNK_BYTES {
                    unchecked += self.send(false).await;
                }
            }
            unchecked += self.send(false).await;
            if unchecked >= CHECK_BYTES {
                unchecked = 0;
                self.check_position().await;
            }
        }
        Ok(())
    }

    fn add(&mut self, mut line: LogRecord) {
        if !self.progress.position.advance(&line.timestamp) {
            return;
        }
        line.text.pop_if(|last| *last == b'\n');
        let text = String::from_utf8(line.text)
            .unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned());
        self.record.time = line.timestamp.into();
        self.record.message = text.into();
        self.record.stream = if line.stderr {
            OutputStream::Stderr
        } else {
            OutputStream::Stdout
        };
        self.record.write(&mut self.records);
        self.failures = 0;
    }

    /// Docker Engine does not say that it has skipped lines. It may have if the log begins behind the position.
    async fn check_position(&mut self) {
        let oldest = self
            .executor
            .logs(&self.container, LogOptions::default())
            .next()
            .await;
        let position = &self.progress.position;
        let is_overtaken = match oldest {
            Some(Ok(LogItem::Line(line))) => {
                line.missed_until.is_none() && position.is_before(&line.timestamp)
            }
            Some(Ok(LogItem::CaughtUp) | Err(_)) | None => false,
        };
        if !std::mem::replace(&mut self.is_overtaken, is_overtaken) && is_overtaken {
            self.send(true).await;
        }
    }

    /// Returns the bytes of the records.
    async fn send(&mut self, has_new_gap: bool) -> usize {
        let bytes = self.records.len();
        let records = std::mem::take(&mut self.records);
        let read = ReadLines {
            container: self.container.clone(),
            records,
            progress: self.progress.clone(),
            has_new_gap,
        };
        // The collector aborts its readers when it stops.
        drop(self.out.send(read).await);
        bytes
    }
}

/// Returns whether a reader that starts at this position has to send the line with this timestamp.
fn is_unsent(timestamp: &str, mut start: LogPosition, since: Timestamp) -> bool {
    match start.resume() {
        Some(_) => start.is_before(timestamp),
        None => written_at(timestamp).is_some_and(|time| time >= since),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missed_line_counts_unless_it_was_sent_or_is_older_than_the_sink() {
        let time = |second: u8| format!("2026-11-22T00:00:0{second}.000000000Z");
        let mut start = LogPosition::default();
        let since = written_at(&time(2)).unwrap();
        assert!(!is_unsent(&time(1), start.clone(), since));
        assert!(is_unsent(&time(3), start.clone(), since));
        start.advance(&time(3));
        assert!(!is_unsent(&time(3), start.clone(), since));
        assert!(is_unsent(&time(4), start, since));
    }
}
