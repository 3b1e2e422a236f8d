//! The daily comparison of both sides of a standby copy with the hashes in the manifest.
//!
//! A pass trusts the `ctime` of a settled file, and trusts the standby's disk. This comparison finds what either has
//! hidden, and makes the next pass repair it. Reading everything at once would delay the rounds. So each range of a
//! file belongs to one second of the day, and a round compares the ranges whose seconds have passed.

use std::{
    fs::File,
    io::{self, ErrorKind},
    ops::Range,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use muster_files as files;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{BLOCK_BYTES, HASHES_MAX, Message, block_length};
use crate::source::{Entry, hash_block};

pub(super) const DAY_SECONDS: u64 = 86_400;

/// The sender's part of the comparison, for one volume.
pub(super) struct Comparison<'a> {
    pub(super) volume: usize,
    pub(super) root: &'a File,
    pub(super) seed: u64,
    /// Seconds since 1970.
    pub(super) seconds: &'a Range<u64>,
    /// Sends a message to the receiver, and returns the response.
    pub(super) request: &'a mut dyn FnMut(&Message) -> io::Result<bool>,
}

/// Returns whether the file below `root` can be read, and has this size and these blocks.
pub(super) fn has_blocks(
    root: &File,
    path: &Path,
    size: u64,
    blocks: &[(u64, u128)],
    seed: u64,
) -> bool {
    let compared = files::handle_below(root, path).and_then(|handle| {
        let stat = handle.metadata()?;
        if !stat.is_file() || stat.len() != size {
            return Ok(false);
        }
        let file = File::open(files::path_of(&handle))?;
        let mut buffer = vec![0; BLOCK_BYTES];
        for (offset, hash) in blocks {
            let length = block_length(*offset, size).ok_or(ErrorKind::InvalidInput)?;
            file.read_exact_at(&mut buffer[..length], *offset)?;
            if hash_block(&buffer[..length], seed) != hash.to_le_bytes() {
                return Ok(false);
            }
        }
        Ok(true)
    });
    compared.unwrap_or(false)
}

/// Compares the ranges that are due in the files below a directory. `path` is the directory's path in the volume.
pub(super) fn directory(
    comparison: &mut Comparison<'_>,
    entry: &mut Entry,
    path: &mut PathBuf,
) -> io::Result<()> {
    for child in &mut entry.children {
        path.push(&child.name);
        comparison.file(child, path)?;
        directory(comparison, child, path)?;
        path.pop();
    }
    Ok(())
}

impl Comparison<'_> {
    fn is_due(&self, file_id: u64, range_index: usize) -> bool {
        let second = xxh3_64_with_seed(&range_index.to_le_bytes(), file_id) % DAY_SECONDS;
        let wait = (second + DAY_SECONDS - self.seconds.start % DAY_SECONDS) % DAY_SECONDS;
        self.seconds.contains(&(self.seconds.start + wait))
    }

    fn file(&mut self, entry: &mut Entry, path: &Path) -> io::Result<()> {
        let size = entry.metadata.size;
        for (index, range) in entry.blocks.chunks(HASHES_MAX).enumerate() {
            if !self.is_due(entry.id, index) {
                continue;
            }
            let blocks: Vec<(u64, u128)> = range
                .iter()
                .map(|(offset, hash)| (*offset, u128::from_le_bytes(*hash)))
                .collect();
            // The next pass reads a file that is not settled.
            entry.is_settled =
                entry.is_settled && has_blocks(self.root, path, size, &blocks, self.seed);
            let message = Message::Compare {
                volume: self.volume,
                path: path.into(),
                size,
                blocks,
            };
            if !(self.request)(&message)? {
                // The standby has no usable copy of the file, so the next pass replaces it.
                entry.id = 0;
                entry.is_settled = false;
                break;
            }
        }
        Ok(())
    }
}
