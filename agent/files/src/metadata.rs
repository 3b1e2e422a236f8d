//! Owners, modes, times and extended attributes.

use std::{
    ffi::{OsStr, OsString},
    fs::File,
    io,
    os::unix::{
        ffi::{OsStrExt, OsStringExt},
        fs::MetadataExt,
    },
    path::Path,
};

use rustix::{
    fs::{self, FileType},
    io::Errno,
};
use serde::{Deserialize, Serialize};

use crate::path_of;

/// Each host labels files by its own policy.
pub const SELINUX_LABEL: &[u8] = b"security.selinux";

/// Seconds and nanoseconds since 1970.
pub type FileTime = (i64, u32);

/// What a copy keeps of a file, besides its content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileMetadata {
    /// With the file's type.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub size: u64,
    pub mtime: FileTime,
    pub device: u64,
    pub link_target: OsString,
    pub attributes: Vec<(OsString, Vec<u8>)>,
}

pub fn time(seconds: i64, nanos: i64) -> FileTime {
    (seconds, u32::try_from(nanos).unwrap_or_default())
}

impl FileMetadata {
    /// `handle` is from [`crate::handle`], and `stat` is its status.
    pub fn read(handle: &File, stat: &std::fs::Metadata) -> io::Result<Self> {
        let path = path_of(handle);
        let mut attributes = Vec::new();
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

    pub fn kind(&self) -> FileType {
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
