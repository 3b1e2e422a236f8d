//! Presents the files of a backup to the library, as a sequence of entries with their content.
//!
//! The entries come from a captured volume or from the job's input. Only changed files have content, and the library
//! takes the others from the parent snapshot. The library would skip a file that it cannot read, so each error is also
//! [recorded](crate::store), which prevents the snapshot from being saved.

use std::{
    fs::File,
    io::{self, BufReader, Read},
    path::{Path, PathBuf},
    sync::Mutex,
    time::Duration,
};

use muster_files::{self as files, FileMetadata, at};
use muster_proto::v1;
use muster_types::lock::MutexExt;
use rustic_core::{ReadSource, ReadSourceEntry, RusticResult};
use rustix::fs::FileType;

use super::record_io_error;
use crate::{
    control::{self, Control},
    repository::{DATA, DUMP, node},
    source::{self, BLOCK_BYTES, Entry, Source, unless_vanished},
    staging::Staging,
    store::first_error,
};

pub(crate) type Entries = Box<dyn Iterator<Item = RusticResult<ReadSourceEntry<Content>>> + Send>;

/// Passes the entries to the library, which can take them once.
pub(super) struct EntryList(pub(super) Mutex<Option<Entries>>);

impl ReadSource for EntryList {
    type Open = Content;
    type Iter = Entries;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Entries {
        self.0
            .locked()
            .take()
            .unwrap_or_else(|| Box::new(std::iter::empty()))
    }
}

/// The content of an entry. Reading it counts as progress.
pub(crate) struct Content {
    reader: BufReader<io::Take<File>>,
    path: PathBuf,
    control: Control,
    /// True for the job's input. Its end counts only once the daemon has confirmed that the input is complete.
    is_input: bool,
}

impl Content {
    pub(crate) fn of_file(file: File, size: u64, path: &Path, control: &Control) -> Self {
        Self {
            reader: BufReader::with_capacity(BLOCK_BYTES / 4, file.take(size)),
            path: path.to_owned(),
            control: control.clone(),
            is_input: false,
        }
    }
}

impl Read for Content {
    /// Fills the whole buffer if possible, because the library shrinks its own buffer to the shortest read.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.reader.read(&mut buffer[filled..]) {
                Ok(0) if self.is_input => {
                    self.control.wait_for_release();
                    break;
                }
                Ok(0) => break,
                Ok(length) => filled += length,
                Err(error) => return Err(io::Error::other(record_io_error(at(&self.path)(error)))),
            }
        }
        self.control.count(filled);
        Ok(filled)
    }
}

/// Returns the single entry of a backup whose content comes from the data socket.
pub(super) fn input(job: &v1::VolumeJob, control: &Control) -> io::Result<Entries> {
    control.begin(0, job.bytes_per_second);
    let now = source::now_minus(Duration::ZERO);
    let path = Path::new("/").join(DUMP);
    let metadata = FileMetadata {
        mode: FileType::RegularFile.as_raw_mode() | 0o644,
        mtime: now,
        ..FileMetadata::default()
    };
    let node = node::of(&Entry {
        name: DUMP.into(),
        metadata,
        ctime: now,
        ..Entry::default()
    })?;
    let reader = BufReader::with_capacity(BLOCK_BYTES, control::data_socket()?.take(u64::MAX));
    let open = Some(Content {
        reader,
        path: path.clone(),
        control: control.clone(),
        is_input: true,
    });
    Ok(Box::new(std::iter::once(Ok(ReadSourceEntry {
        path,
        node,
        open,
    }))))
}

/// Returns the entries of a captured volume, each directory before its children.
pub(super) fn of_volume(
    Source { root, tree, .. }: Source,
    staging: Staging,
    control: &Control,
) -> Entries {
    let root_entry = Entry {
        name: DATA.into(),
        ..tree
    };
    let mut pending = vec![(PathBuf::new(), root_entry)];
    let entries = std::iter::from_fn(move || next_entry(&mut pending));
    let control = control.clone();
    let entries = entries.filter_map(move |(path, entry)| {
        library_entry(&root, &staging, &path, entry, &control)
            .map_err(|error| record_io_error(at(&path)(error)))
            .transpose()
    });
    Box::new(entries)
}

/// Takes the next entry of a depth-first walk from the stack, and pushes its children. The walk ends early once the job
/// has an error.
fn next_entry(pending: &mut Vec<(PathBuf, Entry)>) -> Option<(PathBuf, Entry)> {
    let (path, mut entry) = pending.pop()?;
    if first_error().is_some() {
        return None;
    }
    for child in entry.children.drain(..).rev() {
        pending.push((path.join(&child.name), child));
    }
    Some((path, entry))
}

/// Returns the total size of the files at and below the entry that have changed since the previous backup.
pub(super) fn changed_bytes(entry: &Entry) -> u64 {
    let entry_bytes = if entry.id == 0 {
        0
    } else {
        entry.metadata.size
    };
    entry
        .children
        .iter()
        .map(changed_bytes)
        .fold(entry_bytes, u64::saturating_add)
}

/// Opens the content of a changed file. Without a staged copy, it opens the file in the volume and updates the entry's
/// metadata. Returns `None` if that file has vanished, as it can during a live backup.
pub(super) fn open(
    root: &File,
    staging: &Staging,
    path: &Path,
    entry: &mut Entry,
) -> io::Result<Option<File>> {
    if let Some(staged) = staging.path_of(entry) {
        return File::open(staged).map(Some);
    }
    let Some(handle) = unless_vanished(files::handle_below(root, path))? else {
        return Ok(None);
    };
    let stat = handle.metadata()?;
    if !stat.is_file() {
        return Ok(None);
    }
    let metadata = FileMetadata::read(&handle, &stat)?;
    entry.is_settled &= metadata == entry.metadata;
    entry.metadata = metadata;
    File::open(files::path_of(&handle)).map(Some)
}

/// Converts an entry for the library. Returns `None` if its file has vanished.
fn library_entry(
    root: &File,
    staging: &Staging,
    path: &Path,
    mut entry: Entry,
    control: &Control,
) -> io::Result<Option<ReadSourceEntry<Content>>> {
    let mut content = None;
    if entry.id != 0 && entry.metadata.kind() == FileType::RegularFile {
        let Some(file) = open(root, staging, path, &mut entry)? else {
            return Ok(None);
        };
        staging.release(&entry)?;
        content = Some(Content::of_file(file, entry.metadata.size, path, control));
    }
    // An unsettled file could change again without a new `ctime`. With a `ctime` that it does not really have, the next
    // backup reads it again.
    if !entry.is_settled {
        entry.ctime = source::now_minus(Duration::ZERO);
    }
    Ok(Some(ReadSourceEntry {
        path: Path::new("/").join(DATA).join(path),
        node: node::of(&entry)?,
        open: content,
    }))
}
