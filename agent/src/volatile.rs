//! Files in the agent's directory that need not outlast the host's kernel: the stamps for the guard, and the list of
//! frozen containers.
//!
//! While the disk rejects writes after a failure, such a file is kept in memory. The guard would otherwise read an old
//! lease, and stop or freeze tasks that may run. All functions block.

use std::{
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

/// The daemon's runtime directory, which only root can write to.
const MEMORY_DIR: &str = "/run/muster";

/// Several daemons on one host have different paths, and so different files in memory.
fn in_memory(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let key = crc32fast::hash(path.as_os_str().as_encoded_bytes());
    Path::new(MEMORY_DIR).join(format!("volatile-{key:08x}"))
}

/// Calls `write` with the path, or with that of the file in memory if the disk has failed.
pub(crate) fn write(path: &Path, write: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    let Err(error) = write(path) else {
        let _ = fs::remove_file(in_memory(path));
        return Ok(());
    };
    let has_disk_failed = error.kind() == ErrorKind::ReadOnlyFilesystem
        || error.raw_os_error() == Some(nix::libc::EIO);
    if has_disk_failed && write(&in_memory(path)).is_ok() {
        return Ok(());
    }
    Err(error)
}

/// Returns what was written last.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    fs::read_to_string(in_memory(path)).or_else(|_| fs::read_to_string(path))
}

pub(crate) fn remove(path: &Path) {
    let _ = fs::remove_file(path);
    let _ = fs::remove_file(in_memory(path));
}
