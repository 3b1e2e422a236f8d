//! The container's output in files of limited size.
//!
//! Each record is a line: the time since the Unix epoch, the stream, `F` for the end of a line or `P` if
//! it goes on in the next record, and the text. The newest file is `log`, the one before it `log.1`.
//! A file that follows a rotation begins with a header, so a reader can detect that it has missed a file.

mod read;

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

pub use read::{Line, Reader};
use rustix::{
    fs::{FallocateFlags, fallocate},
    io::Errno,
};

use crate::LogLimits;

/// Maximum length of a record's text. Docker Engine has the same.
const TEXT_BYTES_MAX: usize = 16 * 1024;
/// Disk space is allocated ahead of the records in steps of this size.
const RESERVE_STEP: u64 = 16 * 1024;
/// Of that space, so much stays free for the notice about lost lines.
const NOTICE_BYTES: u64 = 256;
const NAME: &str = "log";
/// The rest of this line is the time of the previous file's last record, in nanoseconds.
const HEADER: &str = "# continues after ";
/// Names of the streams in records.
const STREAMS: [&str; 2] = ["out", "err"];

fn path(dir: &Path, age: u32) -> PathBuf {
    match age {
        0 => dir.join(NAME),
        age => dir.join(format!("{NAME}.{age}")),
    }
}

/// Returns the file that the container in this directory writes to.
#[must_use]
pub fn newest_log(dir: &Path) -> PathBuf {
    path(dir, 0)
}

pub(crate) struct Writer {
    dir: PathBuf,
    limits: LogLimits,
    file: Option<File>,
    written: u64,
    /// End of the allocated space.
    reserved: u64,
    /// The file has its maximum size, and the disk had no room for the next one.
    must_turn: bool,
    /// Begun line of each stream.
    held: [Vec<u8>; 2],
    /// Rest of the record at which a write failed. A follower may have read its beginning, which must stay.
    unwritten: Vec<u8>,
    /// Dropped records that no notice has reported yet.
    lost: usize,
    /// Time of the last record that was not dropped.
    last_time: u64,
}

impl Writer {
    pub(crate) fn open(dir: &Path, limits: LogLimits) -> io::Result<Self> {
        let file = match limits.files {
            0 => None,
            _ => Some(append(&path(dir, 0))?),
        };
        let written = match &file {
            Some(file) => file.metadata()?.len(),
            None => 0,
        };
        Ok(Self {
            dir: dir.to_owned(),
            limits,
            reserved: file
                .as_ref()
                .and_then(|file| reserve(file, written, 0))
                .unwrap_or(0),
            file,
            written,
            must_turn: false,
            held: Default::default(),
            unwritten: Vec::new(),
            lost: 0,
            last_time: 0,
        })
    }

    /// Writes the complete lines. `stream` is an index of [`STREAMS`].
    pub(crate) fn take(&mut self, stream: usize, bytes: &[u8]) {
        if self.file.is_none() {
            return;
        }
        self.retry();
        let mut records = Vec::with_capacity(bytes.len() + 64);
        let held = &mut self.held[stream];
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            let mut rest = piece;
            while !rest.is_empty() {
                let space = TEXT_BYTES_MAX - held.len();
                let (now, later) = rest.split_at(rest.len().min(space));
                held.extend_from_slice(now);
                rest = later;
                if held.ends_with(b"\n") || held.len() == TEXT_BYTES_MAX {
                    record(&mut records, stream, held);
                    held.clear();
                }
            }
        }
        self.write(&records);
    }

    /// Writes unterminated lines, and the last notice.
    pub(crate) fn finish(&mut self) {
        self.retry();
        for stream in 0..STREAMS.len() {
            let held = std::mem::take(&mut self.held[stream]);
            if !held.is_empty() {
                let mut records = Vec::new();
                record(&mut records, stream, &held);
                self.write(&records);
            }
        }
        self.report_loss();
    }

    pub(crate) fn is_stalled(&self) -> bool {
        !self.unwritten.is_empty() || self.lost > 0
    }

    fn make_room(&mut self, bytes: u64) -> bool {
        let end = self.written + bytes + NOTICE_BYTES;
        if end > self.reserved
            && let Some(file) = &self.file
        {
            self.reserved = reserve(file, self.written, bytes).unwrap_or(self.reserved);
        }
        end <= self.reserved && !self.must_turn
    }

    /// Completes a failed write, and reports the lines that were dropped since.
    pub(crate) fn retry(&mut self) {
        let unwritten = std::mem::take(&mut self.unwritten);
        self.store(&unwritten);
        if self.must_turn {
            self.must_turn = !self.turn();
        }
        if self.lost > 0 && self.make_room(RESERVE_STEP) {
            self.report_loss();
        }
    }

    fn report_loss(&mut self) {
        if !self.unwritten.is_empty() || self.lost == 0 {
            return;
        }
        let lost = std::mem::take(&mut self.lost);
        let lines = if lost == 1 { "line was" } else { "lines were" };
        let text = format!("muster: {lost} {lines} lost, because the disk was full or failed\n");
        let mut notice = Vec::new();
        record(&mut notice, 1, text.as_bytes());
        // A rotation could stall at its header and drop the notice.
        self.store_records(&notice);
    }

    /// Never fails the container: a full disk costs lines.
    fn write(&mut self, records: &[u8]) {
        let length = u64::try_from(records.len()).unwrap_or(u64::MAX);
        let is_full =
            self.written > 0 && self.written.saturating_add(length) > self.limits.file_bytes;
        if is_full && length > 0 && !self.is_stalled() {
            self.must_turn = !self.turn();
        }
        if !self.is_stalled() && self.make_room(length) {
            self.store_records(records);
        } else {
            self.lost += split_records(records).count();
        }
    }

    fn store_records(&mut self, records: &[u8]) {
        let (kept, dropped) = records.split_at(self.store(records));
        self.lost += split_records(dropped).count();
        if let Some(last) = split_records(kept).next_back().and_then(read::parse) {
            self.last_time = last.time;
        }
    }

    /// Returns how many of the bytes are now in the file or in `unwritten`.
    fn store(&mut self, bytes: &[u8]) -> usize {
        if !self.unwritten.is_empty() {
            return 0;
        }
        let Some(file) = &mut self.file else { return 0 };
        let mut done = 0;
        while done < bytes.len() {
            match file.write(&bytes[done..]) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(0) | Err(_) => break,
                Ok(length) => done += length,
            }
        }
        self.written += u64::try_from(done).unwrap_or(0);
        self.unwritten = split_records(&bytes[done..])
            .next()
            .unwrap_or_default()
            .to_vec();
        done + self.unwritten.len()
    }

    /// Returns whether it has begun the next file. The present one stays while the disk has no room for that.
    fn turn(&mut self) -> bool {
        let next = self.dir.join("next-log");
        let newest = path(&self.dir, 0);
        // Without it, an earlier attempt has moved the files already.
        let ages = 1..if newest.exists() {
            self.limits.files
        } else {
            1
        };
        if let Some(oldest) = ages.clone().next_back() {
            let _ = fs::remove_file(path(&self.dir, oldest));
        }
        let Ok(file) = append(&next) else {
            return false;
        };
        let Some(reserved) = reserve(&file, 0, 0) else {
            return false;
        };
        for age in ages.rev() {
            let _ = fs::rename(path(&self.dir, age - 1), path(&self.dir, age));
        }
        if fs::rename(next, newest).is_err() {
            return false;
        }
        self.file = Some(file);
        self.written = 0;
        self.reserved = reserved;
        let header = format!("{HEADER}{}\n", self.last_time);
        self.store(header.as_bytes());
        true
    }
}

/// Allocates space behind the end of the file. Returns where it ends, or `None` if the disk is full.
fn reserve(file: &File, length: u64, bytes: u64) -> Option<u64> {
    let end = (length + bytes + NOTICE_BYTES).next_multiple_of(RESERVE_STEP);
    match fallocate(file, FallocateFlags::KEEP_SIZE, length, end - length) {
        Err(Errno::NOSPC | Errno::DQUOT) => None,
        // Not every file system can do this.
        Ok(()) | Err(_) => Some(end),
    }
}

fn split_records(bytes: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    bytes.split_inclusive(|byte| *byte == b'\n')
}

fn append(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).open(path)
}

fn record(records: &mut Vec<u8>, stream: usize, text: &[u8]) {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let (mark, end) = if text.ends_with(b"\n") {
        ('F', "")
    } else {
        ('P', "\n")
    };
    let seconds = now.as_secs();
    let nanos = now.subsec_nanos();
    let stream = STREAMS[stream];
    // Writing to memory cannot fail.
    let _ = write!(records, "{seconds}.{nanos:09} {stream} {mark} ");
    records.extend_from_slice(text);
    records.extend_from_slice(end.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(dir: &Path, tail: Option<usize>) -> Vec<(bool, String, bool)> {
        let mut reader = Reader::open(dir, tail).unwrap();
        std::iter::from_fn(|| reader.next().unwrap())
            .map(|line| {
                let text = String::from_utf8(line.text).unwrap();
                (line.is_stderr, text, line.is_whole)
            })
            .collect()
    }

    #[test]
    fn lines_are_whole_and_of_limited_length() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = Writer::open(dir.path(), LogLimits::default()).unwrap();
        log.take(0, b"one\ntw");
        log.take(1, b"bad\n");
        log.take(0, b"o\n\n");
        log.take(0, "x".repeat(TEXT_BYTES_MAX + 1).as_bytes());
        log.finish();
        let read = lines(dir.path(), None);
        let short = |line: &(bool, String, bool)| (line.0, line.1.len(), line.2);
        let read: Vec<_> = read.iter().map(short).collect();
        assert_eq!(
            read,
            [
                (false, 3, true),
                (true, 3, true),
                (false, 3, true),
                (false, 0, true),
                (false, TEXT_BYTES_MAX, false),
                (false, 1, false),
            ]
        );
    }

    #[test]
    fn old_lines_make_room_for_new_ones() {
        let dir = tempfile::tempdir().unwrap();
        let limits = LogLimits {
            file_bytes: 1000,
            files: 3,
        };
        let mut log = Writer::open(dir.path(), limits).unwrap();
        let mut follower = Reader::open(dir.path(), None).unwrap();
        let mut followed = Vec::new();
        for number in 0..1000 {
            log.take(0, format!("{number}\n").as_bytes());
            followed.extend(std::iter::from_fn(|| follower.next().unwrap()));
        }
        assert_eq!(followed.len(), 1000, "a follower misses no line");
        let all = lines(dir.path(), None);
        assert!((60..100).contains(&all.len()), "{}", all.len());
        assert_eq!(all.last().unwrap().1, "999");
        assert_eq!(lines(dir.path(), Some(50)), all[all.len() - 50..]);
        assert_eq!(lines(dir.path(), Some(0)), []);
        assert_eq!(lines(dir.path(), Some(5000)), all);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3);
    }

    #[test]
    fn lines_that_the_disk_refused_are_reported_once() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = Writer::open(dir.path(), LogLimits::default()).unwrap();
        let read_only = File::open(newest_log(dir.path())).unwrap();
        let writable = log.file.replace(read_only);
        log.take(0, b"one\ntwo\n");
        log.take(1, b"three\n");
        assert!(log.is_stalled());
        log.file = writable;
        log.take(0, b"four\n");
        log.finish();
        let notice = "muster: 2 lines were lost, because the disk was full or failed";
        let expected = [(false, "one"), (true, notice), (false, "four")];
        let expected = expected.map(|(is_stderr, text)| (is_stderr, text.to_owned(), true));
        assert_eq!(lines(dir.path(), None), expected);
    }

    #[test]
    fn a_rotation_without_room_frees_the_oldest_file_and_keeps_the_limit() {
        let dir = tempfile::tempdir().unwrap();
        let limits = LogLimits {
            file_bytes: 1,
            files: 2,
        };
        let mut log = Writer::open(dir.path(), limits).unwrap();
        log.take(0, b"one\n");
        log.take(0, b"two\n");
        let obstacle = dir.path().join("next-log");
        fs::create_dir(&obstacle).unwrap();
        log.take(0, b"three\n");
        log.take(0, b"four\n");
        let texts = || {
            lines(dir.path(), None)
                .into_iter()
                .map(|line| line.1)
                .collect::<Vec<_>>()
        };
        assert_eq!(texts(), ["two"]);
        fs::remove_dir(obstacle).unwrap();
        log.retry();
        let notice = "muster: 2 lines were lost, because the disk was full or failed";
        assert_eq!(texts(), ["two", notice]);
    }

    #[test]
    fn a_reader_reports_the_files_that_it_missed() {
        let read_all = |reader: &mut Reader| -> Vec<Line> {
            std::iter::from_fn(|| reader.next().unwrap()).collect()
        };
        let gaps = |all: &[Line]| -> Vec<Option<u64>> {
            all.iter().map(|line| line.missed_until).collect()
        };
        let dir = tempfile::tempdir().unwrap();
        let limits = LogLimits {
            file_bytes: 1,
            files: 2,
        };
        let mut log = Writer::open(dir.path(), limits).unwrap();
        let open = || Reader::open(dir.path(), None).unwrap();
        let mut fast = open();
        let mut slow = open();
        let mut all = Vec::new();
        for _ in 0..4 {
            log.take(0, b"text\n");
            all.extend(read_all(&mut fast));
        }
        let missed = Some(all[1].time);
        assert_eq!(gaps(&all), [None; 4]);
        assert_eq!(gaps(&read_all(&mut slow)), [None, missed, None]);
        assert_eq!(gaps(&read_all(&mut open())), [missed, None]);
        assert_eq!(lines(dir.path(), Some(2)).len(), 2);
    }

    #[test]
    fn output_without_a_log_is_thrown_away() {
        let dir = tempfile::tempdir().unwrap();
        let limits = LogLimits {
            file_bytes: 1000,
            files: 0,
        };
        let mut log = Writer::open(dir.path(), limits).unwrap();
        log.take(0, b"text\n");
        log.finish();
        assert_eq!(lines(dir.path(), None), []);
    }
}
