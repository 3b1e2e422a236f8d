//! Refers to files without following links.

use std::{
    ffi::OsStr,
    fs::File,
    io::{self, ErrorKind},
    os::fd::AsRawFd,
    path::{Component, Path, PathBuf},
};

use rustix::fs::{self, Mode, OFlags};

/// Maximum depth of directories. Each level keeps a descriptor open.
pub const DEPTH_MAX: usize = 512;

/// Refers to an entry of a directory without opening it, because opening a device or a FIFO has effects.
pub fn handle(directory: &File, name: &OsStr) -> io::Result<File> {
    Ok(fs::openat(
        directory,
        name,
        OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
        Mode::empty(),
    )?
    .into())
}

/// As [`handle`], for a relative path of any length.
pub fn handle_below(root: &File, path: &Path) -> io::Result<File> {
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
pub fn path_of(handle: &File) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", handle.as_raw_fd()))
}

/// Adds an absolute path, or one within a volume, to an error of the operating system.
pub fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| match error.raw_os_error() {
        Some(_) => io::Error::new(
            error.kind(),
            format!("{:?}: {error}", Path::new("/").join(path).as_os_str()),
        ),
        None => error,
    }
}
