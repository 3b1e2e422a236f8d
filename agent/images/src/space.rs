//! Keeps layers and imported volumes from filling a disk.
//!
//! The daemon's own data may be on the same disk, and a small compressed archive can hold any amount of content. So
//! writes fail with `ENOSPC` while a reserve is still free.

use std::{
    fs::File,
    io::{self, Read, Write},
    path::PathBuf,
};

use rustix::{fs::statvfs, io::Errno};

/// The reserve is this share of the disk, but at most `RESERVE_BYTES_MAX`.
const RESERVE_PERCENT: u64 = 2;
const RESERVE_BYTES_MAX: u64 = 256 << 20;
/// Maximum number of bytes that are written between two checks of the disk, which other processes also write to.
const UNCHECKED_BYTES_MAX: u64 = 16 << 20;
/// This buffer is larger than that of [`io::copy`], which saves system calls.
const BUFFER_BYTES: usize = 256 << 10;

/// Writes files, and fails before the disk is full.
pub(crate) struct DiskSpaceGuard {
    /// A directory on the disk.
    dir: PathBuf,
    /// Number of bytes that may be written before the next check of the disk.
    granted: u64,
    buffer: Vec<u8>,
}

impl DiskSpaceGuard {
    pub(crate) fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            granted: 0,
            buffer: vec![0; BUFFER_BYTES],
        }
    }

    /// Copies the rest of the input, and returns its length.
    pub(crate) fn copy(&mut self, input: &mut impl Read, file: &mut File) -> io::Result<u64> {
        let mut copied = 0;
        loop {
            let length = input.read(&mut self.buffer)?;
            if length == 0 {
                return Ok(copied);
            }
            self.claim(length as u64)?;
            file.write_all(&self.buffer[..length])?;
            copied += length as u64;
        }
    }

    /// Accounts for bytes that the caller is about to write. Fails if they would use the reserve.
    pub(crate) fn claim(&mut self, bytes: u64) -> io::Result<()> {
        if self.granted < bytes {
            let disk = statvfs(&self.dir)?;
            let reserve = disk.f_blocks * disk.f_frsize / 100 * RESERVE_PERCENT;
            let free = disk.f_bavail * disk.f_frsize;
            self.granted = free
                .saturating_sub(reserve.min(RESERVE_BYTES_MAX))
                .min(UNCHECKED_BYTES_MAX);
        }
        self.granted = self.granted.checked_sub(bytes).ok_or(Errno::NOSPC)?;
        Ok(())
    }
}
