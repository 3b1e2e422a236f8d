//! What the node knows about the former data beside a volume: where it came from, and whether it has changed since.
//!
//! A record is an empty file with the name of its directory. One that cannot be written costs nothing but room: without
//! `idle-NAME`, the time in the directory's name counts.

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

use super::{FORMER, Kind, UPLOAD, VolumeDirectory};
use crate::volumes::{host_files, measure};

/// Start of the record whose time of modification is when the directory was set aside.
const IDLE: &str = "idle-";
/// Start of the record of a directory with writes that the current data may lack.
const MISSED: &str = "missed-";
/// Start of the name of removed data that stays beside a path of the host.
const REMOVED: &str = "former_removed-";

/// The time in the name of former data is from before its rename, which counts as a change.
const RENAME_MS: u64 = 1_000;

impl VolumeDirectory {
    fn record_of(&self, kind: &str, directory: &Path) -> PathBuf {
        // The data of a device has another path each time that it is mounted.
        let name = directory.file_name().filter(|_| directory != self.data);
        self.records
            .join(format!("{kind}{}", name.unwrap_or_default().display()))
    }

    fn write_record(&self, kind: &str, directory: &Path) -> io::Result<()> {
        // A task may reach the directory of the records, and put a link or a FIFO there.
        let flags = OFlags::CREATE | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = rustix::fs::open(
            self.record_of(kind, directory),
            flags,
            Mode::RUSR | Mode::WUSR,
        )?;
        File::from(file).set_modified(SystemTime::now())
    }

    /// Records that the data has just become this former data.
    pub(super) fn record_setting_aside(&self, former: &Path) {
        let _has_none = fs::rename(
            self.record_of(MISSED, &self.data),
            self.record_of(MISSED, former),
        );
        if let Err(error) = self.write_record(IDLE, former) {
            tracing::debug!(directory = %former.display(), %error, "cannot record the time of former data");
        }
    }

    pub(in crate::volumes) fn forget_records_of(&self, directory: &Path) {
        let _has_none = fs::remove_file(self.record_of(IDLE, directory));
        self.dismiss_missed_writes(directory);
    }

    /// Records that the host was away while other data took the place of this copy.
    pub(super) fn record_missed_writes(&self) -> io::Result<()> {
        self.write_record(MISSED, &self.data)
    }

    pub(in crate::volumes) fn dismiss_missed_writes(&self, directory: &Path) {
        let _has_none = fs::remove_file(self.record_of(MISSED, directory));
    }

    /// `directory` is the data, or former data beside it.
    pub(in crate::volumes) fn has_missed_writes(&self, directory: &Path) -> bool {
        self.record_of(MISSED, directory).exists()
    }

    pub(in crate::volumes) fn has_any_missed_writes(&self) -> bool {
        let mut all = self.entries(|name| name.starts_with(FORMER)).into_iter();
        self.has_missed_writes(&self.data) || all.any(|former| self.has_missed_writes(&former))
    }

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

    /// `directory` is former data, or the data if another node has the current data.
    pub(in crate::volumes) fn origin_of(&self, directory: &Path) -> FormerOrigin {
        if directory == self.data {
            FormerOrigin::OtherNode
        } else if self
            .name_of(directory)
            .is_some_and(|name| name.starts_with(UPLOAD))
        {
            FormerOrigin::Upload
        } else {
            FormerOrigin::Replaced
        }
    }

    /// Returns the time in the name of former data, in milliseconds since the Unix epoch.
    pub(in crate::volumes) fn set_aside_time(&self, former: &Path) -> Option<u64> {
        let name = self.name_of(former).filter(|_| former != self.data)?;
        name.strip_prefix(FORMER)?.split('-').next()?.parse().ok()
    }

    /// Returns the generation of data that a move has copied to another node.
    pub(in crate::volumes) fn moved_generation(&self, directory: &Path) -> Option<u64> {
        if directory == self.data {
            let file = self.marker_file().ok()??;
            return file.copied_at.map(|_| file.generation);
        }
        let rest = self.name_of(directory)?.strip_prefix(FORMER)?;
        rest.split('-').nth(2)?.parse().ok()
    }

    /// Returns the former data, and all data that is on its way in. An interrupted recovery has its only copy there.
    pub(in crate::volumes) fn all_beside(&self) -> Vec<PathBuf> {
        self.entries(|name| {
            [FORMER, UPLOAD, "next-"]
                .iter()
                .any(|start| name.starts_with(start))
        })
    }

    pub(in crate::volumes) fn is_on_device(&self) -> bool {
        matches!(self.kind, Kind::Device { .. })
    }

    /// Returns where removed data stays if it is on another file system than the engine's volumes may be.
    pub(in crate::volumes) fn place_of_removed(&self, id: UploadId) -> Option<PathBuf> {
        let is_of_host = !matches!(self.kind, Kind::Engine);
        is_of_host.then(|| self.entry(&format!("{REMOVED}{id}")))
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

    fn has_changed_former(&self, former: &Path) -> bool {
        let recorded = || {
            let stat = fs::symlink_metadata(self.record_of(IDLE, former)).ok()?;
            let time = stat.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
            time.as_millis().try_into().ok()
        };
        let named = || {
            self.set_aside_time(former)
                .unwrap_or_default()
                .saturating_add(RENAME_MS)
        };
        has_changed(former, recorded().unwrap_or_else(named))
    }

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

pub(super) fn has_changed(directory: &Path, since_ms: u64) -> bool {
    !host_files::is_empty(directory).unwrap_or_default()
        && measure(directory, usize::MAX).is_none_or(|size| size.changed_ms > since_ms)
}
