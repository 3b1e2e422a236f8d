//! Replaces the data of a volume, and checks beforehand whether that is possible.
//!
//! A claim calls [`VolumeDirectory::swap`] after it has written the new marker. The present data is renamed to former
//! data and is never deleted, unless it is an empty directory. Each step can be repeated after a crash.
//!
//! A mount point cannot be renamed, so its entries are moved one by one. A copy of a single file is a directory with
//! the mode [`SINGLE_FILE_MODE`] that contains only this file. All functions block.

use std::{
    fs::{self, File, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::{MetadataExt, PermissionsExt, chown, fchown},
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

use muster_proto::volume_process::SINGLE_FILE_MODE;
use muster_types::{
    id::VolumeId,
    volume::{Claim, Marker},
};
use rustix::fs::{Access, Mode, OFlags, XattrFlags};

use super::{
    FORMER_PREFIX, MARKER_FILE, MarkerFile, StorageKind, VolumeDirectory, create_directory,
    former::has_changed, marker_suffix,
};
use crate::volumes::{
    host_files::{self, Identity},
    measure,
    mounts::Mounts,
    parts::FILE_LINK_PREFIX,
    sizes::changed_ms,
};

/// Name of a directory inside a mount point. It has the entries of the new data that have not been moved up yet.
const FILLING: &str = "filling";

/// Size of the largest list of extended attributes, and of the largest value.
const ATTRIBUTES_BYTES_MAX: usize = 64 << 10;

impl VolumeDirectory {
    /// Returns the file of a plain volume to which a single file was restored.
    pub(in crate::volumes) fn only_file(&self) -> Option<PathBuf> {
        single_file(&self.data).flatten()
    }

    fn is_mount_point(&self) -> bool {
        self.work == self.data
    }

    /// Returns whether storage of the host has files that no task of this volume has used.
    pub(in crate::volumes) fn has_other_files(&self) -> io::Result<bool> {
        let belongs_to_volume = self
            .marker_file()?
            .is_some_and(|file| self.is_described_by(&file));
        Ok(!matches!(self.kind, StorageKind::Engine)
            && !belongs_to_volume
            && !host_files::is_empty(&self.data)?)
    }

    /// Returns false if the data is another directory than the marker has recorded, or if it is a superseded copy that
    /// something has changed.
    fn is_described_by(&self, file: &MarkerFile) -> bool {
        let has_same_identity = file
            .identity
            .is_none_or(|recorded| Some(recorded) == Identity::of(&self.data));
        has_same_identity && (file.successor.is_none() || !self.has_changed_since(file))
    }

    /// Returns whether the claim would set the present data aside.
    pub(in crate::volumes) fn is_replaced_by(&self, claim: &Claim) -> bool {
        let begins_replacement = claim.content.replaces_data()
            && self
                .marker()
                .is_ok_and(|stored| stored != Some(claim.marker));
        begins_replacement || self.next(claim.marker).is_dir()
    }

    /// Returns whether the data has this marker and may have writes that no move has copied.
    ///
    /// Data without a recorded last pass counts too. A full disk may have prevented that record.
    pub(in crate::volumes) fn may_have_late_writes(&self, marker: Marker) -> bool {
        let file = self.marker_file().ok().flatten();
        file.is_some_and(|file| {
            file.marker() == marker && self.may_have_changed_since(file.copied_at)
        })
    }

    /// Returns false only if the time is known, and the data can be read and has not changed since.
    pub(super) fn may_have_changed_since(&self, time_ms: Option<u64>) -> bool {
        time_ms.is_none_or(|time| {
            measure(&self.data, usize::MAX).is_none_or(|size| size.changed_ms > time)
        })
    }

    /// Returns whether the data has changed since the last pass of a move began, or else since the marker was last
    /// written. Data that cannot be read counts as changed.
    fn has_changed_since(&self, file: &MarkerFile) -> bool {
        let unchanged_until = file.copied_at.or_else(|| {
            let marker_stat = fs::metadata(self.records.join(MARKER_FILE)).ok()?;
            Some(changed_ms(&marker_stat))
        });
        self.may_have_changed_since(unchanged_until)
    }

    /// Fails if the data cannot be replaced. The message has the reason and the next step.
    ///
    /// `copy` is the new data, once it is complete. `shown_path` is the path of the data as its user knows it.
    pub(in crate::volumes) fn check_swap(
        &self,
        shown_path: &str,
        copy: Option<&Path>,
    ) -> Result<(), String> {
        let unreadable = |error: io::Error| {
            format!("{shown_path} cannot be read ({error}); check the node's disk")
        };
        if self.is_mount_point() && !host_files::is_empty(&self.data).map_err(unreadable)? {
            return Err(format!(
                "{shown_path} is a mount point with files, which cannot be set aside; stop its services and \
                 move the files away, or restore to a new volume with \
                 `muster volume restore VOLUME --as NAME`"
            ));
        }
        if matches!(self.kind, StorageKind::Engine) {
            return Ok(());
        }
        let recorded_identity = self
            .marker_file()
            .map_err(unreadable)?
            .and_then(|file| file.identity);
        if recorded_identity.is_some_and(|identity| identity.has_own_disk)
            && Identity::of(&self.data).is_none_or(|identity| !identity.has_own_disk)
        {
            return Err(format!(
                "{shown_path} was on a disk of its own, which is not mounted; mount it, or give it up \
                 with `muster volume reset VOLUME`"
            ));
        }
        self.check_movable(shown_path)?;
        if self.has_other_files().map_err(unreadable)? && !self.may_be_contained_in(copy) {
            return Err(format!(
                "{shown_path} has other files on this host; move them away, or choose another node"
            ));
        }
        Ok(())
    }

    /// Fails if a standby copy of this volume could not take the place of the present files. An earlier generation of
    /// the volume is no obstacle, even if it has changed, because a promotion keeps it as former data.
    pub(in crate::volumes) fn check_standby(
        &self,
        shown_path: &str,
        volume: VolumeId,
    ) -> Result<(), String> {
        let stored = self.marker().ok().flatten();
        // The removal of an earlier generation forgets its marker, and leaves its files at the path.
        let last_claimed = self.as_last_claimed();
        let is_earlier_generation = stored.is_some_and(|marker| marker.id == volume)
            || last_claimed.is_some_and(|last_claimed| last_claimed.records == self.records);
        if is_earlier_generation && self.is_intact() {
            return self.check_movable(shown_path);
        }
        self.check_swap(shown_path, None)
    }

    /// Returns whether the new data has all of the present files, as it does if each host has a clone of the project.
    /// Until the copy is complete, it only checks that the present files are few enough to be compared.
    fn may_be_contained_in(&self, copy: Option<&Path>) -> bool {
        let Some(copy) = copy else {
            return host_files::digest(&self.data).is_some();
        };
        let new_data = single_file(copy).flatten().unwrap_or(copy.to_owned());
        host_files::is_part_of(&self.data, &new_data)
    }

    /// Fails if storage of the host cannot be set aside. The message has the reason and the next step.
    pub(super) fn check_movable(&self, shown_path: &str) -> Result<(), String> {
        let is_mounted_file = self.data.is_file() && host_files::is_mount_point(&self.data);
        let mounts = Mounts::read();
        let contains_records = self.records.starts_with(&self.data);
        let obstacle = mounts
            .below(&self.data)
            .or(is_mounted_file.then_some(self.data.as_path()))
            .or(contains_records.then_some(self.records.as_path()));
        if let Some(obstacle) = obstacle {
            return Err(format!(
                "{shown_path} cannot be set aside, because it has {}; move that away first",
                obstacle.display()
            ));
        }
        let writable = fs::create_dir_all(&self.work)
            .and_then(|()| Ok(rustix::fs::access(&self.work, Access::WRITE_OK)?));
        if let Err(error) = writable {
            return Err(format!(
                "the daemon cannot write to {} ({error}); with Docker Engine, add it to \
                 ReadWritePaths= of muster.service",
                self.work.display()
            ));
        }
        Ok(())
    }

    /// Creates the empty next data of a reset. On storage of the host, it gets the type, the owner and the mode of the
    /// present data.
    pub(super) fn create_empty(&self, next: &Path) -> io::Result<()> {
        create_directory(next)?;
        if matches!(self.kind, StorageKind::Engine) {
            return Ok(());
        }
        let Ok(present) = fs::metadata(&self.data) else {
            return Ok(());
        };
        // A task may reach the directory above, and put a link here.
        let flags = OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut empty = File::from(rustix::fs::open(
            next,
            flags | OFlags::DIRECTORY,
            Mode::empty(),
        )?);
        if present.is_file() {
            empty.set_permissions(Permissions::from_mode(SINGLE_FILE_MODE))?;
            empty = rustix::fs::openat(
                &empty,
                "file",
                flags | OFlags::CREATE | OFlags::WRONLY,
                Mode::empty(),
            )?
            .into();
        }
        // The engines copy the owner from the image only to plain volumes, and not to paths of the host.
        fchown(&empty, Some(present.uid()), Some(present.gid()))?;
        empty.set_permissions(present.permissions())
    }

    /// Completes the replacement of the data by `next`, if one is pending. `moved_marker` is the marker of the present
    /// data, if that was the source of a move.
    pub(super) fn swap(&self, next: &Path, moved_marker: Option<Marker>) -> io::Result<()> {
        let filling = self.entry(FILLING);
        if is_directory(next) {
            let name_suffix = self.suffix_of_former(moved_marker)?;
            let can_be_file = matches!(self.kind, StorageKind::Path) && !self.is_mount_point();
            if can_be_file && let Some(remaining_file) = single_file(next) {
                // Without a file, an interrupted swap has already put it in place.
                if let Some(file) = remaining_file {
                    self.set_aside(&name_suffix)?;
                    fs::rename(file, &self.data)?;
                }
                fs::remove_dir(next)?;
            } else {
                self.set_aside(&name_suffix)?;
                let destination = if self.is_mount_point() {
                    &filling
                } else {
                    &self.data
                };
                fs::rename(next, destination)?;
            }
            File::open(&self.work)?.sync_all()?;
        }
        if self.is_mount_point() && is_directory(&filling) {
            for entry in host_files::entries(&filling)?.collect::<io::Result<Vec<_>>>()? {
                fs::rename(entry.path(), self.data.join(entry.file_name()))?;
            }
            copy_metadata(&filling, &self.data)?;
            fs::remove_dir_all(filling)?;
            File::open(&self.work)?.sync_all()?;
        }
        Ok(())
    }

    /// Returns the end of the name that the present data gets as former data. It has the marker only if a move has
    /// copied the data and nothing has changed since. Only former data with a marker in its name expires.
    fn suffix_of_former(&self, moved_marker: Option<Marker>) -> io::Result<String> {
        let copied_at = self.marker_file()?.and_then(|file| file.former_used_at);
        if let Some(marker) = moved_marker
            && let Some(copied_at) = copied_at
            && !has_changed(&self.data, copied_at)
        {
            return Ok(marker_suffix(marker));
        }
        Ok(String::new())
    }

    /// Turns the data into former data, whose name has the present time and then `name_suffix`. An empty directory
    /// leaves no former data.
    pub(super) fn set_aside(&self, name_suffix: &str) -> io::Result<()> {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let former = self.entry(&format!("{FORMER_PREFIX}{}{name_suffix}", now.as_millis()));
        if self.is_mount_point() {
            for entry in host_files::entries(&self.data)?.collect::<io::Result<Vec<_>>>()? {
                create_directory(&former)?;
                fs::rename(entry.path(), former.join(entry.file_name()))?;
            }
        } else {
            self.rename_unless_empty(&former)?;
        }
        // The next task would replace these links, which changes the `ctime` of the former files.
        if matches!(self.kind, StorageKind::Engine) {
            for link in self.entries(|name| name.starts_with(FILE_LINK_PREFIX)) {
                fs::remove_file(link)?;
            }
        }
        if former.exists() {
            self.record_setting_aside(&former);
        }
        Ok(())
    }

    /// Removes the data if it is an empty directory, and otherwise renames it to `former`.
    fn rename_unless_empty(&self, former: &Path) -> io::Result<()> {
        match fs::remove_dir(&self.data) {
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::DirectoryNotEmpty | ErrorKind::NotADirectory
                ) =>
            {
                fs::rename(&self.data, former)
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}

/// Returns whether the path is a directory. A symbolic link to one does not count.
fn is_directory(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|stat| stat.is_dir())
}

/// Returns `None` unless the directory is the copy of a single file. The inner value is the path of that file, or
/// `None` if the file has already been moved to its place.
fn single_file(copy: &Path) -> Option<Option<PathBuf>> {
    let mut entries = fs::read_dir(copy).ok()?.flatten();
    let first = entries.next();
    let second = entries.next();
    let mode = fs::metadata(copy).ok()?.mode() & 0o7777;
    if mode != SINGLE_FILE_MODE || second.is_some() {
        return None;
    }
    let Some(entry) = first else {
        return Some(None);
    };
    let is_file = entry.file_type().is_ok_and(|kind| kind.is_file());
    is_file.then(|| Some(entry.path()))
}

/// Copies the owner, the mode and the extended attributes.
fn copy_metadata(from: &Path, to: &Path) -> io::Result<()> {
    let stat = fs::metadata(from)?;
    chown(to, Some(stat.uid()), Some(stat.gid()))?;
    fs::set_permissions(to, stat.permissions())?;
    let mut names = vec![0; ATTRIBUTES_BYTES_MAX];
    let mut value = vec![0; ATTRIBUTES_BYTES_MAX];
    let length = rustix::fs::listxattr(from, &mut names[..]).unwrap_or_default();
    for name in names[..length]
        .split(|byte| *byte == 0)
        .filter(|name| !name.is_empty())
    {
        let length = rustix::fs::getxattr(from, name, &mut value[..])?;
        rustix::fs::setxattr(to, name, &value[..length], XattrFlags::empty())?;
    }
    Ok(())
}
