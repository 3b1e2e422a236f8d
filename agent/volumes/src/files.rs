//! Files below a directory that somebody else controls. A task can replace any of them by a link at any time, so
//! no link is followed.

use std::{
    ffi::{OsStr, OsString},
    fs::File,
    io::{self, ErrorKind},
    os::{
        fd::AsRawFd,
        unix::{
            ffi::{OsStrExt, OsStringExt},
            fs::{FileExt, MetadataExt},
        },
    },
    path::{Component, Path, PathBuf},
};

use muster_types::show;
use rustix::{
    fs::{self, FallocateFlags, FileType, Mode, OFlags},
    io::Errno,
};
use serde::{Deserialize, Serialize};

/// Each host labels files by its own policy.
const SELINUX_LABEL: &[u8] = b"security.selinux";
/// Size of a hole's smallest unit on common file systems.
const PAGE_BYTES: usize = 4 << 10;
/// Room that a copy leaves free, because tasks and the managers' log may share the disk.
const RESERVE_BYTES_MAX: u64 = 256 << 20;
/// Interval between two checks that the disk is not about to be full.
pub(crate) const CHECK_BYTES: usize = 4 << 20;
/// Maximum depth of directories. Each level keeps a descriptor open.
pub(crate) const DEPTH_MAX: usize = 512;

/// Seconds and nanoseconds since 1970.
pub(crate) type FileTime = (i64, u32);

/// What a copy keeps of a file, besides its content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileMetadata {
    /// With the file's type.
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) size: u64,
    pub(crate) mtime: FileTime,
    pub(crate) device: u64,
    pub(crate) link_target: OsString,
    pub(crate) attributes: Vec<(OsString, Vec<u8>)>,
}

pub(crate) fn time(seconds: i64, nanos: i64) -> FileTime {
    (seconds, u32::try_from(nanos).unwrap_or_default())
}

impl FileMetadata {
    /// `handle` is from [`handle`], and `stat` is its status.
    pub(crate) fn read(handle: &File, stat: &std::fs::Metadata) -> io::Result<Self> {
        let (path, mut attributes) = (path_of(handle), Vec::new());
        for name in attribute_names(&path)? {
            match sized(|buffer| fs::getxattr(&path, &name, buffer)) {
                Ok(value) => attributes.push((name, value)),
                Err(Errno::NODATA) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let link_target = if stat.is_symlink() {
            fs::readlinkat(handle, "", Vec::new())?.into_bytes()
        } else {
            Vec::new()
        };
        Ok(Self {
            mode: stat.mode(),
            uid: stat.uid(),
            gid: stat.gid(),
            size: if stat.is_file() { stat.len() } else { 0 },
            mtime: time(stat.mtime(), stat.mtime_nsec()),
            device: stat.rdev(),
            link_target: OsString::from_vec(link_target),
            attributes,
        })
    }

    pub(crate) fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.mode)
    }
}

/// Calls a function that fails with `ERANGE` if its buffer is too small.
fn sized(read: impl Fn(&mut [u8]) -> Result<usize, Errno>) -> Result<Vec<u8>, Errno> {
    /// The kernel's limit for an extended attribute, and for the list of their names.
    const BYTES_MAX: usize = 64 << 10;
    let fill = |buffer: &mut [u8]| read(buffer).map(|length| buffer[..length].to_vec());
    match fill(&mut [0; 256]) {
        Err(Errno::RANGE) => fill(&mut vec![0; BYTES_MAX]),
        result => result,
    }
}

pub(crate) fn attribute_names(path: &Path) -> io::Result<Vec<OsString>> {
    let names = match sized(|buffer| fs::listxattr(path, buffer)) {
        Err(Errno::NOTSUP) => Vec::new(),
        names => names?,
    };
    let names = names
        .split(|byte| *byte == 0)
        .filter(|name| !name.is_empty() && *name != SELINUX_LABEL);
    Ok(names
        .map(|name| OsStr::from_bytes(name).to_owned())
        .collect())
}

/// Refers to an entry of a directory without opening it, because opening a device or a FIFO has effects.
pub(crate) fn handle(directory: &File, name: &OsStr) -> io::Result<File> {
    Ok(fs::openat(
        directory,
        name,
        OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
        Mode::empty(),
    )?
    .into())
}

/// As [`handle`], for a relative path of any length.
pub(crate) fn handle_below(root: &File, path: &Path) -> io::Result<File> {
    path.components()
        .try_fold(root.try_clone()?, |directory, component| match component {
            Component::Normal(name) => handle(&directory, name),
            _ => Err(io::Error::new(
                ErrorKind::InvalidData,
                "the path leads outside of the volume",
            )),
        })
}

/// Returns a path that leads to exactly this file, even if it is a link.
pub(crate) fn path_of(handle: &File) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", handle.as_raw_fd()))
}

/// Adds the path within the volume to an error of the operating system.
pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| match error.raw_os_error() {
        Some(_) => io::Error::new(
            error.kind(),
            format!("{:?}: {error}", Path::new("/").join(path).as_os_str()),
        ),
        None => error,
    }
}

/// Writes all pages that have other bytes than zeros.
pub(crate) fn write_sparse(
    bytes: &[u8],
    offset: u64,
    mut write: impl FnMut(u64, &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut start = 0;
    let zeros = bytes
        .chunks(PAGE_BYTES)
        .enumerate()
        .filter(|(_, page)| **page == [0; PAGE_BYTES][..page.len()]);
    for end in zeros
        .map(|(index, _)| index * PAGE_BYTES)
        .chain([bytes.len()])
    {
        if start < end {
            write(offset + start as u64, &bytes[start..end])?;
        }
        start = end + PAGE_BYTES;
    }
    Ok(())
}

pub(crate) fn punch_hole(file: &File, offset: u64, length: usize) -> io::Result<()> {
    match fs::fallocate(
        file,
        FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
        offset,
        length as u64,
    ) {
        Err(Errno::NOTSUP) => file.write_all_at(&vec![0; length], offset),
        result => Ok(result?),
    }
}

/// `or` is another way out than making room.
pub(crate) fn check_room(directory: &File, bytes: u64, or: &str) -> io::Result<()> {
    let disk = fs::fstatvfs(directory)?;
    let reserve = (disk.f_blocks.saturating_mul(disk.f_frsize) / 20).min(RESERVE_BYTES_MAX);
    let free = disk
        .f_bavail
        .saturating_mul(disk.f_frsize)
        .saturating_sub(reserve);
    if bytes <= free {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "the copy needs {} more, and the disk has room for {}; make room there, or {or}",
        show::bytes(bytes),
        show::bytes(free)
    )))
}
