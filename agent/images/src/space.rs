//! Free space on the disk of the store. The daemon's own data may be on the same disk.

use std::{
    fs::File,
    io::{self, Read, Write},
    path::PathBuf,
};

use rustix::{fs::statvfs, io::Errno};

/// Space that images leave free for everything else on the disk, and its maximum share.
const RESERVE_MAX: u64 = 256 << 20;
const RESERVE_PERCENT: u64 = 2;
/// Maximum number of bytes that are written between two checks of the disk. Others write, too.
const STEP_MAX: u64 = 16 << 20;
/// Fewer system calls than with the buffer of [`io::copy`].
const BUFFER: usize = 256 << 10;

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
            buffer: vec![0; BUFFER],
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
            self.take(length as u64)?;
            file.write_all(&self.buffer[..length])?;
            copied += length as u64;
        }
    }

    /// Fails if so many more bytes would use the reserve.
    pub(crate) fn take(&mut self, bytes: u64) -> io::Result<()> {
        if self.granted < bytes {
            let disk = statvfs(&self.dir)?;
            let reserve = disk.f_blocks * disk.f_frsize / 100 * RESERVE_PERCENT;
            let free = disk.f_bavail * disk.f_frsize;
            self.granted = free.saturating_sub(reserve.min(RESERVE_MAX)).min(STEP_MAX);
        }
        self.granted = self.granted.checked_sub(bytes).ok_or(Errno::NOSPC)?;
        Ok(())
    }
}
