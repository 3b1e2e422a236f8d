//! Reads the logs of containers as whole lines.
//!
//! For `tail`, the engine counts the pieces of a long line instead of lines. In a followed log, it
//! does not mark the end of the existing output. A short request before the actual one determines
//! both.

mod lines;

use std::pin::pin;

use bollard::{
    Docker as Client, container::LogOutput, errors::Error, query_parameters::LogsOptions,
};
use futures_util::{Stream, StreamExt, future::ready, stream};
use muster_types::time::Timestamp;

use self::lines::{LINE_PIECES_MAX, LogPiece, piece};
use super::failure;
use crate::executor::{
    ContainerId, ExecutorError, LogItem, LogOptions, LogRecord, Result, lines::LineAssembler,
};

/// Length of an RFC 3339 timestamp up to the milliseconds. The engine and [`Timestamp`] format this
/// part alike.
const STAMP_MILLIS_LEN: usize = "2026-11-22T00:00:00.000".len();

pub(super) fn logs(
    client: Client,
    container: ContainerId,
    options: LogOptions,
) -> impl Stream<Item = Result<LogItem>> + Send {
    stream::once(async move {
        match LogBacklog::find(&client, &container, &options).await {
            Ok(past) => read(&client, &container, &options, past).left_stream(),
            Err(error) => stream::once(ready(Err(error))).right_stream(),
        }
    })
    .flatten()
}

/// Summary of the last pieces of a log.
#[derive(Debug, Default, PartialEq, Eq)]
struct LogWindow {
    pieces: u32,
    /// Number of lines that [`LineAssembler`] makes of the pieces.
    lines: u32,
    /// Timestamp of the last piece.
    last: Option<String>,
    /// The engine cannot read all of the pieces.
    is_broken: bool,
}

/// Parameters for reading the output that existed before the log was opened.
#[derive(Debug, Default, PartialEq, Eq)]
struct LogBacklog {
    /// Number of pieces to request. None requests all.
    pieces: Option<u32>,
    /// Number of unwanted lines at the beginning of the pieces.
    skipped: u32,
    /// Timestamp of the last piece. None if there is no piece or the timestamp is not needed.
    last: Option<String>,
}

impl LogBacklog {
    async fn find(client: &Client, container: &ContainerId, options: &LogOptions) -> Result<Self> {
        match options.tail {
            Some(0) => Ok(Self {
                pieces: Some(0),
                ..Self::default()
            }),
            Some(tail) => Self::of_tail(client, container, tail, options.follow).await,
            None if options.follow => {
                let last = window(client, container, 1).await?.last;
                Ok(Self {
                    last,
                    ..Self::default()
                })
            }
            None => Ok(Self::default()),
        }
    }

    /// Requests more and more pieces until they contain one line more than wanted, because the
    /// first line may lack its beginning.
    async fn of_tail(
        client: &Client,
        container: &ContainerId,
        tail: u32,
        follow: bool,
    ) -> Result<Self> {
        let pieces_max = tail.saturating_add(1).saturating_mul(LINE_PIECES_MAX);
        let mut pieces = tail.saturating_add(1);
        loop {
            let window = window(client, container, pieces).await?;
            if window.is_broken {
                return Ok(Self {
                    pieces: Some(tail),
                    skipped: 0,
                    last: window.last,
                });
            }
            if window.lines > tail || window.pieces < pieces || pieces == pieces_max {
                let skipped = window.lines.saturating_sub(tail);
                // In a followed log, lines that are written from this point on are additional
                // output. In any other log, they replace the first lines.
                let pieces = if follow || skipped == 0 {
                    pieces
                } else {
                    window.pieces
                };
                return Ok(Self {
                    pieces: Some(pieces),
                    skipped,
                    last: window.last,
                });
            }
            pieces = pieces.saturating_mul(4).min(pieces_max);
        }
    }
}

async fn window(client: &Client, container: &ContainerId, pieces: u32) -> Result<LogWindow> {
    let options = LogsOptions {
        tail: pieces.to_string(),
        ..every_stream()
    };
    let mut outputs = pin!(client.logs(&container.0, Some(options)));
    let mut window = LogWindow::default();
    let mut lines = LineAssembler::default();
    let mut count = |whole: usize| {
        window.lines = window
            .lines
            .saturating_add(u32::try_from(whole).unwrap_or(u32::MAX))
    };
    while let Some(output) = outputs.next().await {
        let LogPiece::Written { line, is_last } = piece(&output.map_err(failure::of_container)?)
        else {
            window.is_broken = true;
            break;
        };
        window.pieces += 1;
        window.last = Some(line.timestamp.clone());
        count(lines.add(line, is_last).count());
    }
    count(lines.rest().count());
    Ok(window)
}

fn every_stream() -> LogsOptions {
    LogsOptions {
        stdout: true,
        stderr: true,
        timestamps: true,
        ..LogsOptions::default()
    }
}

fn read(
    client: &Client,
    container: &ContainerId,
    options: &LogOptions,
    past: LogBacklog,
) -> impl Stream<Item = Result<LogItem>> + Send + use<> {
    let since = options.since.map(Timestamp::from_millis);
    let engine = LogsOptions {
        follow: options.follow,
        // The client sends whole seconds, and `LogDecoder` drops the remaining older lines. The engine
        // must not filter by time if lines are counted.
        since: since.filter(|_| past.pieces.is_none()).map_or(0, |at| {
            i32::try_from(at.millis() / 1000).unwrap_or(i32::MAX)
        }),
        tail: past
            .pieces
            .map_or_else(|| "all".to_owned(), |pieces| pieces.to_string()),
        ..every_stream()
    };
    let reader = LogDecoder::new(past, options.follow, since);
    let outputs = client
        .logs(&container.0, Some(engine))
        .map(Some)
        .chain(stream::once(ready(None)));
    let begun = stream::iter(reader.is_caught_up().then_some(Ok(LogItem::CaughtUp)));
    begun.chain(
        outputs
            .scan(reader, |reader, output| ready(Some(reader.take(output))))
            .flat_map(stream::iter),
    )
}

/// Converts the engine's messages to the requested log items. Pure.
#[derive(Debug)]
struct LogDecoder {
    lines: LineAssembler,
    skipped: u32,
    from: Option<String>,
    /// Timestamp that marks the end of the existing output in a followed log, until it has arrived.
    last: Option<String>,
    follow: bool,
}

impl LogDecoder {
    fn new(past: LogBacklog, follow: bool, since: Option<Timestamp>) -> Self {
        let from = since.map(|at| at.to_string());
        let is_wanted = |last: &String| from.as_ref().is_none_or(|from| !is_before(last, from));
        let last = past.last.filter(|last| follow && is_wanted(last));
        Self {
            lines: LineAssembler::default(),
            skipped: past.skipped,
            from,
            last,
            follow,
        }
    }

    /// Returns true if a followed log has no existing output to send. Only valid before the first
    /// call of `take`.
    fn is_caught_up(&self) -> bool {
        self.follow && self.last.is_none()
    }

    /// Processes a message of the engine. None is the end of the log.
    fn take(
        &mut self,
        output: Option<std::result::Result<LogOutput, Error>>,
    ) -> Vec<Result<LogItem>> {
        let mut items = Vec::new();
        match output.map(|output| output.map(|output| piece(&output))) {
            None => {
                let rest = self.lines.rest();
                self.put(rest, &mut items);
            }
            Some(Ok(LogPiece::Written { line, is_last })) => {
                // All pieces of a line have the same timestamp.
                let is_end = |last: &mut String| {
                    line.timestamp > *last || (is_last && line.timestamp == *last)
                };
                let ends_past = self.last.take_if(is_end).is_some();
                let whole = self.lines.add(line, is_last);
                self.put(whole, &mut items);
                if ends_past {
                    items.push(Ok(LogItem::CaughtUp));
                }
            }
            // An empty text is the rest of a message that the client has split in two.
            Some(Ok(LogPiece::Broken(why))) if why.is_empty() => {}
            Some(Ok(LogPiece::Broken(why))) => {
                items.push(Err(ExecutorError::Failed(format!(
                    "Docker Engine says: {why}"
                ))));
            }
            Some(Err(error)) => items.push(Err(failure::of_container(error))),
        }
        items
    }

    fn put(&mut self, lines: impl Iterator<Item = LogRecord>, items: &mut Vec<Result<LogItem>>) {
        for line in lines {
            if self.skipped > 0 {
                self.skipped -= 1;
            } else if self
                .from
                .as_ref()
                .is_none_or(|from| !is_before(&line.timestamp, from))
            {
                items.push(Ok(LogItem::Line(line)));
            }
        }
    }
}

fn is_before(stamp: &str, from: &str) -> bool {
    match (stamp.get(..STAMP_MILLIS_LEN), from.get(..STAMP_MILLIS_LEN)) {
        (Some(stamp), Some(from)) => stamp < from,
        (None, _) | (_, None) => false,
    }
}

#[cfg(test)]
mod tests;
