//! A store in a directory of this host, which may be on a network file system.
//!
//! Each object is written under a temporary name, synced and renamed, so it is either complete or absent. Listings
//! never show temporary files, and delete those that a dead writer has left.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Read, Seek, SeekFrom, Write},
    ops::Range,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use muster_files::{Durability, write_atomically};
use rustic_core::BytesList;

use super::Objects;
use crate::{JobError, Result, source::unless_vanished};

/// Extension of a file that is being written.
const PARTIAL_EXTENSION: &str = "partial";
/// Age of such a file at which its writer counts as dead.
const PARTIAL_AGE_MAX: Duration = Duration::from_hours(24);

pub(super) struct Directory(PathBuf);

/// Returns whether the path is on a disk of this host, and not on NFS, SMB, Ceph, 9P or FUSE.
pub(super) fn is_local(path: &str) -> bool {
    const REMOTE_FILE_SYSTEMS: [i128; 6] = [
        0x6969,
        0xFF53_4D42,
        0xFE53_4D42,
        0x00C3_6400,
        0x0102_1997,
        0x6573_5546,
    ];
    rustix::fs::statfs(path).is_ok_and(|disk| !REMOTE_FILE_SYSTEMS.contains(&disk.f_type.into()))
}

impl Directory {
    /// Fails if the path is in a directory that systemd has made private for the daemon.
    pub(super) fn new(path: &str) -> Result<Self> {
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        let mut private = mounts
            .lines()
            .filter(|mount| mount.contains("/systemd-private-"))
            .filter_map(|mount| mount.split(' ').nth(4));
        if private.any(|mount| Path::new(path).starts_with(mount)) {
            return Err(JobError::Other(format!(
                "systemd deletes {path} when the daemon stops; choose a directory outside of /tmp and /var/tmp"
            )));
        }
        Ok(Self(path.into()))
    }

    fn failed(&self, error: &io::Error) -> JobError {
        let path = self.0.display();
        JobError::Other(match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                format!("the store {path} is full; make room there")
            }
            ErrorKind::ReadOnlyFilesystem => {
                format!(
                    "the store {path} is read-only; mount it writable, and add it to ReadWritePaths= of muster.service"
                )
            }
            _ => format!(
                "the store {path} cannot be used: {error}; check the directory and its permissions"
            ),
        })
    }
}

/// Adds the name and the size of each file below the directory to `objects`.
fn list(directory: &Path, objects: &mut Vec<(String, u64)>) -> io::Result<()> {
    for entry in unless_vanished(fs::read_dir(directory))?
        .into_iter()
        .flatten()
    {
        let entry = entry?;
        let path = entry.path();
        let Some(stat) = unless_vanished(entry.metadata())? else {
            continue;
        };
        if stat.is_dir() {
            list(&path, objects)?;
        } else if path
            .extension()
            .is_none_or(|extension| extension != PARTIAL_EXTENSION)
        {
            objects.push((entry.file_name().to_string_lossy().into_owned(), stat.len()));
        } else if stat
            .modified()?
            .elapsed()
            .is_ok_and(|age| age > PARTIAL_AGE_MAX)
        {
            let _ = fs::remove_file(path);
        }
    }
    Ok(())
}

/// Creates a directory and its missing parents, and syncs the parent of each new directory.
fn create_durably(directory: &Path) -> io::Result<()> {
    if directory.is_dir() {
        return Ok(());
    }
    let Some(parent) = directory.parent() else {
        return Ok(());
    };
    create_durably(parent)?;
    fs::create_dir_all(directory)?;
    File::open(parent)?.sync_all()
}

/// Reads a range of a file. The result is shorter if the file ends earlier.
fn read_range(path: &Path, range: Range<u64>) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let length = range.end - range.start;
    let mut bytes = Vec::with_capacity(usize::try_from(length).unwrap_or_default());
    file.seek(SeekFrom::Start(range.start))?;
    file.take(length).read_to_end(&mut bytes)?;
    Ok(bytes)
}

impl Objects for Directory {
    fn list(&self, directory: &str) -> Result<Vec<(String, u64)>> {
        let mut objects = Vec::new();
        list(&self.0.join(directory), &mut objects).map_err(|error| self.failed(&error))?;
        Ok(objects)
    }

    fn directories(&self, prefix: &str) -> Result<Vec<String>> {
        let mut names = Vec::new();
        let failed = |error| self.failed(&error);
        for entry in unless_vanished(fs::read_dir(&self.0))
            .map_err(failed)?
            .into_iter()
            .flatten()
        {
            let entry = entry.map_err(failed)?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(prefix) && !entry.file_type().map_err(failed)?.is_file() {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        let path = self.0.join(path);
        let bytes = match range {
            Some(range) => read_range(&path, range),
            None => fs::read(path),
        };
        unless_vanished(bytes.map(Bytes::from)).map_err(|error| self.failed(&error))
    }

    fn write(&self, path: &str, content: BytesList) -> Result<()> {
        let path = self.0.join(path);
        let partial = format!("{:x}.{PARTIAL_EXTENSION}", rand::random::<u32>());
        let write = |file: &mut File| {
            content
                .slice()
                .iter()
                .try_for_each(|bytes| file.write_all(bytes))
        };
        create_durably(path.parent().unwrap_or(&self.0))
            .and_then(|()| write_atomically(&path, &partial, 0o666, Durability::Full, write))
            .map_err(|error| self.failed(&error))
    }

    fn remove(&self, path: &str) -> Result<()> {
        unless_vanished(fs::remove_file(self.0.join(path)))
            .map(drop)
            .map_err(|error| self.failed(&error))
    }
}
