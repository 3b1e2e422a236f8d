//! Logs of containers as whole lines.

use std::{collections::VecDeque, time::Duration};

use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use muster_engine::{Line, Reader, State};
use muster_types::rfc3339::UtcTime;
use tokio::time::sleep;

use super::{EmbeddedExecutor, Inner, of_disk};
use crate::executor::{
    ContainerId, ExecutorError, LogItem, LogOptions, LogRecord, Result,
    lines::{self, LineAssembler},
};

/// Maximum number of records that are read at a time.
const BATCH: usize = 256;
/// Interval between two polls for new lines of a followed log.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn logs(
    engine: EmbeddedExecutor,
    container: ContainerId,
    options: LogOptions,
) -> BoxStream<'static, Result<LogItem>> {
    let opened = async move {
        match LogReader::open(engine, container, options).await {
            Ok(log) => stream::unfold(log, LogReader::next)
                .flat_map(stream::iter)
                .boxed(),
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    };
    stream::once(opened).flatten().boxed()
}

struct LogReader {
    engine: EmbeddedExecutor,
    container: ContainerId,
    options: LogOptions,
    /// `None` after EOF.
    open: Option<OpenLogFile>,
    /// The container had exited before the last poll, so nothing more comes.
    has_exited: bool,
    has_caught_up: bool,
}

struct OpenLogFile {
    reader: Reader,
    lines: LineAssembler,
    /// Lines that were read to find the beginning of the tail.
    past: VecDeque<LogRecord>,
}

fn timestamp(nanos: u64) -> String {
    let time = UtcTime::from_unix(Duration::from_nanos(nanos));
    time.unwrap_or_default().to_string()
}

fn record(line: Line) -> (LogRecord, bool) {
    let mut text = line.text;
    // Terminals end lines with both.
    if line.is_whole && text.ends_with(b"\r") {
        text.pop();
    }
    let record = LogRecord {
        stderr: line.is_stderr,
        text,
        timestamp: timestamp(line.time),
        missed_until: line.missed_until.map(timestamp),
    };
    (record, line.is_whole)
}

impl OpenLogFile {
    fn new(inner: &Inner, id: &str, tail: Option<u32>) -> Result<Self> {
        let dir = inner.containers.dir(id);
        if !dir.exists() {
            return Err(ExecutorError::Gone);
        }
        let definition = inner.containers.definition(id).map_err(of_disk)?;
        if definition.is_some_and(|definition| definition.log.files == 0) {
            return Err(lines::none_kept());
        }
        let Some(tail) = tail.and_then(|tail| usize::try_from(tail).ok()) else {
            return Ok(Self {
                reader: Reader::open(&dir, None).map_err(of_disk)?,
                lines: LineAssembler::default(),
                past: VecDeque::new(),
            });
        };
        // Long lines have several records, so more and more are read until there are enough lines.
        let mut records = tail;
        loop {
            let mut open = Self {
                reader: Reader::open(&dir, Some(records)).map_err(of_disk)?,
                lines: LineAssembler::default(),
                past: VecDeque::new(),
            };
            let mut read = 0;
            let mut whole = 0;
            while let Some(line) = open.reader.next().map_err(of_disk)? {
                read += 1;
                let (record, is_whole) = record(line);
                for line in open.lines.add(record, is_whole) {
                    whole += 1;
                    open.past.push_back(line);
                    if open.past.len() > tail {
                        open.past.pop_front();
                    }
                }
            }
            if whole >= tail || read < records {
                return Ok(open);
            }
            records = records.saturating_mul(4);
        }
    }

    fn batch(&mut self) -> Result<Vec<LogRecord>> {
        let mut batch: Vec<LogRecord> = self.past.drain(..).collect();
        for _ in 0..BATCH {
            let Some(line) = self.reader.next().map_err(of_disk)? else {
                break;
            };
            let (record, is_whole) = record(line);
            if record.missed_until.is_some() {
                batch.extend(self.lines.rest());
            }
            batch.extend(self.lines.add(record, is_whole));
        }
        Ok(batch)
    }
}

impl LogReader {
    async fn open(
        engine: EmbeddedExecutor,
        container: ContainerId,
        options: LogOptions,
    ) -> Result<Self> {
        let id = container.0.clone();
        let tail = options.tail;
        let open = engine.blocking(move |inner| OpenLogFile::new(inner, &id, tail));
        Ok(Self {
            open: Some(open.await??),
            engine,
            container,
            options,
            has_exited: false,
            has_caught_up: false,
        })
    }

    async fn next(mut self) -> Option<(Vec<Result<LogItem>>, Self)> {
        let mut open = self.open.take()?;
        loop {
            let read = self.engine.blocking(move |_| (open.batch(), open)).await;
            let batch;
            (batch, open) = match read {
                Ok((Ok(batch), open)) => (batch, open),
                Ok((Err(error), _)) | Err(error) => return Some((vec![Err(error)], self)),
            };
            if !batch.is_empty() {
                self.open = Some(open);
                return Some((self.to_items(batch), self));
            }
            if self.has_exited || !self.options.follow {
                let rest: Vec<LogRecord> = open.lines.rest().collect();
                return (!rest.is_empty()).then(|| (self.to_items(rest), self));
            }
            if !self.has_caught_up {
                self.has_caught_up = true;
                self.open = Some(open);
                return Some((vec![Ok(LogItem::CaughtUp)], self));
            }
            match self.engine.state(&self.container).await {
                // One more poll, because its last lines may have come after ours.
                Ok(State::Exited(_)) | Err(ExecutorError::Gone) => self.has_exited = true,
                Ok(State::Created | State::Starting | State::Running(_)) | Err(_) => {
                    sleep(POLL_INTERVAL).await
                }
            }
        }
    }

    fn to_items(&self, batch: Vec<LogRecord>) -> Vec<Result<LogItem>> {
        let since = self.options.since.and_then(|since| {
            let since = UtcTime::from_unix(Duration::from_millis(since))?;
            Some(since.to_string())
        });
        let is_wanted =
            |line: &LogRecord| since.as_ref().is_none_or(|since| line.timestamp >= *since);
        let lines = batch.into_iter().filter(is_wanted);
        lines.map(|line| Ok(LogItem::Line(line))).collect()
    }
}
