//! Copies a directory in passes while tasks write to it. Each pass sends the changes since the last one.
//!
//! Size and times alone miss changes: a second write through `mmap` changes no time until the page has been written
//! back, and the clock of a file system is coarse. So a pass begins with `syncfs`, and a file is *settled* only if
//! its `ctime` is more than a second older than that. A settled file with the same `ctime` is skipped. All other
//! files are read, and compared by the hashes of their blocks.

use std::{
    collections::HashMap,
    ffi::{OsStr, OsString},
    fs::{self, File, Metadata},
    io::{self, ErrorKind},
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use muster_files::{self as files, EntryChange, FileMetadata, FileTime, at};
use muster_proto::volume_process::{SET_ASIDE, SINGLE_FILE_MODE};
use rustix::{
    fs::{FileType, SeekFrom, seek},
    io::Errno,
};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::control::Control;

pub(crate) const BLOCK_BYTES: usize = 128 << 10;
const SETTLED_AFTER: Duration = Duration::from_secs(1);
/// Maximum number of passes while tasks run. They stop earlier once the changes are few, or do not get fewer.
const PASSES_MAX: usize = 4;
const FEW_BYTES: u64 = 32 << 20;

/// Receives the changes of a pass. `write` and `punch` refer to the file of the last `open`.
pub(crate) trait Mirror {
    /// Otherwise each name of a file is a file of its own.
    const KEEPS_LINKS: bool;

    fn reserve(&mut self, bytes: u64) -> io::Result<()>;
    /// Returns whether the mirror needs the changed blocks.
    fn open(&mut self, path: &Path, entry: &Entry, content: &File) -> io::Result<bool>;
    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    fn punch(&mut self, offset: u64, length: usize) -> io::Result<()>;
    fn change(&mut self, path: &Path, change: EntryChange<'_>) -> io::Result<()>;
}

/// A file as the mirror has it.
#[derive(Debug, Default)]
pub(crate) struct Entry {
    pub(crate) name: OsString,
    /// Identifies the mirror's file. Zero if the mirror has none.
    pub(crate) id: u64,
    /// It is a further name of the file `id`.
    pub(crate) is_link: bool,
    pub(crate) metadata: FileMetadata,
    pub(crate) inode: u64,
    pub(crate) links: u64,
    pub(crate) ctime: FileTime,
    pub(crate) is_settled: bool,
    /// Offset and hash of each block with data, in order.
    pub(crate) blocks: Vec<(u64, [u8; 16])>,
    /// In order of name.
    pub(crate) children: Vec<Entry>,
}

/// What the next pass will read, and how much the mirror grows by it.
#[derive(Clone, Copy, Debug, Default)]
struct PendingBytes {
    read: u64,
    growth: u64,
}

#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) root: File,
    pub(crate) tree: Entry,
    /// Set if the volume is this one file of `root`.
    only: Option<OsString>,
    last_id: u64,
    /// Keeps a task's clients from choosing blocks with equal hashes.
    seed: u64,
}

struct Pass<'a, M> {
    mirror: &'a mut M,
    control: &'a Control,
    only: Option<&'a OsStr>,
    last_id: &'a mut u64,
    seed: u64,
    began: FileTime,
    /// `None` in the last pass, in which nothing may change.
    settled_before: Option<FileTime>,
    /// Id and first path of each file with several names, by device and inode.
    first_names: HashMap<(u64, u64), (u64, PathBuf)>,
    buffer: Vec<u8>,
}

pub(crate) fn now_minus(span: Duration) -> FileTime {
    let since = SystemTime::UNIX_EPOCH
        .elapsed()
        .unwrap_or_default()
        .saturating_sub(span);
    (
        i64::try_from(since.as_secs()).unwrap_or(i64::MAX),
        since.subsec_nanos(),
    )
}

fn ctime(stat: &Metadata) -> FileTime {
    files::time(stat.ctime(), stat.ctime_nsec())
}

/// Returns `None` for a file that has vanished.
pub(crate) fn present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}

fn listing(directory: &File, path: &Path, only: Option<&OsStr>) -> io::Result<Vec<fs::DirEntry>> {
    if path.components().count() >= files::DEPTH_MAX {
        return Err(io::Error::other(format!(
            "the volume has more than {} levels of directories; remove some",
            files::DEPTH_MAX
        )));
    }
    let entries = fs::read_dir(files::path_of(directory)).and_then(Iterator::collect);
    let mut entries: Vec<fs::DirEntry> = present(entries).map_err(at(path))?.unwrap_or_default();
    if path.as_os_str().is_empty() {
        let is_set_aside = |name: &OsStr| {
            SET_ASIDE
                .iter()
                .any(|start| name.as_encoded_bytes().starts_with(start.as_bytes()))
        };
        entries.retain(|entry| {
            only.map_or_else(
                || !is_set_aside(&entry.file_name()),
                |only| entry.file_name() == only,
            )
        });
    }
    Ok(entries)
}

impl Entry {
    fn is_unchanged(&self, stat: &Metadata) -> bool {
        self.is_settled
            && (self.inode, self.ctime, self.metadata.mode)
                == (stat.ino(), ctime(stat), stat.mode())
            && (!stat.is_file() || self.metadata.size == stat.len())
    }
}

impl Source {
    /// `tree` has the files that the mirror needs only if they have changed.
    pub(crate) fn open(path: &Path, tree: Entry) -> io::Result<Self> {
        let file = path
            .parent()
            .zip(path.file_name())
            .filter(|_| path.is_file());
        Ok(Self {
            root: File::open(file.map_or(path, |(parent, _)| parent))?,
            tree,
            only: file.map(|(_, name)| name.to_owned()),
            last_id: 0,
            seed: rand::random(),
        })
    }

    fn pending(&self, known: Option<&Entry>, keeps_links: bool) -> io::Result<PendingBytes> {
        let mut pending = PendingBytes::default();
        measure(
            &self.root,
            Path::new(""),
            self.only.as_deref(),
            known,
            keeps_links,
            &mut pending,
        )?;
        Ok(pending)
    }

    /// Returns the room that the next pass takes in the mirror.
    pub(crate) fn growth<M: Mirror>(&self) -> io::Result<u64> {
        Ok(self.pending(Some(&self.tree), M::KEEPS_LINKS)?.growth)
    }

    /// Returns the room that the content of all files takes.
    pub(crate) fn stored_bytes(&self) -> io::Result<u64> {
        Ok(self.pending(None, true)?.read)
    }

    /// Copies while tasks write, until another pass would not shorten the last one.
    pub(crate) fn converge<M: Mirror>(
        &mut self,
        mirror: &mut M,
        control: &Control,
        bytes_per_second: u64,
    ) -> io::Result<()> {
        let mut before = u64::MAX;
        for number in 0..PASSES_MAX {
            let pending = self.pending(Some(&self.tree), M::KEEPS_LINKS)?;
            mirror.reserve(pending.growth)?;
            if number > 0 && pending.read <= FEW_BYTES || number > 1 && pending.read >= before {
                break;
            }
            before = pending.read;
            control.begin(pending.read, bytes_per_second);
            self.pass(mirror, control)?;
        }
        Ok(())
    }

    pub(crate) fn pass(&mut self, mirror: &mut impl Mirror, control: &Control) -> io::Result<()> {
        let settled_before = now_minus(SETTLED_AFTER);
        rustix::fs::syncfs(&self.root)?;
        self.run(mirror, control, Some(settled_before))
    }

    /// Makes the mirror equal to the directory. Fails if it finds a change that was made meanwhile.
    pub(crate) fn last_pass(
        &mut self,
        mirror: &mut impl Mirror,
        control: &Control,
    ) -> io::Result<()> {
        control.begin(0, 0);
        self.run(mirror, control, None)
    }

    fn run(
        &mut self,
        mirror: &mut impl Mirror,
        control: &Control,
        settled_before: Option<FileTime>,
    ) -> io::Result<()> {
        let mut pass = Pass {
            mirror,
            control,
            only: self.only.as_deref(),
            last_id: &mut self.last_id,
            seed: self.seed,
            began: now_minus(Duration::ZERO),
            settled_before,
            first_names: HashMap::new(),
            buffer: vec![0; BLOCK_BYTES],
        };
        let root = Path::new("");
        if self.only.is_none() {
            return pass.update(
                &self.root,
                &self.root.metadata()?,
                root,
                &mut self.tree,
                false,
            );
        }
        pass.children(&self.root, root, &mut self.tree.children)?;
        self.tree.metadata = FileMetadata {
            mode: FileType::Directory.as_raw_mode() | SINGLE_FILE_MODE,
            ..FileMetadata::default()
        };
        pass.mirror
            .change(root, EntryChange::SetMetadata(&self.tree.metadata))
    }
}

fn measure(
    directory: &File,
    path: &Path,
    only: Option<&OsStr>,
    known: Option<&Entry>,
    keeps_links: bool,
    pending: &mut PendingBytes,
) -> io::Result<()> {
    for found in listing(directory, path, only)? {
        let name = found.file_name();
        let path = path.join(&name);
        let Some(stat) = present(found.metadata()).map_err(at(&path))? else {
            continue;
        };
        let known = known.and_then(|known| {
            known.children.get(
                known
                    .children
                    .binary_search_by(|one| one.name.cmp(&name))
                    .ok()?,
            )
        });
        if stat.is_dir() {
            if let Some(below) = present(files::handle(directory, &name)).map_err(at(&path))?
                && below.metadata()?.is_dir()
            {
                measure(&below, &path, None, known, keeps_links, pending)?;
            }
        } else if stat.is_file()
            && known.is_none_or(|known| !known.is_link && !known.is_unchanged(&stat))
        {
            let names = if keeps_links { stat.nlink().max(1) } else { 1 };
            let copied = known.map_or(0, |known| known.blocks.len() * BLOCK_BYTES) as u64;
            pending.read += stat.len().min(stat.blocks() * 512) / names;
            pending.growth += (stat.blocks() * 512).saturating_sub(copied) / names;
        }
    }
    Ok(())
}

impl<M: Mirror> Pass<'_, M> {
    /// Returns whether an entry of the directory was created or removed.
    fn children(
        &mut self,
        directory: &File,
        path: &Path,
        entries: &mut Vec<Entry>,
    ) -> io::Result<bool> {
        let mut listed = listing(directory, path, self.only)?;
        listed.sort_by_cached_key(fs::DirEntry::file_name);
        let mut known = std::mem::replace(entries, Vec::with_capacity(listed.len()))
            .into_iter()
            .peekable();
        let mut has_changed = false;
        for found in listed.iter().map(Some).chain([None]) {
            let name = found.map(fs::DirEntry::file_name);
            while let Some(gone) =
                known.next_if(|one| name.as_ref().is_none_or(|name| one.name < *name))
            {
                self.mirror
                    .change(&path.join(gone.name), EntryChange::Remove)?;
                has_changed = true;
            }
            let Some((found, name)) = found.zip(name) else {
                break;
            };
            let before = known.next_if(|one| one.name == name);
            let path = path.join(&name);
            let id = before.as_ref().map(|before| before.id);
            let after = self
                .child(directory, found, &path, before)
                .map_err(at(&path))?;
            has_changed |= id != after.as_ref().map(|after| after.id);
            entries.extend(after.map(|after| Entry { name, ..after }));
        }
        Ok(has_changed)
    }

    fn child(
        &mut self,
        directory: &File,
        found: &fs::DirEntry,
        path: &Path,
        mut before: Option<Entry>,
    ) -> io::Result<Option<Entry>> {
        let has_names = |stat: &Metadata| M::KEEPS_LINKS && !stat.is_dir() && stat.nlink() > 1;
        if let Some(known) = &before
            && present(found.metadata())?.is_some_and(|stat| {
                !stat.is_dir() && !has_names(&stat) && known.is_unchanged(&stat)
            })
        {
            return Ok(before);
        }
        let Some(handle) = present(files::handle(directory, &found.file_name()))? else {
            return before
                .map_or(Ok(()), |_| self.mirror.change(path, EntryChange::Remove))
                .map(|()| None);
        };
        let stat = handle.metadata()?;
        let first = self
            .first_names
            .get(&(stat.dev(), stat.ino()))
            .filter(|_| has_names(&stat));
        let is_same = |known: &Entry| match first {
            Some((id, _)) => known.is_link && known.id == *id,
            None if known.is_link
                || known.metadata.kind() != FileType::from_raw_mode(stat.mode()) =>
            {
                false
            }
            None => {
                stat.is_dir()
                    || stat.is_file() && known.id != 0 && known.inode == stat.ino()
                    || known.is_unchanged(&stat)
            }
        };
        if before.take_if(|known| !is_same(known)).is_some() {
            self.mirror.change(path, EntryChange::Remove)?;
        }
        if let Some((id, first)) = first {
            if before.is_none() {
                self.mirror.change(path, EntryChange::Link(first))?;
            }
            return Ok(Some(Entry {
                id: *id,
                is_link: true,
                ..Entry::default()
            }));
        }
        let is_new = before.is_none();
        *self.last_id += 1;
        let mut entry = before.unwrap_or_else(|| Entry {
            id: *self.last_id,
            ..Entry::default()
        });
        if has_names(&stat) {
            self.first_names
                .insert((stat.dev(), stat.ino()), (entry.id, path.to_owned()));
        }
        self.update(&handle, &stat, path, &mut entry, is_new)?;
        Ok(Some(entry))
    }

    fn update(
        &mut self,
        handle: &File,
        stat: &Metadata,
        path: &Path,
        entry: &mut Entry,
        is_new: bool,
    ) -> io::Result<()> {
        let mut has_changed = !entry.is_unchanged(stat);
        if has_changed {
            entry.metadata = FileMetadata::read(handle, stat)?;
            entry.inode = stat.ino();
            entry.links = stat.nlink();
            entry.ctime = ctime(stat);
            entry.is_settled = self
                .settled_before
                .is_some_and(|before| entry.ctime < before);
        }
        if is_new {
            self.mirror
                .change(path, EntryChange::Create(&entry.metadata))?;
        }
        if stat.is_dir() {
            has_changed |= self.children(handle, path, &mut entry.children)?;
        } else if stat.is_file() && has_changed {
            let content = File::open(files::path_of(handle))?;
            if self.mirror.open(path, entry, &content)? {
                self.blocks(&content, entry)?;
            }
        }
        if !has_changed {
            return Ok(());
        }
        // A time in the future comes from a clock that was set back.
        if self.settled_before.is_none() {
            let changed_at = ctime(&handle.metadata()?);
            if self.began < changed_at && changed_at <= now_minus(Duration::ZERO) {
                return Err(io::Error::other(format!(
                    "{:?} has changed while the volume's tasks were frozen or stopped; stop \
                     whatever else writes to it, and try again",
                    Path::new("/").join(path).as_os_str()
                )));
            }
        }
        self.mirror
            .change(path, EntryChange::SetMetadata(&entry.metadata))
    }

    fn blocks(&mut self, file: &File, entry: &mut Entry) -> io::Result<()> {
        let size = entry.metadata.size;
        let block = BLOCK_BYTES as u64;
        let length_at =
            |offset: u64| usize::try_from((size - offset).min(block)).unwrap_or(BLOCK_BYTES);
        let find = |from| match seek(file, from) {
            Err(Errno::NXIO) => Ok(u64::MAX),
            found => found,
        };
        let mut known = std::mem::take(&mut entry.blocks)
            .into_iter()
            .filter(|(offset, _)| *offset < size)
            .peekable();
        // The range of data that the file system has reported last.
        let mut offset = 0;
        let mut extent = 0..0;
        while offset < size {
            if extent.end <= offset {
                let start = find(SeekFrom::Data(offset))?;
                if start >= size {
                    break;
                }
                offset = start - start % block;
                extent = start..find(SeekFrom::Hole(start))?;
            }
            while let Some((gone, _)) = known.next_if(|(other, _)| *other < offset) {
                self.mirror.punch(gone, BLOCK_BYTES)?;
            }
            let bytes = &mut self.buffer[..length_at(offset)];
            match file.read_exact_at(bytes, offset) {
                // The file has shrunk, so the next pass reads it again.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => bytes.fill(0),
                result => result?,
            }
            let hash = xxh3_128_with_seed(bytes, self.seed).to_ne_bytes();
            let before = known.next_if(|(other, _)| *other == offset);
            if before != Some((offset, hash)) {
                if extent.start <= offset && offset + bytes.len() as u64 <= extent.end {
                    self.mirror.write(offset, bytes)?;
                } else {
                    self.mirror.punch(offset, bytes.len())?;
                    files::write_sparse(bytes, offset, |offset, bytes| {
                        self.mirror.write(offset, bytes)
                    })?;
                }
            }
            self.control.count(bytes.len());
            entry.blocks.push((offset, hash));
            offset += block;
        }
        entry.blocks.shrink_to_fit();
        known.try_for_each(|(gone, _)| self.mirror.punch(gone, length_at(gone)))
    }
}
