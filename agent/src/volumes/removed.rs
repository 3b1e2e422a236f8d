//! Former data that a command has removed, or that a deployment has replaced. It is deleted after seven days.
//!
//! Each item is a directory in the [engine's place](crate::executor::volumes::VolumeStore::former_directory) for them,
//! with its id as its name:
//!
//! | Name | Content |
//! |---|---|
//! | `record.json` | the volume, the origin, and the age |
//! | `data` | the files, unless the record names a place beside a path of the host |
//!
//! Removals and deliveries add items, and [a loop](super::former) ages and deletes them. The age grows only while the
//! daemon runs, so neither a wrong clock nor a host that was switched off shortens the seven days. The record is
//! written before the files are moved, so a crash never leaves files without a record. All functions block.

use std::{
    fs::{self, DirBuilder, File},
    io::{self, ErrorKind, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use muster_files::{Durability, write_atomically};
use muster_types::{
    id::UploadId,
    volume::{FormerOrigin, REMOVED_DATA_KEPT},
};
use serde::{Deserialize, Serialize};

use super::host_files;

const RECORD: &str = "record.json";
const DATA: &str = "data";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    volume: String,
    origin: FormerOrigin,
    /// The time of the removal, in milliseconds since the Unix epoch. It is shown to users and decides nothing.
    removed_at: u64,
    /// The time for which the daemon has run since the removal.
    age_ms: u64,
    /// The path of the files, if they have stayed beside a path of the host instead of moving to `data`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    place: Option<PathBuf>,
}

#[derive(Clone, Debug)]
pub(super) struct RemovedItem {
    pub(super) id: UploadId,
    dir: PathBuf,
    record: Record,
}

impl RemovedItem {
    pub(super) fn volume(&self) -> &str {
        &self.record.volume
    }

    pub(super) fn origin(&self) -> FormerOrigin {
        self.record.origin
    }

    pub(super) fn removed_at(&self) -> u64 {
        self.record.removed_at
    }

    pub(super) fn remaining(&self) -> Duration {
        REMOVED_DATA_KEPT.saturating_sub(Duration::from_millis(self.record.age_ms))
    }

    pub(super) fn data(&self) -> PathBuf {
        let place = self.record.place.clone();
        place.unwrap_or_else(|| self.dir.join(DATA))
    }

    /// Returns false after the files were recovered, and while their disk is not mounted.
    pub(super) fn has_data(&self) -> bool {
        fs::symlink_metadata(self.data()).is_ok()
    }

    /// Moves the files back, after a removal has failed.
    pub(super) fn put_back(&self, place: &Path) -> io::Result<()> {
        fs::rename(self.data(), place)?;
        self.delete()
    }

    pub(super) fn delete(&self) -> io::Result<()> {
        if self.has_data() {
            host_files::remove(self.data())?;
        }
        fs::remove_dir_all(&self.dir)
    }

    fn write(&self) -> io::Result<()> {
        let text = serde_json::to_vec(&self.record)?;
        write_atomically(
            &self.dir.join(RECORD),
            "new",
            0o600,
            Durability::Full,
            |file| file.write_all(&text),
        )
    }
}

/// The removed data of this node.
#[derive(Clone, Debug)]
pub(super) struct RemovedData {
    dir: PathBuf,
}

impl RemovedData {
    pub(super) fn new(dir: PathBuf) -> Self {
        Self { dir }
    }

    /// Adds an item and moves `files` into it. With a `place`, the files are renamed to that path instead.
    pub(super) fn add(
        &self,
        id: UploadId,
        volume: &str,
        origin: FormerOrigin,
        files: &Path,
        place: Option<PathBuf>,
    ) -> io::Result<RemovedItem> {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        let item = RemovedItem {
            id,
            dir: self.dir.join(id.to_string()),
            record: Record {
                volume: volume.to_owned(),
                origin,
                removed_at: u64::try_from(now.as_millis()).unwrap_or_default(),
                age_ms: 0,
                place,
            },
        };
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&item.dir)?;
        item.write()?;
        File::open(&self.dir)?.sync_all()?;
        fs::rename(files, item.data())?;
        File::open(item.data().with_file_name(""))?.sync_all()?;
        Ok(item)
    }

    pub(super) fn find(&self, id: UploadId) -> Option<RemovedItem> {
        let dir = self.dir.join(id.to_string());
        let record = serde_json::from_slice(&fs::read(dir.join(RECORD)).ok()?).ok()?;
        Some(RemovedItem { id, dir, record })
    }

    /// Lists all items. An item with a damaged record is not listed, so it never expires.
    pub(super) fn items(&self) -> io::Result<Vec<RemovedItem>> {
        let entries = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let ids = entries
            .flatten()
            .filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        Ok(ids.filter_map(|id| self.find(id)).collect())
    }

    /// Adds running time to the age of these items. Returns those whose time is over.
    pub(super) fn age(&self, ids: &[UploadId], elapsed: Duration) -> Vec<RemovedItem> {
        let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or_default();
        let mut expired = Vec::new();
        for mut item in ids.iter().filter_map(|id| self.find(*id)) {
            // The disk with the files is not mounted. If the record expired now, nobody would find them again.
            if item.record.place.is_some() && !item.has_data() {
                continue;
            }
            item.record.age_ms = item.record.age_ms.saturating_add(elapsed_ms);
            // On a full disk, the item stays longer.
            if let Err(error) = item.write() {
                tracing::debug!(volume = item.volume(), %error, "cannot record the age of former data");
            }
            if item.remaining().is_zero() {
                expired.push(item);
            }
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_hours(24);

    #[test]
    fn removed_data_stays_for_seven_days_of_running_time() {
        let scratch = tempfile::tempdir().expect("a directory");
        let removed = RemovedData::new(scratch.path().join("former"));
        let ids = [1, 2].map(UploadId::from_bits);
        for (id, place) in ids
            .into_iter()
            .zip([None, Some(scratch.path().join("beside"))])
        {
            let files = scratch.path().join("files");
            fs::create_dir(&files).expect("a directory");
            fs::write(files.join("rows"), "1").expect("a file");
            let mut item = removed
                .add(id, "db", FormerOrigin::Current, &files, place)
                .expect("added");
            assert!(!files.exists() && item.data().join("rows").exists());
            // The clock was years behind.
            item.record.removed_at = 0;
            item.write().expect("written");
        }
        for _day in 0..6 {
            assert!(removed.age(&ids, DAY).is_empty());
        }
        let items = removed.items().expect("listed");
        assert!(
            items
                .iter()
                .all(|item| item.has_data() && item.remaining() == DAY)
        );

        let beside = scratch.path().join("beside");
        let away = scratch.path().join("away");
        fs::rename(&beside, &away).expect("its disk is not mounted");
        assert!(removed.age(&ids[1..], DAY).is_empty());
        fs::rename(away, beside).expect("its disk is back");

        let expired = removed.age(&ids, DAY);
        assert_eq!(expired.len(), 2);
        for item in expired {
            item.delete().expect("deleted");
            assert!(!item.has_data());
        }
        assert!(removed.items().expect("listed").is_empty());
    }
}
