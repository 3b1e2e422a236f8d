//! The entries of a backup as the library takes them.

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

use super::failed;
use crate::{
    control::{self, Control},
    repository::{DATA, DUMP, node},
    source::{self, BLOCK_BYTES, Entry, Source, present},
    staging::Staging,
    store::first_error,
};

pub(crate) type Entries = Box<dyn Iterator<Item = RusticResult<ReadSourceEntry<Content>>> + Send>;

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

pub(crate) struct Content {
    reader: BufReader<io::Take<File>>,
    path: PathBuf,
    control: Control,
    /// Its end counts only when the daemon confirms it.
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
    /// Fills the buffer, because the library shrinks its own to the shortest read.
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
                Err(error) => return Err(io::Error::other(failed(at(&self.path)(error)))),
            }
        }
        self.control.count(filled);
        Ok(filled)
    }
}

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

pub(super) fn of_volume(
    Source { root, tree, .. }: Source,
    staging: Staging,
    control: &Control,
) -> Entries {
    let mut pending = vec![(
        PathBuf::new(),
        Entry {
            name: DATA.into(),
            ..tree
        },
    )];
    let entries = std::iter::from_fn(move || {
        let (path, mut entry) = pending.pop().filter(|_| first_error().is_none())?;
        pending.extend(
            entry
                .children
                .drain(..)
                .rev()
                .map(|child| (path.join(&child.name), child)),
        );
        Some((path, entry))
    });
    let control = control.clone();
    let entries = entries.filter_map(move |(path, entry)| {
        for_library(&root, &staging, &path, entry, &control)
            .map_err(|error| failed(at(&path)(error)))
            .transpose()
    });
    Box::new(entries)
}

pub(super) fn changed_bytes(entry: &Entry) -> u64 {
    let own = if entry.id == 0 {
        0
    } else {
        entry.metadata.size
    };
    entry
        .children
        .iter()
        .map(changed_bytes)
        .fold(own, u64::saturating_add)
}

/// Opens the content of a changed file. `None` if it has vanished during a live backup.
pub(super) fn open(
    root: &File,
    staging: &Staging,
    path: &Path,
    entry: &mut Entry,
) -> io::Result<Option<File>> {
    if let Some(staged) = staging.path_of(entry) {
        return File::open(staged).map(Some);
    }
    let Some(handle) = present(files::handle_below(root, path))? else {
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

fn for_library(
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
    // No backup takes the content of such a file from an earlier one.
    if !entry.is_settled {
        entry.ctime = source::now_minus(Duration::ZERO);
    }
    Ok(Some(ReadSourceEntry {
        path: Path::new("/").join(DATA).join(path),
        node: node::of(&entry)?,
        open: content,
    }))
}
