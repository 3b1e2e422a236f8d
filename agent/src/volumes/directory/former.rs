//! What the node knows about the former data beside a volume: where it came from, and whether it has changed since.
//!
//! Listings, removals and recoveries use these methods of [`VolumeDirectory`]. Part of the knowledge is in the name of
//! the former data. The rest is in records, which are empty files that are named after the directory they describe.
//!
//! A failure to write an `idle-NAME` record is not an error. The time in the directory's name is then used instead.
//! All functions block.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

use muster_proto::volume_process::SINGLE_FILE_MODE;
use muster_types::{id::UploadId, volume::FormerOrigin};
use ring::digest::{SHA256, digest};
use rustix::fs::{Mode, OFlags};

use super::{FORMER_PREFIX, NEXT_PREFIX, StorageKind, UPLOAD_PREFIX, VolumeDirectory};
use crate::volumes::{host_files, measure};

/// Prefix of the record whose time of modification says when the directory was set aside.
const IDLE_PREFIX: &str = "idle-";
/// Prefix of the record which says that a directory has writes that the current data may lack.
const MISSED_PREFIX: &str = "missed-";
/// Prefix of the name of removed data that stays beside a path of the host.
const REMOVED_PREFIX: &str = "former_removed-";

/// Tolerance that is added to the time in the name of former data. That time is taken before the rename, and the rename
/// itself changes the `ctime`.
const RENAME_TOLERANCE_MS: u64 = 1_000;

impl VolumeDirectory {
    /// Returns the path of a record about `directory`, which is the data or former data beside it.
    fn record_path(&self, prefix: &str, directory: &Path) -> PathBuf {
        // A record about the data has no name after its prefix, because the path of a device's data changes each time
        // that the device is opened.
        if directory == self.data {
            return self.records.join(prefix);
        }
        let name = directory.file_name().unwrap_or_default();
        self.records.join(format!("{prefix}{}", name.display()))
    }

    fn write_record(&self, prefix: &str, directory: &Path) -> io::Result<()> {
        // A task may reach the directory of the records, and put a link or a FIFO there.
        let flags = OFlags::CREATE | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = rustix::fs::open(
            self.record_path(prefix, directory),
            flags,
            Mode::RUSR | Mode::WUSR,
        )?;
        File::from(file).set_modified(SystemTime::now())
    }

    /// Records that the data has just been set aside as `former`. A record of missed writes, if any, moves with it.
    pub(super) fn record_setting_aside(&self, former: &Path) {
        let _ = fs::rename(
            self.record_path(MISSED_PREFIX, &self.data),
            self.record_path(MISSED_PREFIX, former),
        );
        if let Err(error) = self.write_record(IDLE_PREFIX, former) {
            tracing::debug!(directory = %former.display(), %error, "cannot record the time of former data");
        }
    }

    pub(in crate::volumes) fn forget_records_of(&self, directory: &Path) {
        let _ = fs::remove_file(self.record_path(IDLE_PREFIX, directory));
        self.dismiss_missed_writes(directory);
    }

    /// Records that this copy may have writes that the current data lacks, because it was superseded while this node
    /// had no session.
    pub(super) fn record_missed_writes(&self) -> io::Result<()> {
        self.write_record(MISSED_PREFIX, &self.data)
    }

    pub(in crate::volumes) fn dismiss_missed_writes(&self, directory: &Path) {
        let _ = fs::remove_file(self.record_path(MISSED_PREFIX, directory));
    }

    /// Returns whether `directory` may have writes that the current data lacks. It is the data or former data.
    pub(in crate::volumes) fn has_missed_writes(&self, directory: &Path) -> bool {
        self.record_path(MISSED_PREFIX, directory).exists()
    }

    pub(in crate::volumes) fn has_any_missed_writes(&self) -> bool {
        let former = self.entries(|name| name.starts_with(FORMER_PREFIX));
        self.has_missed_writes(&self.data) || former.iter().any(|path| self.has_missed_writes(path))
    }

    /// Returns the name of former data without the prefix that all of Muster's entries have in this directory.
    fn name_of<'a>(&self, former: &'a Path) -> Option<&'a str> {
        let name = former.file_name()?.to_str()?;
        Some(name.strip_prefix(&self.prefix).unwrap_or(name))
    }

    /// Returns the id by which commands name former data.
    pub(in crate::volumes) fn id_of(&self, volume: &str, former: &Path) -> UploadId {
        let name = self.name_of(former).unwrap_or_default();
        let sum = digest(&SHA256, format!("{volume}\0{name}").as_bytes());
        let bits = sum.as_ref().first_chunk().copied();
        UploadId::from_bits(bits.map_or(0, u128::from_be_bytes))
    }

    /// Returns how `directory` became former data. It can be the data itself, if another node has the current data.
    pub(in crate::volumes) fn origin_of(&self, directory: &Path) -> FormerOrigin {
        if directory == self.data {
            FormerOrigin::OtherNode
        } else if self
            .name_of(directory)
            .is_some_and(|name| name.starts_with(UPLOAD_PREFIX))
        {
            FormerOrigin::Upload
        } else {
            FormerOrigin::Replaced
        }
    }

    /// Returns the time in the name of former data, in milliseconds since the Unix epoch.
    pub(in crate::volumes) fn set_aside_time(&self, former: &Path) -> Option<u64> {
        if former == self.data {
            return None;
        }
        let fields = self.name_of(former)?.strip_prefix(FORMER_PREFIX)?;
        fields.split('-').next()?.parse().ok()
    }

    /// Returns the generation of data that a move has copied to another node.
    pub(in crate::volumes) fn moved_generation(&self, directory: &Path) -> Option<u64> {
        if directory == self.data {
            let file = self.marker_file().ok()??;
            return file.copied_at.map(|_| file.generation);
        }
        // The name of such former data is `former-TIME-ID-GENERATION`.
        let fields = self.name_of(directory)?.strip_prefix(FORMER_PREFIX)?;
        fields.split('-').nth(2)?.parse().ok()
    }

    /// Returns all directories with data beside the volume's data: former data, uploads and next data. The latter two
    /// matter because the only copy of recovered data is there after an interrupted recovery.
    pub(in crate::volumes) fn data_beside(&self) -> Vec<PathBuf> {
        let prefixes = [FORMER_PREFIX, UPLOAD_PREFIX, NEXT_PREFIX];
        self.entries(|name| prefixes.iter().any(|prefix| name.starts_with(prefix)))
    }

    pub(in crate::volumes) fn is_on_device(&self) -> bool {
        matches!(self.kind, StorageKind::Device { .. })
    }

    /// Returns the path at which removed data of host storage is kept. It stays beside its volume, because the engine's
    /// directory may be on another file system. Returns `None` for a plain volume.
    pub(in crate::volumes) fn place_of_removed(&self, id: UploadId) -> Option<PathBuf> {
        let is_on_host = !matches!(self.kind, StorageKind::Engine);
        is_on_host.then(|| self.entry(&format!("{REMOVED_PREFIX}{id}")))
    }

    /// Makes former data the upload with this id, which a claim can put in place.
    pub(in crate::volumes) fn stage(&self, former: &Path, id: UploadId) -> io::Result<()> {
        let upload = self.upload(id);
        if fs::symlink_metadata(former)?.is_dir() {
            fs::rename(former, &upload)?;
        } else {
            fs::create_dir_all(&upload)?;
            fs::set_permissions(&upload, Permissions::from_mode(SINGLE_FILE_MODE))?;
            fs::rename(former, upload.join("file"))?;
        }
        self.forget_records_of(former);
        Ok(())
    }

    /// Returns whether former data may have changed since it was set aside.
    fn has_changed_former(&self, former: &Path) -> bool {
        let idle_since = self.recorded_idle_time(former).unwrap_or_else(|| {
            let time_in_name = self.set_aside_time(former).unwrap_or_default();
            time_in_name.saturating_add(RENAME_TOLERANCE_MS)
        });
        has_changed(former, idle_since)
    }

    /// Returns the time of the `idle-NAME` record, in milliseconds since the Unix epoch.
    fn recorded_idle_time(&self, former: &Path) -> Option<u64> {
        let stat = fs::symlink_metadata(self.record_path(IDLE_PREFIX, former)).ok()?;
        let time = stat.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
        time.as_millis().try_into().ok()
    }

    /// Deletes those of these directories that have not changed since they were set aside.
    pub(in crate::volumes) fn delete_unchanged(&self, former: &[PathBuf]) -> io::Result<()> {
        let mut unchanged = former.iter().filter(|path| !self.has_changed_former(path));
        unchanged.try_for_each(|path| self.delete(path))
    }

    /// Deletes former data with its records.
    pub(in crate::volumes) fn delete(&self, former: &Path) -> io::Result<()> {
        host_files::remove(former)?;
        self.forget_records_of(former);
        Ok(())
    }
}

/// Returns whether the directory has files and has changed after this time. One that cannot be read counts as changed.
pub(super) fn has_changed(directory: &Path, since_ms: u64) -> bool {
    !host_files::is_empty(directory).unwrap_or_default()
        && measure(directory, usize::MAX).is_none_or(|size| size.changed_ms > since_ms)
}
