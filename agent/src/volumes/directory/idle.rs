//! Records when the data of a volume was last used: when a task finished, or the node put it in place or set it aside.
//! Something else has made each later change, even if it has no file open now.
//!
//! A record is the time of modification of an empty file, so renewing it needs no room on the disk. If that fails, the
//! data seems changed, which is safe.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

use rustix::fs::{Mode, OFlags};

use super::{FORMER, Kind, VolumeDirectory};
use crate::volumes::{host_files, measure};

impl VolumeDirectory {
    fn record_of(&self, directory: &Path) -> PathBuf {
        let name = directory.file_name().unwrap_or_default();
        self.records.join(format!("idle-{}", name.display()))
    }

    pub(super) fn record_use_of(&self, directory: &Path) {
        self.record(directory, SystemTime::now());
    }

    /// Makes the latest former data count as changed.
    pub(super) fn keep_latest_former(&self) {
        let all = self.entries(|name| name.starts_with(FORMER));
        if let Some(latest) = all.iter().max() {
            self.record(latest, UNIX_EPOCH);
        }
    }

    fn record(&self, directory: &Path, time: SystemTime) {
        // A task may reach the directory of the records, and put a link or a FIFO there.
        let flags = OFlags::CREATE | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let touched = rustix::fs::open(self.record_of(directory), flags, Mode::RUSR | Mode::WUSR)
            .map_err(io::Error::from)
            .and_then(|file| File::from(file).set_modified(time));
        if let Err(error) = touched {
            tracing::debug!(directory = %directory.display(), %error, "cannot record the use of data");
        }
    }

    /// No command deletes the files at a path, so those need no record.
    pub(super) fn record_use(&self) {
        if matches!(self.kind, Kind::Engine) {
            self.record_use_of(&self.data);
        }
    }

    /// The same only if there is a record, so a volume that is not pinned gets no file.
    pub(in crate::volumes) fn renew_use(&self) {
        if self.record_of(&self.data).exists() {
            self.record_use();
        }
    }

    /// Begins the record of data that an earlier release or no task has used.
    pub(in crate::volumes) fn record_first_sight(&self) {
        if !self.record_of(&self.data).exists() {
            self.record_use();
        }
    }

    /// Returns a directory that a removal would delete, and that has changed since its last use.
    pub(in crate::volumes) fn changed_by_others(&self, only_former: bool) -> Option<PathBuf> {
        let has_data = !only_former && matches!(self.kind, Kind::Engine);
        let data = has_data.then(|| self.data.clone());
        let copied_at = self
            .marker_file()
            .ok()
            .flatten()
            .and_then(|it| it.copied_at);
        data.into_iter().chain(self.former()).find(|directory| {
            // The target of a move has the changes up to its last pass.
            let known_at = self
                .used_at(directory)
                .max(copied_at.filter(|_| *directory == self.data));
            known_at.is_some_and(|known_at| {
                !host_files::is_empty(directory).unwrap_or_default()
                    && measure(directory, usize::MAX).is_none_or(|size| size.changed_ms > known_at)
            })
        })
    }

    fn used_at(&self, directory: &Path) -> Option<u64> {
        let stat = fs::symlink_metadata(self.record_of(directory)).ok()?;
        let time = stat.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
        time.as_millis().try_into().ok()
    }

    /// Deletes former data with its record.
    pub(in crate::volumes) fn delete(&self, former: &Path) -> io::Result<()> {
        host_files::remove(former)?;
        let _none = fs::remove_file(self.record_of(former));
        Ok(())
    }
}
