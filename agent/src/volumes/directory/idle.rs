//! Records when the data of a volume was last used: when a task finished, or the node put it in place or set it aside.
//! Something else has made each later change, even if it has no file open now.
//!
//! A record is the time of modification of an empty file, so renewing it needs no room on the disk. If that fails, the
//! data seems changed, which is safe. Former data without a record has the time in its name.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use muster_types::volume::Marker;
use rustix::fs::{Mode, OFlags};

use super::{FORMER, Kind, VolumeDirectory};
use crate::volumes::{host_files, measure};

/// End of the name of former data that had changed before it was set aside.
pub(super) const CHANGED: &str = "-changed";

/// The time in the name of former data is from before its rename, which counts as a change.
const RENAME_MS: u64 = 1_000;

impl VolumeDirectory {
    fn record_of(&self, directory: &Path) -> PathBuf {
        let name = directory.file_name().unwrap_or_default();
        self.records.join(format!("idle-{}", name.display()))
    }

    pub(super) fn record_use_of(&self, directory: &Path) {
        self.record(directory, SystemTime::now());
    }

    fn record(&self, directory: &Path, used: SystemTime) {
        // A task may reach the directory of the records, and put a link or a FIFO there.
        let flags = OFlags::CREATE | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let touched = rustix::fs::open(self.record_of(directory), flags, Mode::RUSR | Mode::WUSR)
            .map_err(io::Error::from)
            .and_then(|file| File::from(file).set_modified(used));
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

    /// The same only if there is a record, so a task adds no file to a volume that is not pinned.
    pub(in crate::volumes) fn renew_use(&self) {
        if self.record_of(&self.data).exists() {
            self.record_use();
        }
    }

    /// Begins the record of data that an earlier release or no task has used. If it is outdated already, no other copy
    /// has what has changed since then.
    pub(in crate::volumes) fn record_first_sight(&self, outdated_since_ms: Option<u64>) {
        if matches!(self.kind, Kind::Engine) && !self.record_of(&self.data).exists() {
            let since = outdated_since_ms.map(|since| UNIX_EPOCH + Duration::from_millis(since));
            self.record(&self.data, since.unwrap_or_else(SystemTime::now));
        }
    }

    /// Returns a directory that a removal would delete, and that has changed since its last use.
    pub(in crate::volumes) fn changed_by_others(&self, only_former: bool) -> Option<PathBuf> {
        if !only_former && has_changed(&self.data, self.data_used_at()) {
            return Some(self.data.clone());
        }
        let mut former = self.former().into_iter();
        former.find(|directory| self.has_changed_former(directory))
    }

    /// Returns whether the last use of the data is unknown, so any of its files may be later.
    pub(in crate::volumes) fn lacks_last_use(&self) -> bool {
        self.data_used_at() == Some(0)
    }

    fn has_changed_former(&self, former: &Path) -> bool {
        has_changed(former, self.set_aside_at(former))
    }

    /// Data with a marker and no record counts as changed.
    fn data_used_at(&self) -> Option<u64> {
        let file = self.marker_file().ok().flatten();
        // The target of a move has the changes up to its last pass.
        let copied_at = file.map(|file| file.copied_at.unwrap_or_default());
        let used_at = self.used_at(&self.data).max(copied_at);
        used_at.filter(|_| matches!(self.kind, Kind::Engine))
    }

    /// Returns the last use of the data, if that is an outdated copy when the generation `next` begins. A user has
    /// given up the current data with all its changes.
    pub(super) fn outdated_since(&self, next: Marker) -> Option<u64> {
        let Some(file) = self.marker_file().ok().flatten() else {
            return self.data_used_at();
        };
        let is_current = file.successor.is_none()
            && (file.id, file.generation.saturating_add(1)) == (next.id, next.generation);
        if self.next(file.marker()).is_dir() {
            file.former_used_at
        } else {
            let used_at = || self.data_used_at().filter(|_| !is_current);
            file.copied_at.or_else(used_at)
        }
    }

    /// Returns `None` for an upload, which has never been the volume's data.
    fn set_aside_at(&self, former: &Path) -> Option<u64> {
        let name = former.file_name()?.to_string_lossy();
        let rest = name.strip_prefix(&self.prefix)?.strip_prefix(FORMER)?;
        if rest.ends_with(CHANGED) {
            return Some(0);
        }
        let named = || rest.split('-').next()?.parse::<u64>().ok();
        let renamed = || named().unwrap_or_default().saturating_add(RENAME_MS);
        Some(self.used_at(former).unwrap_or_else(renamed))
    }

    fn used_at(&self, directory: &Path) -> Option<u64> {
        let stat = fs::symlink_metadata(self.record_of(directory)).ok()?;
        let time = stat.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
        time.as_millis().try_into().ok()
    }

    pub(in crate::volumes) fn delete_unchanged(&self, former: &[PathBuf]) -> io::Result<()> {
        let mut unchanged = former.iter().filter(|it| !self.has_changed_former(it));
        unchanged.try_for_each(|path| self.delete(path))
    }

    /// Deletes former data with its record.
    pub(in crate::volumes) fn delete(&self, former: &Path) -> io::Result<()> {
        host_files::remove(former)?;
        let _none = fs::remove_file(self.record_of(former));
        Ok(())
    }
}

pub(super) fn has_changed(directory: &Path, since_ms: Option<u64>) -> bool {
    since_ms.is_some_and(|since_ms| {
        !host_files::is_empty(directory).unwrap_or_default()
            && measure(directory, usize::MAX).is_none_or(|size| size.changed_ms > since_ms)
    })
}
