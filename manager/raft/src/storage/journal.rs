//! The store as a journal: batches one after the other in files called segments, and a map in
//! memory with the location of each key's value.
//!
//! Synced data is never overwritten. A sync only covers the newest segment, because a segment is
//! begun only once everything before it is on the disk. So a power loss can only tear the end of
//! the newest segment, and the torn part was never acknowledged. Opening a journal reads
//! everything, and changes nothing before the contents have proved whole.
//!
//! Batches are numbered consecutively. After each sync, the number reached goes into a separate
//! file, the [`super::watermark`]. A journal that ends before that number has lost acknowledged
//! writes, which is more than a torn end.
//!
//! The oldest segments are deleted once little of their data is valid. That data is first written
//! again at the end of the journal.

mod segment;

use std::{
    collections::{BTreeMap, VecDeque},
    fs::{self, File},
    io,
    ops::Bound::{Excluded, Included},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
    thread,
    time::{Duration, Instant},
};

use muster_types::lock::MutexExt;

use self::segment::Segment;
use crate::{
    platform::{
        open_error::OpenError,
        store::{Pair, Store, Write},
    },
    storage::{files, watermark::Watermark},
};

pub(super) const LOG: &str = "log";
pub(super) const MARKER_GONE: &str = "its file STORE is gone";
/// A segment that reaches this size is followed by a new one.
const SEGMENT_BYTES: u64 = 8 << 20;
/// The oldest segment is deleted if its valid values take at most one part in this many of a
/// segment. These values are written again before.
const MOVED_SHARE: u64 = 32;
/// The oldest segment is also deleted if the journal exceeds twice the size of its valid values by
/// this many segments.
const SPARE_SEGMENTS: u64 = 4;
/// After a failure to begin a segment, one part in this many of a segment is written before the
/// next attempt.
const RETRY_SHARE: u64 = 8;
/// Maximum number of syncs of the newest segment before it gets a successor, while others keep
/// writing to it.
const BEGIN_ATTEMPTS: usize = 3;
/// Maximum time to wait for the lock on a store. Replication releases a store only after its last
/// call has returned. A forked child of this process releases it only after its `exec`.
const LET_GO_MAX: Duration = Duration::from_secs(2);
const LET_GO_POLL: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub struct Journal {
    log: PathBuf,
    /// Kept open for its lock.
    _dir: File,
    segment_bytes: u64,
    /// Locked before `contents`.
    syncs: Mutex<Syncs>,
    /// Never locked during a sync, because reads and writes wait for this lock on the runtime's
    /// threads.
    contents: Mutex<Contents>,
}

#[derive(Debug)]
struct Syncs {
    watermark: Watermark,
    /// Size that the newest segment must reach before it gets a successor.
    hold_bytes: u64,
}

#[derive(Debug, Default)]
struct Contents {
    /// Ordered by age. The last one is written to.
    segments: VecDeque<Segment>,
    values: BTreeMap<Vec<u8>, ValueLocation>,
    /// Number of the last batch.
    number: u64,
    /// A write has failed. The data after the last batch is unknown since then.
    failed: bool,
}

/// Location of a value.
#[derive(Clone, Copy, Debug)]
struct ValueLocation {
    /// Number of the segment's first batch.
    segment: u64,
    offset: u64,
    bytes: u32,
}

impl Journal {
    /// Creates an empty store, or accepts one that was created but never written to.
    pub(crate) fn create(dir: &Path) -> Result<(), OpenError> {
        let unusable = |source| OpenError::Unusable {
            path: dir.to_owned(),
            source,
        };
        // A store that has lost its marker is left untouched.
        if Watermark::open(dir).is_ok_and(|watermark| watermark.reached() > 0) {
            return Err(OpenError::damaged(dir, MARKER_GONE));
        }
        let log = dir.join(LOG);
        fs::create_dir_all(&log).map_err(unusable)?;
        if segment::names(&log).map_err(unusable)?.is_empty() {
            segment::begin(&log).map_err(unusable)?;
        }
        files::make_names_durable(&log).map_err(unusable)?;
        if read_all(dir)?.number > 0 {
            return Err(OpenError::damaged(dir, MARKER_GONE));
        }
        Watermark::create(dir).map_err(unusable)
    }

    /// Reads everything and changes nothing, not even the torn end of the newest segment.
    pub(crate) fn inspect(dir: &Path) -> Result<Self, OpenError> {
        Self::inspect_segments(dir, SEGMENT_BYTES)
    }

    fn inspect_segments(dir: &Path, segment_bytes: u64) -> Result<Self, OpenError> {
        let log = dir.join(LOG);
        let locked = lock(dir, &log)?;
        let watermark = Watermark::open(dir)?;
        let contents = read_all(dir)?;
        let number = contents.number;
        let reached = watermark.reached();
        if number < reached {
            let what = format!(
                "writes that were acknowledged are missing from its log (it ends at {number} of {reached})"
            );
            return Err(OpenError::Damaged {
                path: dir.to_owned(),
                what,
            });
        }
        let syncs = Mutex::new(Syncs {
            watermark,
            hold_bytes: 0,
        });
        Ok(Self {
            log,
            _dir: locked,
            segment_bytes,
            syncs,
            contents: Mutex::new(contents),
        })
    }

    /// Opens the store after checking that its contents are whole.
    pub fn open(dir: &Path) -> Result<Self, OpenError> {
        Self::open_with(dir, SEGMENT_BYTES)
    }

    pub(super) fn open_with(dir: &Path, segment_bytes: u64) -> Result<Self, OpenError> {
        let journal = Self::inspect_segments(dir, segment_bytes)?;
        journal.mend().map_err(|source| OpenError::Unusable {
            path: dir.to_owned(),
            source,
        })?;
        Ok(journal)
    }

    /// Cuts off a torn end so that no part of it appears after the next writes. From here on, the
    /// remaining data and the name of its file count as durable. Only then can the segments that it
    /// replaced be deleted.
    fn mend(&self) -> io::Result<()> {
        let mut contents = self.contents();
        contents.newest().write_anew(&self.log)?;
        segment::remove_older(&self.log, contents.segments[0].first())
    }

    fn contents(&self) -> MutexGuard<'_, Contents> {
        self.contents.locked()
    }

    fn syncs(&self) -> MutexGuard<'_, Syncs> {
        self.syncs.locked()
    }

    /// Syncs the newest segment and returns the number of the last batch that this covers. Other
    /// writes continue meanwhile.
    fn sync_newest(&self) -> io::Result<u64> {
        let (file, number) = {
            let contents = self.contents();
            contents.check()?;
            (newest(&contents.segments).file(), contents.number)
        };
        files::make_durable(&file)?;
        Ok(number)
    }

    /// Begins the next segment and deletes those before `oldest`. Returns false, without a new
    /// segment, if others kept writing.
    fn go_on(&self, next: Segment, oldest: u64) -> io::Result<bool> {
        files::make_durable(&next.file)?;
        self.contents().move_older(oldest)?;
        for _ in 0..BEGIN_ATTEMPTS {
            self.contents().newest().cut()?;
            let synced = self.sync_newest()?;
            let mut contents = self.contents();
            // Only the newest segment may be torn.
            if contents.number == synced {
                contents
                    .segments
                    .push_back(next.give_name(&self.log, synced + 1)?);
                drop(contents);
                files::make_names_durable(&self.log)?;
                self.contents()
                    .segments
                    .retain(|segment| segment.first() >= oldest);
                segment::remove_older(&self.log, oldest)?;
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Contents {
    fn newest(&mut self) -> &mut Segment {
        self.segments.back_mut().expect("there is always one")
    }

    fn check(&self) -> io::Result<()> {
        if self.failed {
            Err(io::Error::other("an earlier write to the log failed"))
        } else {
            Ok(())
        }
    }

    fn write(&mut self, batch: &[Write]) -> io::Result<()> {
        self.check()?;
        let number = self.number + 1;
        let segment = self.newest();
        let first = segment.first();
        let appended = segment.append(number, batch);
        self.failed = appended.is_err();
        let locations = appended?;
        self.number = number;
        self.take(first, batch.iter().map(Write::key).zip(locations));
        Ok(())
    }

    /// Records the locations of a batch's values, in the order of the batch. None stands for a
    /// deleted key.
    fn take<'a>(
        &mut self,
        segment: u64,
        locations: impl Iterator<Item = (&'a [u8], Option<(u64, u32)>)>,
    ) {
        for (key, place) in locations {
            let was = match place {
                Some((offset, bytes)) => self.values.insert(
                    key.to_vec(),
                    ValueLocation {
                        segment,
                        offset,
                        bytes,
                    },
                ),
                None => self.values.remove(key),
            };
            if let Some((_, bytes)) = place {
                self.segment(segment).valid += u64::from(bytes);
            }
            if let Some(was) = was {
                self.segment(was.segment).valid -= u64::from(was.bytes);
            }
        }
    }

    fn segment(&mut self, first: u64) -> &mut Segment {
        let place = self
            .segments
            .binary_search_by_key(&first, Segment::first)
            .expect("a segment with values is kept");
        &mut self.segments[place]
    }

    fn found(&self, place: ValueLocation) -> LocatedValue {
        let found = self
            .segments
            .binary_search_by_key(&place.segment, Segment::first);
        let file = self.segments[found.expect("a segment with values is kept")].file();
        LocatedValue {
            file,
            offset: place.offset,
            bytes: place.bytes,
        }
    }

    /// Returns the future oldest segment if it is time to begin another one: the newest segment is
    /// long, or much can be deleted.
    fn due(&self, segment_bytes: u64, hold_bytes: u64) -> Option<u64> {
        let valid: u64 = self.segments.iter().map(|segment| segment.valid).sum();
        let mut written: u64 = self.segments.iter().map(Segment::bytes).sum();
        let mut dead = 0;
        let mut oldest = self.segments[0].first();
        for (segment, next) in self.segments.iter().zip(self.segments.iter().skip(1)) {
            let few = segment.valid <= segment_bytes / MOVED_SHARE;
            if !few && written < 2 * valid + SPARE_SEGMENTS * segment_bytes {
                break;
            }
            written -= segment.bytes();
            dead += if few { segment.bytes() } else { 0 };
            oldest = next.first();
        }
        let newest = newest(&self.segments).bytes();
        (newest >= hold_bytes && newest.max(dead) >= segment_bytes).then_some(oldest)
    }

    /// Writes the valid values before segment `oldest` again. Writes an empty batch if there are
    /// none, because the next segment needs a name of its own.
    fn move_older(&mut self, oldest: u64) -> io::Result<()> {
        let mut moved = Vec::new();
        for (key, place) in self
            .values
            .iter()
            .filter(|(_, place)| place.segment < oldest)
        {
            moved.push(Write::Put {
                key: key.clone(),
                value: self.found(*place).read()?,
            });
        }
        self.write(&moved)
    }
}

/// A located value. It stays readable even if the name of its segment is deleted meanwhile.
#[derive(Debug)]
struct LocatedValue {
    file: Arc<File>,
    offset: u64,
    bytes: u32,
}

impl LocatedValue {
    fn read(&self) -> io::Result<Vec<u8>> {
        let mut value = vec![0; self.bytes as usize];
        self.file.read_exact_at(&mut value, self.offset)?;
        Ok(value)
    }
}

impl Store for Journal {
    fn reserved_bytes(&self) -> u64 {
        self.contents().newest().reserved_bytes()
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let found = {
            let contents = self.contents();
            contents.values.get(key).map(|place| contents.found(*place))
        };
        found.map(|found| found.read()).transpose()
    }

    fn range(&self, from: &[u8], to: &[u8], bytes_max: usize) -> io::Result<Vec<Pair>> {
        let mut found = Vec::new();
        let mut bytes = 0;
        {
            let contents = self.contents();
            for (key, place) in contents
                .values
                .range::<[u8], _>((Included(from), Excluded(to)))
            {
                bytes += place.bytes as usize;
                found.push((key.clone(), contents.found(*place)));
                if bytes >= bytes_max {
                    break;
                }
            }
        }
        found
            .into_iter()
            .map(|(key, found)| Ok((key, found.read()?)))
            .collect()
    }

    fn keys(&self, from: &[u8], to: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        let contents = self.contents();
        Ok(contents
            .values
            .range::<[u8], _>((Included(from), Excluded(to)))
            .map(|(key, _)| key.clone())
            .collect())
    }

    fn write(&self, batch: Vec<Write>) -> io::Result<()> {
        self.contents().write(&batch)
    }

    fn make_durable(&self) -> io::Result<()> {
        let mut syncs = self.syncs();
        let number = self.sync_newest()?;
        syncs.watermark.set(number)
    }

    fn tidy_up(&self) -> io::Result<()> {
        let mut syncs = self.syncs();
        let Some(oldest) = self.contents().due(self.segment_bytes, syncs.hold_bytes) else {
            return Ok(());
        };
        let begun = match segment::prepare(&self.log, oldest) {
            Ok(next) => self.go_on(next, oldest)?,
            Err(why) => {
                // Everything is durable as it is, and the current segment has reserved space.
                tracing::warn!(error = %why, "a new log segment could not be created; the last one stays in use");
                false
            }
        };
        let written = newest(&self.contents().segments).bytes();
        syncs.hold_bytes = if begun {
            0
        } else {
            written + self.segment_bytes / RETRY_SHARE
        };
        Ok(())
    }
}

fn newest(segments: &VecDeque<Segment>) -> &Segment {
    segments.back().expect("there is always one")
}

/// Locks the log's directory, which no other process may use.
fn lock(dir: &Path, log: &Path) -> Result<File, OpenError> {
    let file = File::open(log).map_err(|why| match why.kind() {
        io::ErrorKind::NotFound => OpenError::damaged(dir, "its log is gone"),
        _ => OpenError::Unusable {
            path: dir.to_owned(),
            source: why,
        },
    })?;
    let began = Instant::now();
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(fs::TryLockError::WouldBlock) if began.elapsed() < LET_GO_MAX => {
                thread::sleep(LET_GO_POLL)
            }
            Err(fs::TryLockError::WouldBlock) => {
                return Err(OpenError::InUse {
                    path: dir.to_owned(),
                });
            }
            Err(fs::TryLockError::Error(source)) => {
                return Err(OpenError::Unusable {
                    path: dir.to_owned(),
                    source,
                });
            }
        }
    }
}

/// Reads all segments that are needed. They must follow each other without a gap.
fn read_all(dir: &Path) -> Result<Contents, OpenError> {
    let unusable = |source| OpenError::Unusable {
        path: dir.to_owned(),
        source,
    };
    let log = dir.join(LOG);
    let names = segment::names(&log).map_err(unusable)?;
    let Some(last) = names.last() else {
        return Err(OpenError::damaged(dir, "its log is gone"));
    };
    let oldest = segment::oldest(&log, *last).map_err(unusable)?;
    let oldest = oldest.ok_or_else(|| OpenError::damaged(dir, "its log cannot be read"))?;
    let mut contents = Contents {
        number: oldest - 1,
        ..Contents::default()
    };
    for first in names.iter().copied().filter(|first| *first >= oldest) {
        if first != contents.number + 1 {
            return Err(OpenError::damaged(
                dir,
                format!("its log skips from batch {} to {first}", contents.number),
            ));
        }
        let (segment, batches) = segment::read(&log, first).map_err(unusable)?;
        let whole = segment.is_whole().map_err(unusable)?;
        contents.segments.push_back(segment);
        contents.number += batches.len() as u64;
        for batch in &batches {
            contents.take(first, batch.iter().map(|(key, place)| (&**key, *place)));
        }
        if !whole && first != *last {
            return Err(OpenError::damaged(
                dir,
                format!("its log cannot be read beyond batch {}", contents.number),
            ));
        }
    }
    if contents.segments.is_empty() {
        Err(OpenError::damaged(dir, "its log is gone"))
    } else {
        Ok(contents)
    }
}

#[cfg(test)]
mod tests;
