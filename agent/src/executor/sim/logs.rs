//! Logs of simulated containers.

use std::sync::Arc;

use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use tokio::time::Instant;

use super::Inner;
use crate::executor::{ContainerId, LogItem, LogOptions, LogRecord, Result};

pub(super) fn read(
    inner: &Arc<Inner>,
    id: ContainerId,
    options: &LogOptions,
) -> BoxStream<'static, Result<LogItem>> {
    let node = inner.identity.node_id;
    let inner = inner.clone();
    let record = move |text: String| {
        let text = format!("{text}\n").into_bytes();
        Ok(LogItem::Line(LogRecord {
            stderr: false,
            text,
            timestamp: String::new(),
            missed_until: None,
        }))
    };
    let lines = match inner.read(&id, |container| container.log(Instant::now())) {
        Ok(lines) => lines,
        Err(error) => return stream::once(async { Err(error) }).boxed(),
    };
    let tail = options.tail.map_or(lines.len(), |tail| {
        usize::try_from(tail).unwrap_or(usize::MAX)
    });
    let written = stream::iter(
        lines
            .clone()
            .into_iter()
            .skip(lines.len().saturating_sub(tail))
            .map(record),
    );
    if !options.follow {
        return written.boxed();
    }
    let rest = stream::once(async move {
        let exited = inner.wait(&id).await;
        tracing::trace!(%node, container = %id, "a followed simulated log closes");
        let lines_now =
            exited.and_then(|_exit| inner.read(&id, |container| container.log(Instant::now())));
        match lines_now {
            Ok(all) => all.into_iter().skip(lines.len()).map(record).collect(),
            Err(error) => vec![Err(error)],
        }
    });
    let caught_up = stream::once(async { Ok(LogItem::CaughtUp) });
    written
        .chain(caught_up)
        .chain(rest.flat_map(stream::iter))
        .boxed()
}
