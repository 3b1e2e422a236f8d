//! The manager's directory: the Raft log and the vote in a store, with snapshots as files beside it.
//!
//! Acknowledged data is never silently missing. A marker file shows that a store must exist, a
//! watermark shows how far it must reach, and a checksum and a number on every record show that the
//! record is whole. An inconsistent store is rejected at start and left as it was.
//!
//! ```text
//! manager/STORE       marker: the format of everything here; written last when the directory is made
//! manager/log/        see [`journal`]
//! manager/watermark   how far the log was durable, see [`watermark`]
//! manager/snapshots/  see [`crate::storage::snapshots`]
//! ```

pub mod audit;
pub mod backup;
pub(crate) mod commit;
pub(crate) mod compaction;
pub mod disk;
pub(crate) mod disk_space;
pub(crate) mod files;
pub mod journal;
pub mod log;
pub(crate) mod record;
pub mod snapshots;
mod watermark;

use std::{
    fs, io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::Arc,
};

pub use crate::platform::open_error::OpenError;
use crate::{
    platform::disk::{Disk, IfMissing},
    storage::{journal::Journal, log::Log, snapshots::Snapshots},
};

/// Format of the directory: names, record layout and snapshot files. Entries have a format of their
/// own.
pub(crate) const FORMAT: u32 = 2;

/// Name of the directory with the history of events. Versions without events ignore it.
pub(crate) const EVENTS_DIR: &str = "events";

const MARKER: &str = "STORE";
const MARKER_FIRST_LINE: &str = "muster store";

#[derive(Debug)]
pub struct OpenedStorage {
    pub log: Log,
    pub snapshots: Arc<Snapshots>,
}

/// Opens the store after inspecting it. A store that is rejected stays as it was, except that
/// half-written files are removed.
pub fn open(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    missing: IfMissing,
) -> Result<OpenedStorage, OpenError> {
    let inspect = disk.inspect(dir, missing)?;
    let purged = log::check_all(&*inspect, dir)?;
    drop(inspect);
    let snapshots = Snapshots::open(disk.clone(), dir.join("snapshots"), purged)?;
    let store = disk.open(dir)?;
    let commits = disk.commits(store.clone());
    let commits = commits.map_err(|source| OpenError::Unusable {
        path: dir.to_owned(),
        source,
    })?;
    let covered = snapshots.newest().and_then(|saved| saved.meta.last_log_id);
    let covered = covered.map(|last| last.index);
    Ok(OpenedStorage {
        log: Log::open(store, commits, dir, covered)?,
        snapshots: Arc::new(snapshots),
    })
}

/// Rejects a directory without a usable store, or creates one.
fn require(dir: &Path, missing: IfMissing) -> Result<(), OpenError> {
    let marker = dir.join(MARKER);
    let found = match fs::read(&marker) {
        Ok(text) => Some(read_marker(dir, &String::from_utf8_lossy(&text))?),
        Err(why) if why.kind() == io::ErrorKind::NotFound => None,
        Err(source) => {
            return Err(OpenError::Unusable {
                path: dir.to_owned(),
                source,
            });
        }
    };
    match (found, missing) {
        (Some(FORMAT), IfMissing::Create | IfMissing::Fail) => {}
        (Some(found), IfMissing::Create | IfMissing::Fail) => {
            return Err(OpenError::Format {
                path: dir.to_owned(),
                found,
                known: FORMAT,
            });
        }
        (None, IfMissing::Fail) if !dir.join(journal::LOG).exists() => {
            return Err(OpenError::Missing {
                path: dir.to_owned(),
            });
        }
        (None, IfMissing::Fail) => return Err(OpenError::damaged(dir, journal::MARKER_GONE)),
        (None, IfMissing::Create) => create(dir)?,
    }
    files::check_writable(dir).map_err(|source| OpenError::Unusable {
        path: dir.to_owned(),
        source,
    })
}

/// Creates the directory, or completes one whose creation was interrupted before anything could be
/// stored in it.
fn create(dir: &Path) -> Result<(), OpenError> {
    let unusable = |source| OpenError::Unusable {
        path: dir.to_owned(),
        source,
    };
    // The state contains data that only managers may know.
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(unusable)?;
    fs::create_dir_all(dir.join("snapshots")).map_err(unusable)?;
    Journal::create(dir)?;
    let text = format!("{MARKER_FIRST_LINE}\nformat {FORMAT}\n");
    files::write_durably(&dir.join(MARKER), text.as_bytes()).map_err(unusable)?;
    dir.parent()
        .map_or(Ok(()), files::make_names_durable)
        .map_err(unusable)
}

fn read_marker(dir: &Path, text: &str) -> Result<u32, OpenError> {
    let mut lines = text.lines();
    let format = match (
        lines.next(),
        lines.next().and_then(|line| line.strip_prefix("format ")),
    ) {
        (Some(MARKER_FIRST_LINE), Some(format)) => format.parse().ok(),
        _ => None,
    };
    format.ok_or_else(|| {
        OpenError::damaged(dir, format!("its file {MARKER} is not what muster wrote"))
    })
}

pub fn dir(data_dir: &Path) -> PathBuf {
    data_dir.join("manager")
}

#[cfg(test)]
mod replay_tests;
#[cfg(test)]
mod tests;
