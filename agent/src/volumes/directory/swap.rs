//! Puts other data in the place of a volume's data. Each step can be repeated after a crash.

use std::{
    fs::{self, File, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::{MetadataExt, PermissionsExt, chown, fchown},
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

use muster_proto::volume_process::SINGLE_FILE_MODE;
use muster_types::volume::{Claim, Marker};
use rustix::fs::{Access, Mode, OFlags, XattrFlags};

use super::{
    FORMER, Kind, MARKER, MarkerFile, VolumeDirectory, create_directory, former::has_changed,
    suffix,
};
use crate::volumes::{
    host_files::{self, Identity},
    measure,
    mounts::Mounts,
    parts::MOUNTED,
    sizes::changed_ms,
};

/// Inside of a mount point, has the entries that are yet to move up.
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
    pub(super) fn has_other_files(&self) -> io::Result<bool> {
        let is_own = self.marker_file()?.is_some_and(|file| {
            file.identity
                .is_none_or(|own| Some(own) == Identity::of(&self.data))
                && (file.successor.is_none() || !self.has_changed_since(&file))
        });
        Ok(!matches!(self.kind, Kind::Engine) && !is_own && !host_files::is_empty(&self.data)?)
    }

    /// Returns whether the claim would set the present data aside.
    pub(in crate::volumes) fn is_replaced_by(&self, claim: &Claim) -> bool {
        claim.content.replaces_data()
            && self.marker().is_ok_and(|found| found != Some(claim.marker))
            || self.next(claim.marker).is_dir()
    }

    /// Returns whether the data has this marker, and may have writes that no move has copied. A full disk may have
    /// taken no record of the last pass, or of the successor.
    pub(in crate::volumes) fn may_have_late_writes(&self, marker: Marker) -> bool {
        let file = self.marker_file().ok().flatten();
        file.is_some_and(|file| {
            file.marker() == marker && (file.copied_at.is_none() || self.has_changed_since(&file))
        })
    }

    /// Compares with the last pass of a move, or else with the last write of the marker.
    fn has_changed_since(&self, file: &MarkerFile) -> bool {
        let written = || Some(changed_ms(&fs::metadata(self.records.join(MARKER)).ok()?));
        let changed = measure(&self.data, usize::MAX).map(|size| size.changed_ms);
        changed.is_none() || changed > file.copied_at.or_else(written)
    }

    /// Returns why the data cannot be replaced, with the next step. `copy` is the new data, once it
    /// is complete. `shown` is the path as its user knows it.
    pub(in crate::volumes) fn check_swap(
        &self,
        shown: &str,
        copy: Option<&Path>,
    ) -> Result<(), String> {
        let unreadable =
            |error: io::Error| format!("{shown} cannot be read ({error}); check the node's disk");
        if self.is_mount_point() && !host_files::is_empty(&self.data).map_err(unreadable)? {
            return Err(format!(
                "{shown} is a mount point with files, which cannot be set aside; stop its \
                 services and move the files away, or restore with --as"
            ));
        }
        if matches!(self.kind, Kind::Engine) {
            return Ok(());
        }
        let recorded = self
            .marker_file()
            .map_err(unreadable)?
            .and_then(|file| file.identity);
        if recorded.is_some_and(|before| before.has_own_disk)
            && Identity::of(&self.data).is_none_or(|now| !now.has_own_disk)
        {
            return Err(format!(
                "{shown} was on a disk of its own, which is not mounted; mount it, or give it up \
                 with `muster volume reset`"
            ));
        }
        self.check_movable(shown)?;
        // A clone of the project on each host has some of the same files.
        let is_covered = || match copy {
            Some(copy) => host_files::is_part_of(
                &self.data,
                &single_file(copy).flatten().unwrap_or(copy.to_owned()),
            ),
            None => host_files::digest(&self.data).is_some(),
        };
        if self.has_other_files().map_err(unreadable)? && !is_covered() {
            return Err(format!(
                "{shown} has other files on this host; move them away, or choose another node"
            ));
        }
        Ok(())
    }

    /// Returns why storage of the host cannot be set aside.
    pub(super) fn check_movable(&self, shown: &str) -> Result<(), String> {
        let is_mounted_file = self.data.is_file() && host_files::is_mount_point(&self.data);
        let mounts = Mounts::read();
        let kept = mounts
            .below(&self.data)
            .or(is_mounted_file.then_some(self.data.as_path()));
        if let Some(kept) = kept.or(self
            .records
            .starts_with(&self.data)
            .then_some(self.records.as_path()))
        {
            return Err(format!(
                "{shown} cannot be set aside, because it has {}; move that away first",
                kept.display()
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

    /// Creates the next data of a reset.
    pub(super) fn create_empty(&self, next: &Path) -> io::Result<()> {
        create_directory(next)?;
        let Some(present) = fs::metadata(&self.data)
            .ok()
            .filter(|_| !matches!(self.kind, Kind::Engine))
        else {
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
        // No engine gives a path of the host the owner that the image has there.
        fchown(&empty, Some(present.uid()), Some(present.gid()))?;
        empty.set_permissions(present.permissions())
    }

    /// Completes the replacement by `next`, if one is pending. `former` is the marker of the present data.
    pub(super) fn swap(&self, next: &Path, former: Option<Marker>) -> io::Result<()> {
        let filling = self.entry(FILLING);
        let is_directory =
            |path: &Path| fs::symlink_metadata(path).is_ok_and(|found| found.is_dir());
        if is_directory(next) {
            let used_at = self.marker_file()?.and_then(|file| file.former_used_at);
            let unchanged =
                former.filter(|_| used_at.is_some_and(|since| !has_changed(&self.data, since)));
            let end = unchanged.map(suffix).unwrap_or_default();
            match single_file(next)
                .filter(|_| matches!(self.kind, Kind::Path) && !self.is_mount_point())
            {
                Some(file) => {
                    if let Some(file) = file {
                        self.set_aside(&end)?;
                        fs::rename(file, &self.data)?;
                    }
                    fs::remove_dir(next)?;
                }
                None => {
                    self.set_aside(&end)?;
                    fs::rename(
                        next,
                        if self.is_mount_point() {
                            &filling
                        } else {
                            &self.data
                        },
                    )?;
                }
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

    /// `end` follows the time in the name of the former data.
    pub(super) fn set_aside(&self, end: &str) -> io::Result<()> {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let former = self.entry(&format!("{FORMER}{}{end}", now.as_millis()));
        if self.is_mount_point() {
            for entry in host_files::entries(&self.data)?.collect::<io::Result<Vec<_>>>()? {
                create_directory(&former)?;
                fs::rename(entry.path(), former.join(entry.file_name()))?;
            }
        } else {
            self.rename_unless_empty(&former)?;
        }
        // The next task would replace these links, which changes the `ctime` of the former files.
        let links = self.entries(|name| name.starts_with(MOUNTED));
        for link in links.iter().filter(|_| matches!(self.kind, Kind::Engine)) {
            fs::remove_file(link)?;
        }
        if former.exists() {
            self.record_setting_aside(&former);
        }
        Ok(())
    }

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

/// Returns `None` unless the directory is the copy of a single file. That has left it once it is in its place.
fn single_file(copy: &Path) -> Option<Option<PathBuf>> {
    let mut entries = fs::read_dir(copy).ok()?.flatten();
    let first = entries.next();
    let second = entries.next();
    let is_file = |entry: &fs::DirEntry| entry.file_type().is_ok_and(|kind| kind.is_file());
    (fs::metadata(copy).ok()?.mode() & 0o7777 == SINGLE_FILE_MODE
        && second.is_none()
        && first.iter().all(is_file))
    .then(|| first.map(|entry| entry.path()))
}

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
