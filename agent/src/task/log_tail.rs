//! The last log lines of a task that has failed, which show why.

use std::time::Duration;

use futures_util::StreamExt;
use muster_types::task::Evidence;
use tokio::time::timeout;

use crate::{
    executor::{ContainerId, Executor, LogItem, LogOptions},
    words::cut,
};

/// Maximum time to read the lines. If this takes longer, the exit is reported without them.
const LOG_TAIL_MAX: Duration = Duration::from_secs(2);

pub(super) async fn log_tail(executor: &dyn Executor, container: &ContainerId) -> Vec<String> {
    let lines_max = Evidence::LOG_LINES_MAX;
    let options = LogOptions {
        follow: false,
        tail: u32::try_from(lines_max).ok(),
        since: None,
    };
    let lines = executor.logs(container, options).map(|item| match item {
        Ok(LogItem::Line(line)) => {
            let text = String::from_utf8_lossy(&line.text);
            Some(cut(
                text.trim_end_matches(['\r', '\n']).to_owned(),
                Evidence::TEXT_BYTES_MAX,
            ))
        }
        Ok(LogItem::CaughtUp) | Err(_) => None,
    });
    // An async closure here crashes incremental builds with Rust 1.95.
    let lines = lines.filter_map(std::future::ready).take(lines_max);
    timeout(LOG_TAIL_MAX, lines.collect())
        .await
        .unwrap_or_default()
}
