//! Reads a log while the shim writes it.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, BufRead, BufReader, Read, Seek, SeekFrom},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use super::{HEADER, STREAMS, path};

/// More files than a log can have.
const FILES_MAX: u32 = 1000;
const BLOCK_BYTES: u64 = 64 * 1024;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    pub is_stderr: bool,
    /// Nanoseconds since the Unix epoch.
    pub time: u64,
    /// Without the line terminator.
    pub text: Vec<u8>,
    /// False if the line goes on in the next record.
    pub is_whole: bool,
    /// Time of the previous record, if that is in a file which the reader has missed.
    pub missed_until: Option<u64>,
}

#[derive(Debug)]
pub struct Reader {
    dir: PathBuf,
    /// `None` before the container's first output.
    file: Option<BufReader<File>>,
    /// The file after the present one. Nobody writes to the present one any more.
    newer: Option<File>,
    /// Begun record.
    held: Vec<u8>,
    /// Time of the last line that was returned.
    last_time: u64,
    /// For the next line.
    missed_until: Option<u64>,
}

impl Reader {
    /// Begins with the oldest line, or `tail` lines before the end.
    pub fn open(dir: &Path, tail: Option<usize>) -> io::Result<Self> {
        let mut files = files(dir).map_err(muster_files::at(dir))?;
        let file = match tail {
            None => files.pop(),
            Some(tail) => begin_of_tail(files, tail)?,
        };
        Ok(Self {
            dir: dir.to_owned(),
            file: file.map(BufReader::new),
            newer: None,
            held: Vec::new(),
            last_time: 0,
            missed_until: None,
        })
    }

    /// Returns the next line. `None` stands for the end of what has been written so far.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> io::Result<Option<Line>> {
        loop {
            let Some(file) = &mut self.file else {
                self.file = files(&self.dir)?.pop().map(BufReader::new);
                if self.file.is_none() {
                    return Ok(None);
                }
                continue;
            };
            if file.read_until(b'\n', &mut self.held)? == 0 || !self.held.ends_with(b"\n") {
                if let Some(newer) = self.newer.take() {
                    self.held.clear();
                    self.file = Some(BufReader::new(newer));
                    continue;
                }
                self.newer = newer(&self.dir, file.get_ref())?;
                match self.newer {
                    // The shim may have written between the end that we saw and its turn to a new
                    // file.
                    Some(_) => continue,
                    None => return Ok(None),
                }
            }
            if let Some(time) = parse_header(&self.held) {
                self.missed_until = (time != self.last_time).then_some(time);
            }
            let line = parse(&self.held);
            self.held.clear();
            if let Some(mut line) = line {
                self.last_time = line.time;
                line.missed_until = self.missed_until.take();
                return Ok(Some(line));
            }
        }
    }
}

/// Returns the file after `present`, if there is one.
fn newer(dir: &Path, present: &File) -> io::Result<Option<File>> {
    let inode = present.metadata()?.ino();
    let mut files = files(dir)?;
    let mut inodes = files.iter().map(|file| Ok(file.metadata()?.ino()));
    let place = inodes.position(|found: io::Result<u64>| found.is_ok_and(|found| found == inode));
    drop(inodes);
    Ok(match place {
        Some(0) => None,
        Some(age) => Some(files.swap_remove(age - 1)),
        // It was removed, because the container writes faster than we read.
        None => files.pop(),
    })
}

/// Returns the log's files, newest first.
fn files(dir: &Path) -> io::Result<Vec<File>> {
    let mut files = Vec::new();
    let mut inodes = BTreeSet::new();
    for age in 0..FILES_MAX {
        match File::open(path(dir, age)) {
            Ok(file) => {
                // The shim may turn to a new file between two of these steps.
                let inode = file.metadata()?.ino();
                if inodes.insert(inode) {
                    files.push(file);
                }
            }
            // The newest one is missing for a moment at each turn.
            Err(error) if error.kind() == io::ErrorKind::NotFound && age == 0 => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => break,
            Err(error) => return Err(error),
        }
    }
    Ok(files)
}

/// Returns the file with the last `tail` lines, at the beginning of the first of them.
fn begin_of_tail(files: Vec<File>, tail: usize) -> io::Result<Option<File>> {
    let mut missing = tail;
    let mut oldest = None;
    for mut file in files {
        let mut end = file.metadata()?.len();
        let size = end;
        while end > 0 {
            let begin = end.saturating_sub(BLOCK_BYTES);
            file.seek(SeekFrom::Start(begin))?;
            let mut block = Vec::new();
            (&mut file).take(end - begin).read_to_end(&mut block)?;
            for (at, _) in block.iter().enumerate().rev().filter(|(_, b)| **b == b'\n') {
                let next = begin + u64::try_from(at).unwrap_or(0) + 1;
                if missing == 0 {
                    file.seek(SeekFrom::Start(next))?;
                    return Ok(Some(file));
                }
                missing -= 1;
            }
            // The header was counted as a line.
            if begin == 0 && block.starts_with(HEADER.as_bytes()) && block.contains(&b'\n') {
                missing += 1;
            }
            end = begin;
        }
        if missing == 0 && size > 0 {
            file.rewind()?;
            return Ok(Some(file));
        }
        file.rewind()?;
        oldest = Some(file);
    }
    Ok(oldest)
}

fn parse_header(record: &[u8]) -> Option<u64> {
    let time = record.strip_prefix(HEADER.as_bytes())?;
    str::from_utf8(time).ok()?.trim_end().parse().ok()
}

/// Returns `None` for a header or a damaged record.
pub(super) fn parse(record: &[u8]) -> Option<Line> {
    let mut parts = record.strip_suffix(b"\n")?.splitn(4, |byte| *byte == b' ');
    let time = str::from_utf8(parts.next()?).ok()?;
    let (seconds, nanos) = time.split_once('.')?;
    let seconds: u64 = seconds.parse().ok()?;
    let nanos: u64 = nanos.parse().ok()?;
    let stream = parts.next()?;
    let is_stderr = STREAMS.iter().position(|name| name.as_bytes() == stream)? == 1;
    let is_whole = match parts.next()? {
        b"F" => true,
        b"P" => false,
        _ => return None,
    };
    Some(Line {
        is_stderr,
        time: seconds.checked_mul(1_000_000_000)?.checked_add(nanos)?,
        text: parts.next()?.to_vec(),
        is_whole,
        missed_until: None,
    })
}
