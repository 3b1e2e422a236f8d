//! Files that are either new and complete, or as they were.

use std::{
    io::{self, Write},
    path::Path,
};

use muster_files::{Durability, write_atomically};

/// Writes a file that only the daemon's user can read. It is on disk when this function returns.
pub(crate) fn write_durably(path: &Path, bytes: &[u8]) -> io::Result<()> {
    write_atomically(path, "tmp", 0o600, Durability::Full, |file| {
        file.write_all(bytes)
    })
}
