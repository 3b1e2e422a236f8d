//! The container's output in files of limited size.
//!
//! Each record is a line: the time since the Unix epoch, the stream, `F` for the end of a line or `P` if
//! it goes on in the next record, and the text. The newest file is `log`, the one before it `log.1`.

mod read;

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

pub use read::{Line, Reader};

use crate::LogLimits;

/// Maximum length of a record's text. Docker Engine has the same.
const TEXT_BYTES_MAX: usize = 16 * 1024;
const NAME: &str = "log";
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
    /// Begun line of each stream.
    held: [Vec<u8>; 2],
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
            file,
            written,
            held: Default::default(),
        })
    }

    /// Writes the complete lines. `stream` is an index of [`STREAMS`].
    pub(crate) fn take(&mut self, stream: usize, bytes: &[u8]) {
        if self.file.is_none() {
            return;
        }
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

    /// Writes unterminated lines.
    pub(crate) fn finish(&mut self) {
        for stream in 0..STREAMS.len() {
            let held = std::mem::take(&mut self.held[stream]);
            if !held.is_empty() {
                let mut records = Vec::new();
                record(&mut records, stream, &held);
                self.write(&records);
            }
        }
    }

    /// Never fails the container: a full disk costs lines.
    fn write(&mut self, records: &[u8]) {
        let length = u64::try_from(records.len()).unwrap_or(u64::MAX);
        if self.written > 0 && self.written.saturating_add(length) > self.limits.file_bytes {
            self.turn();
        }
        let Some(file) = &mut self.file else { return };
        match file.write_all(records) {
            Ok(()) => self.written += length,
            // Part of a record may be there, and would swallow the next one.
            Err(_) => drop(file.set_len(self.written)),
        }
    }

    fn turn(&mut self) {
        for age in (1..self.limits.files).rev() {
            let _ = fs::rename(path(&self.dir, age - 1), path(&self.dir, age));
        }
        if self.limits.files == 1 {
            let _ = fs::remove_file(path(&self.dir, 0));
        }
        if let Ok(file) = append(&path(&self.dir, 0)) {
            self.file = Some(file);
            self.written = 0;
        }
    }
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
    let (seconds, nanos, stream) = (now.as_secs(), now.subsec_nanos(), STREAMS[stream]);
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
