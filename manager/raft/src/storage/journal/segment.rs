//! One file of the journal, named after the number of its first batch. Its header has the number of
//! the oldest segment that was still needed when this one was begun.
//!
//! ```text
//! segment: magic (8) | number of the oldest segment (8) | crc32 of both (4) | batches
//! batch:   crc32 of the rest (4) | bytes of the writes (4) | number (8) | writes
//! write:   put or delete (1) | bytes of the key (4) | bytes of the value (4) | key | value
//! ```

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use nix::fcntl::{FallocateFlags, fallocate};

use crate::{platform::store::Write, storage::files};

const MAGIC: &[u8; 8] = b"muster/2";
/// Space reserved for the next writes. A full disk is noticed before the log needs space that does
/// not exist. Half of it holds a removal behind the largest command.
const RESERVE_BYTES: u64 = 4 << 20;
const HEADER_BYTES: usize = 20;
const BATCH_HEADER_BYTES: usize = 16;
const WRITE_HEADER_BYTES: usize = 9;
const DELETE: u8 = 0;
const PUT: u8 = 1;
const SUFFIX: &str = "log";
/// Name of the next segment until it gets its own.
const PREPARED: &str = "next.tmp";

/// Each key that a batch writes, with the offset and the length of its value. None if the key is
/// deleted.
pub(super) type Batch = Vec<(Vec<u8>, Option<(u64, u32)>)>;

#[derive(Debug)]
pub(super) struct Segment {
    first: u64,
    pub(super) file: Arc<File>,
    /// Size up to the end of the last batch.
    bytes: u64,
    /// End of the space reserved on the disk.
    reserved: u64,
    /// Bytes of the values that no later write has replaced.
    pub(super) valid: u64,
}

impl Segment {
    pub(super) fn first(&self) -> u64 {
        self.first
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Renews the reservation if it can. A file system without reservations has allocated nothing for it.
    pub(super) fn reserved_bytes(&mut self) -> u64 {
        let _ = self.reserve();
        let allocated = self.file.metadata().map_or(0, |found| found.blocks() * 512);
        let disk = nix::sys::statvfs::fstatvfs(&*self.file);
        let free = disk.map_or(0, |disk| {
            disk.blocks_available().saturating_mul(disk.fragment_size())
        });
        allocated
            .saturating_add(free)
            .saturating_sub(self.bytes)
            .min(RESERVE_BYTES)
    }

    pub(super) fn file(&self) -> Arc<File> {
        self.file.clone()
    }

    /// Returns whether the file ends with its last batch.
    pub(super) fn is_whole(&self) -> io::Result<bool> {
        Ok(self.file.metadata()?.len() == self.bytes)
    }

    /// Removes everything after the last batch, including reserved space.
    pub(super) fn cut(&mut self) -> io::Result<()> {
        self.reserved = self.bytes;
        self.file.set_len(self.bytes)
    }

    /// Writes the same batches once more, durably and with no data after them. The data that was
    /// read may exist in memory only: after a failed sync, it is considered written, and no later
    /// sync writes it.
    pub(super) fn write_anew(&mut self, log: &Path) -> io::Result<()> {
        let mut written = vec![0; usize::try_from(self.bytes).expect("it was read whole")];
        self.file.read_exact_at(&mut written, 0)?;
        let path = path(log, self.first);
        let temporary = files::unfinished(&path);
        let copy = create(&temporary).and_then(|file| {
            file.write_all_at(&written, 0)?;
            reserve_after(&file, self.bytes).map(|()| file)
        });
        match copy {
            Ok(file) => {
                self.file = Arc::new(file);
                files::finish(&self.file, &temporary, &path)?;
            }
            // Without room for another file, the batches are written in place. Each sector gets the
            // data that it has, or should have.
            Err(why) => {
                tracing::warn!(error = %why, "no room for a new copy of the last log segment; overwriting it in place");
                self.file.write_all_at(&written, 0)?;
                // Another writer would take the reserved space that a cut frees.
                if !self.is_whole()? {
                    self.cut()?;
                }
                files::make_durable(&self.file)?;
                files::make_names_durable(log)?;
            }
        }
        let _ = self.reserve();
        Ok(())
    }

    /// Names a prepared segment. The name is not durable yet.
    pub(super) fn give_name(mut self, log: &Path, first: u64) -> io::Result<Self> {
        self.first = first;
        fs::rename(log.join(PREPARED), path(log, first))?;
        Ok(self)
    }

    /// Appends a batch. A failure may leave a part of it, and nothing may be appended after that.
    pub(super) fn append(
        &mut self,
        number: u64,
        writes: &[Write],
    ) -> io::Result<Vec<Option<(u64, u32)>>> {
        let mut batch = vec![0; BATCH_HEADER_BYTES];
        let mut locations = Vec::with_capacity(writes.len());
        for write in writes {
            let (kind, key, value): (_, _, &[u8]) = match write {
                Write::Put { key, value } => (PUT, key, value),
                Write::Delete { key } => (DELETE, key, &[]),
            };
            batch.push(kind);
            batch.extend(short(key.len())?.to_be_bytes());
            batch.extend(short(value.len())?.to_be_bytes());
            batch.extend(key);
            locations.push(
                (kind == PUT).then_some((self.bytes + batch.len() as u64, short(value.len())?)),
            );
            batch.extend(value);
        }
        let bytes = short(batch.len() - BATCH_HEADER_BYTES)?;
        batch[4..8].copy_from_slice(&bytes.to_be_bytes());
        batch[8..16].copy_from_slice(&number.to_be_bytes());
        let checksum = crc32fast::hash(&batch[4..]);
        batch[..4].copy_from_slice(&checksum.to_be_bytes());
        self.file.write_all_at(&batch, self.bytes)?;
        self.bytes += batch.len() as u64;
        // Without free space, the rest of the last reservation lasts for a while.
        let _ = self.reserve();
        Ok(locations)
    }

    /// Keeps at least half of the reservation ahead of the writes, if the disk has the space.
    fn reserve(&mut self) -> io::Result<()> {
        if self.bytes + RESERVE_BYTES / 2 <= self.reserved {
            return Ok(());
        }
        reserve_after(&self.file, self.bytes)?;
        self.reserved = self.bytes + RESERVE_BYTES;
        Ok(())
    }
}

fn reserve_after(file: &File, offset: u64) -> io::Result<()> {
    let from = offset.cast_signed();
    let bytes = RESERVE_BYTES.cast_signed();
    match fallocate(file, FallocateFlags::FALLOC_FL_KEEP_SIZE, from, bytes) {
        // Not every file system supports this.
        Ok(()) | Err(nix::errno::Errno::EOPNOTSUPP) => Ok(()),
        Err(why) => Err(why.into()),
    }
}

fn short(bytes: usize) -> io::Result<u32> {
    u32::try_from(bytes)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "a batch of more than 4 GiB"))
}

fn path(log: &Path, first: u64) -> PathBuf {
    // Padded so that the names sort like the numbers.
    log.join(format!("{first:020}.{SUFFIX}"))
}

/// Returns the first numbers of all segments, in order.
pub(super) fn names(log: &Path) -> io::Result<Vec<u64>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(log)? {
        let path = entry?.path();
        if path.extension().is_some_and(|suffix| suffix == SUFFIX) {
            found.extend(
                path.file_stem()
                    .and_then(|name| name.to_str()?.parse::<u64>().ok()),
            );
        }
    }
    found.sort_unstable();
    Ok(found)
}

/// Creates an empty segment with reserved space and without a name.
pub(super) fn prepare(log: &Path, oldest: u64) -> io::Result<Segment> {
    let file = create(&log.join(PREPARED))?;
    let mut header = [MAGIC.as_slice(), &oldest.to_be_bytes()].concat();
    header.extend(crc32fast::hash(&header).to_be_bytes());
    file.write_all_at(&header, 0)?;
    let mut segment = Segment {
        first: 0,
        file: Arc::new(file),
        bytes: HEADER_BYTES as u64,
        reserved: 0,
        valid: 0,
    };
    segment.reserve()?;
    Ok(segment)
}

fn create(path: &Path) -> io::Result<File> {
    File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .open(path)
}

/// Creates the first segment of a journal, which is empty.
pub(super) fn begin(log: &Path) -> io::Result<()> {
    let segment = prepare(log, 1)?;
    files::make_durable(&segment.file)?;
    segment.give_name(log, 1).map(drop)
}

/// Returns the oldest segment that was still needed when this one was begun. None if the header is
/// damaged.
pub(super) fn oldest(log: &Path, first: u64) -> io::Result<Option<u64>> {
    let mut header = [0; HEADER_BYTES];
    match File::open(path(log, first))?.read_exact_at(&mut header, 0) {
        Ok(()) => {}
        Err(why) if why.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(why) => return Err(why),
    }
    let (rest, checksum) = header.split_at(HEADER_BYTES - 4);
    let oldest = rest
        .strip_prefix(MAGIC)
        .map(|oldest| u64::from_be_bytes(oldest.try_into().expect("eight bytes")));
    Ok(oldest.filter(|oldest| {
        *checksum == crc32fast::hash(rest).to_be_bytes() && (1..=first).contains(oldest)
    }))
}

/// Reads a segment up to its first damaged batch.
pub(super) fn read(log: &Path, first: u64) -> io::Result<(Segment, Vec<Batch>)> {
    let file = File::options()
        .read(true)
        .write(true)
        .open(path(log, first))?;
    let written = fs::read(path(log, first))?;
    let mut batches = Vec::new();
    let mut bytes = HEADER_BYTES;
    while let Some(batch) = batch_at(&written, bytes, first + batches.len() as u64) {
        bytes = batch.1;
        batches.push(batch.0);
    }
    Ok((
        Segment {
            first,
            file: Arc::new(file),
            bytes: bytes as u64,
            reserved: 0,
            valid: 0,
        },
        batches,
    ))
}

/// Returns the batch at `start`, and its end.
fn batch_at(written: &[u8], start: usize, number: u64) -> Option<(Batch, usize)> {
    let (header, behind) = written
        .get(start..)?
        .split_first_chunk::<BATCH_HEADER_BYTES>()?;
    let bytes = number_of(&header[4..8])? as usize;
    let writes = behind.get(..bytes)?;
    let end = start + BATCH_HEADER_BYTES + bytes;
    if header[..4] != crc32fast::hash(&written[start + 4..end]).to_be_bytes()
        || header[8..] != number.to_be_bytes()
    {
        return None;
    }
    let mut batch = Vec::new();
    let mut at = 0;
    while at < writes.len() {
        let header = writes.get(at..at + WRITE_HEADER_BYTES)?;
        let key_bytes = number_of(&header[1..5])?;
        let value_bytes = number_of(&header[5..])?;
        at += WRITE_HEADER_BYTES;
        let key = writes.get(at..at + key_bytes as usize)?.to_vec();
        at += key_bytes as usize;
        let place = (start + BATCH_HEADER_BYTES + at) as u64;
        batch.push((key, (header[0] == PUT).then_some((place, value_bytes))));
        at += value_bytes as usize;
    }
    (at == writes.len()).then_some((batch, end))
}

fn number_of(bytes: &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(bytes.try_into().ok()?))
}

/// Removes the segments before `oldest`, the newest of them last, and all unfinished files.
pub(super) fn remove_older(log: &Path, oldest: u64) -> io::Result<()> {
    for first in names(log)?.into_iter().filter(|first| *first < oldest) {
        fs::remove_file(path(log, first))?;
    }
    for entry in fs::read_dir(log)? {
        let path = entry?.path();
        if path
            .extension()
            .is_some_and(|suffix| suffix == files::UNFINISHED)
        {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns batch 1 with these encoded writes and a valid checksum.
    fn framed(writes: &[u8]) -> Vec<u8> {
        let length = short(writes.len()).unwrap().to_be_bytes();
        let rest = [&length[..], &1_u64.to_be_bytes()[..], writes].concat();
        [&crc32fast::hash(&rest).to_be_bytes()[..], &rest[..]].concat()
    }

    #[test]
    fn a_value_that_exceeds_its_batch_is_damage() {
        assert!(batch_at(&framed(b"\x01\0\0\0\x01\0\0\0\x01kv"), 0, 1).is_some());
        assert!(batch_at(&framed(b"\x01\0\0\0\x01\xff\xff\xff\xffkv"), 0, 1).is_none());
    }

    #[test]
    fn fuzz_batches() {
        let put_and_delete = b"\x01\0\0\0\x03\0\0\0\x05keyvalue\0\0\0\0\x03\0\0\0\0key";
        let target = |input: &[u8]| {
            let Some((batch, end)) = batch_at(input, 0, 1) else {
                return false;
            };
            for (offset, length) in batch.into_iter().filter_map(|(_, value)| value) {
                assert!(offset + u64::from(length) <= end as u64);
            }
            true
        };
        muster_fuzz::bytes(&[framed(put_and_delete)], target);
        muster_fuzz::bytes(&[put_and_delete], |writes| target(&framed(writes)));
    }
}
