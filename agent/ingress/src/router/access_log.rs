//! The router's access log, which has one line of JSON for each request or for each error.
//!
//! A request never waits for the disk. Its line goes into a bounded queue, and a blocking thread appends the queue to
//! the file. While the queue is full, further lines are dropped.

use std::{
    fs::{self, File},
    io::{self, Write},
    net::IpAddr,
    path::{Path, PathBuf},
    sync::{OnceLock, mpsc},
    time::{Duration, SystemTime},
};

use muster_types::time::Timestamp;
use serde::Serialize;

const QUEUE_LINES_MAX: usize = 8_192;
const FIELD_BYTES_MAX: usize = 1_024;

#[derive(Debug, Default, Serialize)]
pub(super) struct AccessEntry {
    pub(super) time: String,
    pub(super) client: Option<IpAddr>,
    pub(super) method: String,
    pub(super) host: Option<String>,
    /// The path without the query, because a query can contain secrets.
    pub(super) path: String,
    pub(super) user_agent: Option<String>,
    pub(super) status: u16,
    pub(super) bytes: usize,
    pub(super) duration_ms: u128,
    pub(super) service: Option<String>,
    pub(super) task: Option<String>,
    /// The reason why the proxy has sent a response of its own, or has aborted the response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) error: Option<String>,
}

impl AccessEntry {
    pub(super) fn new(client: Option<IpAddr>, duration: Duration) -> Self {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        Self {
            time: (Timestamp::EPOCH + now.saturating_sub(duration)).to_string(),
            client,
            duration_ms: duration.as_millis(),
            ..Self::default()
        }
    }
}

/// Converts a value from a request to a string of limited length.
pub(super) fn field(bytes: impl AsRef<[u8]>) -> String {
    let bytes = bytes.as_ref();
    String::from_utf8_lossy(&bytes[..bytes.len().min(FIELD_BYTES_MAX)]).into_owned()
}

/// Returns the messages of an error and of its sources.
pub(super) fn causes(error: &(dyn std::error::Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| error.source());
    chain
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(": ")
}

#[derive(Debug, Default)]
pub(super) struct AccessLog {
    /// The path of the file and its maximum size. A proxy inside the daemon has none, and writes to the daemon's log.
    file: OnceLock<(PathBuf, u64)>,
    queue: OnceLock<mpsc::SyncSender<String>>,
}

impl AccessLog {
    /// Sets the file to write to. When it reaches `bytes_max`, it replaces the file with the suffix `.1`.
    pub(super) fn set_file(&self, path: PathBuf, bytes_max: u64) {
        self.file.get_or_init(|| (path, bytes_max));
    }

    pub(super) fn write(&self, entry: &AccessEntry) {
        let line = serde_json::to_string(entry).unwrap_or_default();
        let Some(&(ref path, bytes_max)) = self.file.get() else {
            return tracing::info!("{line}");
        };
        let queue = self.queue.get_or_init(|| {
            let (queue, lines) = mpsc::sync_channel(QUEUE_LINES_MAX);
            let path = path.clone();
            tokio::task::spawn_blocking(move || write_all(&path, bytes_max, &lines));
            queue
        });
        drop(queue.try_send(line + "\n"));
    }
}

/// Appends the queued lines to the file until the queue is closed. Warns only about the first of consecutive failures.
fn write_all(path: &Path, bytes_max: u64, lines: &mpsc::Receiver<String>) {
    let mut has_failed = false;
    while let Ok(mut batch) = lines.recv() {
        batch.extend(lines.try_iter().take(QUEUE_LINES_MAX));
        let result = append(path, bytes_max, &batch);
        if let Err(error) = &result
            && !has_failed
        {
            tracing::warn!(%error, path = %path.display(), "cannot write a log");
        }
        has_failed = result.is_err();
    }
}

/// Opens the file each time, because another process may have rotated it.
fn append(path: &Path, bytes_max: u64, batch: &str) -> io::Result<()> {
    let mut file = File::options().append(true).create(true).open(path)?;
    file.write_all(batch.as_bytes())?;
    if file.metadata()?.len() >= bytes_max {
        fs::rename(path, path.with_extension("log.1"))?;
    }
    Ok(())
}
