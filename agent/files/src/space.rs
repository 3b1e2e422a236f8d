//! Holes in files, and room on the disk.

use std::{error::Error, fmt, fs::File, io, os::unix::fs::FileExt};

use muster_types::show;
use rustix::{
    fs::{self, FallocateFlags},
    io::Errno,
};

/// Size of a hole's smallest unit on common file systems.
const PAGE_BYTES: usize = 4 << 10;
/// Room that a copy leaves free, because tasks and the managers' log may share the disk.
const RESERVE_BYTES_MAX: u64 = 256 << 20;
/// Interval between two checks that the disk is not about to be full.
pub const CHECK_BYTES: usize = 4 << 20;

/// The error of [`check_room`], with its message.
#[derive(Debug)]
struct NoRoomError(String);

impl fmt::Display for NoRoomError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl Error for NoRoomError {}

/// Returns whether the error comes from a full disk, or from [`check_room`].
#[must_use]
pub fn is_disk_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    ) || error
        .get_ref()
        .is_some_and(|inner| inner.is::<NoRoomError>())
}

/// Writes all pages that have other bytes than zeros.
pub fn write_sparse(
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

pub fn punch_hole(file: &File, offset: u64, length: usize) -> io::Result<()> {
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
pub fn check_room(directory: &File, bytes: u64, or: &str) -> io::Result<()> {
    let disk = fs::fstatvfs(directory)?;
    let reserve = (disk.f_blocks.saturating_mul(disk.f_frsize) / 20).min(RESERVE_BYTES_MAX);
    let free = disk
        .f_bavail
        .saturating_mul(disk.f_frsize)
        .saturating_sub(reserve);
    if bytes <= free {
        return Ok(());
    }
    Err(io::Error::other(NoRoomError(format!(
        "the copy needs {} more, and the disk has room for {}; make room there, or {or}",
        show::bytes(bytes),
        show::bytes(free)
    ))))
}
