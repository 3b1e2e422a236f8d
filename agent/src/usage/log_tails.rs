//! The last lines of this node's logs, for the managers' copies. Only a log that has changed is read.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    path::PathBuf,
    sync::Mutex,
    time::Duration,
};

use futures_util::StreamExt;
use muster_proto::{
    usage::{COPIED_LINE_BYTES_MAX, COPIED_LINES_MAX},
    v1::{self, recent_activity::LogTail},
};
use muster_types::lock::MutexExt;
use prost::Message;
use rand::seq::SliceRandom;
use tokio::time::timeout;

use crate::{
    containers::Containers,
    executor::{ContainerId, Executor, ExecutorError, LogItem, LogOptions},
    words::cut,
};

/// Limits of one response. The next one has the other logs.
const RESPONSE_BYTES_MAX: usize = 512 << 10;
const READING_MAX: Duration = Duration::from_secs(2);
/// Seconds between two reads of a log whose file is unknown.
const BLIND_INTERVAL: u64 = 10;

#[derive(Debug, Default)]
pub(super) struct LogTails {
    files: Mutex<BTreeMap<ContainerId, Option<PathBuf>>>,
}

impl LogTails {
    pub(super) async fn changed(
        &self,
        containers: &Containers,
        known: &v1::RecentRequest,
        now: Duration,
    ) -> Vec<LogTail> {
        let executor = &*containers.executor;
        let mut all = containers.directory.all();
        let running: BTreeSet<_> = containers
            .directory
            .running()
            .into_iter()
            .map(|(_, id)| id)
            .collect();
        // A log that is slow or large must not always come first.
        all.shuffle(&mut rand::rng());
        let present: BTreeSet<_> = all.iter().map(|(_, id)| id.clone()).collect();
        self.files.locked().retain(|id, _| present.contains(id));
        let mut tails = Vec::new();
        let mut bytes = 0;
        let reading = async {
            for (assignment, container) in all {
                let task_id = assignment.task_id.to_string();
                let runs = running.contains(&container);
                let file = self
                    .file(executor, &container, runs)
                    .await
                    .and_then(|path| path.metadata().ok());
                let file = file.map(|file| (file.len(), file.modified().ok()));
                let period = (runs && file.is_none()).then_some(now.as_secs() / BLIND_INTERVAL);
                let revision = BuildHasherDefault::<DefaultHasher>::new().hash_one((file, period));
                let known = known.logs.get(&task_id).cloned().unwrap_or_default();
                if bytes < RESPONSE_BYTES_MAX
                    && revision != known.revision
                    && let Some(lines) = read(executor, &container, &known.last_timestamp).await
                {
                    let tail = LogTail {
                        task_id,
                        revision,
                        lines,
                    };
                    bytes += tail.encoded_len();
                    tails.push(tail);
                }
            }
        };
        let _timed_out = timeout(READING_MAX, reading).await;
        tails
    }

    /// Docker Engine names the file only once the container has started.
    async fn file(
        &self,
        executor: &dyn Executor,
        container: &ContainerId,
        runs: bool,
    ) -> Option<PathBuf> {
        let cached = self.files.locked().get(container).cloned();
        if cached.is_some() || !runs {
            return cached.flatten();
        }
        let file = executor.log_file(container).await.ok()?;
        self.files.locked().insert(container.clone(), file.clone());
        file
    }
}

async fn read(
    executor: &dyn Executor,
    container: &ContainerId,
    from: &str,
) -> Option<Vec<v1::LogEntry>> {
    let options = LogOptions {
        tail: Some(COPIED_LINES_MAX.into()),
        ..LogOptions::default()
    };
    let mut items = executor
        .logs(container, options)
        .take(COPIED_LINES_MAX.into());
    let mut lines = Vec::new();
    while let Some(item) = items.next().await {
        match item {
            Ok(LogItem::Line(mut line)) if !lines.is_empty() || line.timestamp.as_str() >= from => {
                if line.text.len() > COPIED_LINE_BYTES_MAX {
                    let start =
                        String::from_utf8_lossy(&line.text[..COPIED_LINE_BYTES_MAX]).into_owned();
                    line.text = (cut(start, COPIED_LINE_BYTES_MAX - 1) + "\n").into_bytes();
                }
                lines.push(v1::LogEntry {
                    stderr: line.stderr,
                    text: line.text,
                    timestamp: line.timestamp,
                });
            }
            Err(ExecutorError::Unavailable(_)) => return None,
            Err(ExecutorError::Failed(_)) if lines.is_empty() => return None,
            Ok(_) | Err(_) => {}
        }
    }
    Some(lines)
}
