//! One line of JSON for each request. A slow disk costs lines, and delays no request.

use std::{
    fs::{self, File},
    io::{self, Write},
    net::IpAddr,
    path::{Path, PathBuf},
    sync::{OnceLock, mpsc},
    time::SystemTime,
};

use hyper::{
    Request,
    header::{self, HeaderValue},
};
use muster_types::time::Timestamp;
use serde::Serialize;

/// At this size, the file replaces `access.log.1`.
const FILE_BYTES_MAX: u64 = 64 << 20;
const QUEUE_LINES_MAX: usize = 8_192;
const FIELD_BYTES_MAX: usize = 1_024;

#[derive(Debug, Default, Serialize)]
pub(super) struct AccessEntry {
    pub(super) time: String,
    pub(super) client: Option<IpAddr>,
    pub(super) method: String,
    pub(super) host: Option<String>,
    /// Without the query, which can have secrets.
    pub(super) path: String,
    pub(super) user_agent: Option<String>,
    pub(super) status: u16,
    pub(super) bytes: usize,
    pub(super) duration_ms: u128,
    pub(super) service: Option<String>,
    pub(super) task: Option<String>,
}

impl AccessEntry {
    pub(super) fn of<B>(
        request: &Request<B>,
        client: Option<IpAddr>,
        host: Option<&HeaderValue>,
    ) -> Box<Self> {
        let cut = |bytes: &[u8]| {
            String::from_utf8_lossy(&bytes[..bytes.len().min(FIELD_BYTES_MAX)]).into_owned()
        };
        Box::new(Self {
            time: (Timestamp::EPOCH + SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())
                .to_string(),
            client,
            method: cut(request.method().as_str().as_bytes()),
            host: host.map(|host| cut(host.as_bytes())),
            path: cut(request.uri().path().as_bytes()),
            user_agent: request
                .headers()
                .get(header::USER_AGENT)
                .map(|agent| cut(agent.as_bytes())),
            ..Self::default()
        })
    }
}

#[derive(Debug, Default)]
pub(crate) struct AccessLog {
    /// A proxy in the daemon has no file, and writes to the daemon's log.
    path: OnceLock<PathBuf>,
    queue: OnceLock<mpsc::SyncSender<String>>,
}

impl AccessLog {
    pub(crate) fn set_directory(&self, directory: &Path) {
        self.path.get_or_init(|| directory.join("access.log"));
    }

    pub(super) fn write(&self, entry: &AccessEntry) {
        let line = serde_json::to_string(entry).unwrap_or_default();
        let Some(path) = self.path.get() else {
            return tracing::info!("{line}");
        };
        let queue = self.queue.get_or_init(|| {
            let ((queue, lines), path) = (mpsc::sync_channel(QUEUE_LINES_MAX), path.clone());
            tokio::task::spawn_blocking(move || write_all(&path, &lines));
            queue
        });
        drop(queue.try_send(line + "\n"));
    }
}

fn write_all(path: &Path, lines: &mpsc::Receiver<String>) {
    let mut has_failed = false;
    while let Ok(mut batch) = lines.recv() {
        batch.extend(lines.try_iter().take(QUEUE_LINES_MAX));
        let result = append(path, &batch);
        if let (false, Err(error)) = (std::mem::replace(&mut has_failed, result.is_err()), result) {
            tracing::warn!(%error, "cannot write the access log");
        }
    }
}

/// Opens the file each time, because another process may have rotated it.
fn append(path: &Path, batch: &str) -> io::Result<()> {
    let mut file = File::options().append(true).create(true).open(path)?;
    file.write_all(batch.as_bytes())?;
    if file.metadata()?.len() >= FILE_BYTES_MAX {
        fs::rename(path, path.with_extension("log.1"))?;
    }
    Ok(())
}
