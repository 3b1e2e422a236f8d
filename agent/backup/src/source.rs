//! Copies a directory in passes while tasks write to it. Each pass sends the changes since the previous one to a
//! [`Mirror`], which is the other node of a move or of a standby copy, or the staging directory of a backup.
//!
//! The last pass runs while the tasks are frozen or stopped. It makes the mirror equal to the directory, and fails if
//! it finds a change that was made after it began. No pass writes to the directory or follows a symbolic link in it.
//!
//! Size and times alone miss changes: a second write through `mmap` changes no time until the page has been written
//! back, and the clock of a file system is coarse. So a pass begins with `syncfs`, and a file is *settled* only if
//! its `ctime` is more than a second older than that. A settled file with the same `ctime` is skipped. All other
//! files are read, and compared by the hashes of their blocks. The mirror of a standby copy writes back single files
//! in place of `syncfs`.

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
/// Minimum time between a file's `ctime` and the start of a pass for the file to be settled.
pub(crate) const SETTLED_AFTER: Duration = Duration::from_secs(1);
/// Maximum number of passes while the tasks run. There are fewer if little is left to read, or if that does not shrink.
pub(crate) const PASSES_MAX: usize = 4;
/// Amount of data that is small enough to be left to the last pass.
const CONVERGED_BYTES_MAX: u64 = 32 << 20;

/// Stands for a block whose content in the mirror is not known, so the next pass sends it.
pub(crate) const UNKNOWN_HASH: [u8; 16] = [0; 16];

/// Receives the changes of a pass. `write` and `punch` refer to the file of the last `open`.
pub(crate) trait Mirror {
    /// Whether the mirror preserves hard links. If not, each name of a file is copied as a separate file.
    const KEEPS_LINKS: bool;
    /// Whether the mirror preserves holes within a block. If not, `write` and `punch` always refer to one whole block.
    const KEEPS_SMALL_HOLES: bool = true;
    /// Size of the blocks that a pass compares.
    const BLOCK_BYTES: usize = BLOCK_BYTES;

    /// Fails if the mirror has no room to grow by this many bytes.
    fn reserve(&mut self, bytes: u64) -> io::Result<()>;
    /// Begins to update the content of a file. Returns whether the mirror needs the changed blocks.
    fn open(&mut self, path: &Path, entry: &Entry, content: &File) -> io::Result<bool>;
    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Turns a range of the file into a hole.
    fn punch(&mut self, offset: u64, length: usize) -> io::Result<()>;
    fn change(&mut self, path: &Path, entry: &Entry, change: EntryChange<'_>) -> io::Result<()>;

    /// Inspects a directory before the pass updates its entry.
    fn enter(&mut self, _path: &Path, _entry: &mut Entry, _directory: &File) -> io::Result<()> {
        Ok(())
    }

    /// Returns whether any later change to a file is certain to change this `ctime`.
    fn is_settled(ctime: FileTime, settled_before: FileTime) -> bool {
        ctime < settled_before
    }

    /// Returns whether the last pass must end early, and does so until it has ended. The entries then still describe
    /// what the mirror has, so another pass can continue.
    fn is_interrupted(&self) -> bool {
        false
    }

    /// Handles a change that was made during the last pass.
    fn found_other_writer(&mut self, path: &Path) -> io::Result<()> {
        Err(io::Error::other(format!(
            "{:?} has changed while the volume's tasks were frozen or stopped; stop \
             whatever else writes to it, and try again",
            Path::new("/").join(path).as_os_str()
        )))
    }
}

/// A file or a directory, in the state that the mirror has.
#[derive(Debug, Default)]
pub(crate) struct Entry {
    pub(crate) name: OsString,
    /// Identifies the mirror's copy. It is zero if the mirror has none, as for a file from the previous backup.
    pub(crate) id: u64,
    /// True if the entry is a further hard link to the file `id`. Its other fields are then not set.
    pub(crate) is_link: bool,
    pub(crate) metadata: FileMetadata,
    pub(crate) inode: u64,
    pub(crate) links: u64,
    pub(crate) ctime: FileTime,
    /// True if any later change is certain to change the `ctime`.
    pub(crate) is_settled: bool,
    /// Only a standby copy records this.
    pub(crate) is_mount_point: bool,
    /// Offset and hash of each block with data, in order.
    pub(crate) blocks: Vec<(u64, [u8; 16])>,
    /// The entries of a directory, ordered by name.
    pub(crate) children: Vec<Entry>,
}

/// What the next pass will read, and how much the mirror grows by it.
#[derive(Clone, Copy, Debug, Default)]
struct PendingBytes {
    read: u64,
    growth: u64,
}

/// A directory that is copied, with what its mirror has so far.
#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) root: File,
    pub(crate) tree: Entry,
    /// If the volume is a single file, this is its name, and `root` is the directory that contains it.
    pub(crate) single_file: Option<OsString>,
    pub(crate) last_id: u64,
    /// The random seed of the hashes. It keeps a task's clients from choosing blocks with equal hashes.
    pub(crate) seed: u64,
}

struct Pass<'a, M> {
    mirror: &'a mut M,
    control: &'a Control,
    single_file: Option<&'a OsStr>,
    last_id: &'a mut u64,
    seed: u64,
    began: FileTime,
    /// Files with an earlier `ctime` are settled. It is `None` in the last pass, during which nothing may change.
    settled_before: Option<FileTime>,
    /// Id and first path of each file with several names, by device and inode.
    first_names: HashMap<(u64, u64), (u64, PathBuf)>,
    buffer: Vec<u8>,
}

/// Returns the present time minus `span`.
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

pub(crate) fn hash_block(bytes: &[u8], seed: u64) -> [u8; 16] {
    xxh3_128_with_seed(bytes, seed).to_le_bytes()
}

fn ctime(stat: &Metadata) -> FileTime {
    files::time(stat.ctime(), stat.ctime_nsec())
}

/// Writes the changed pages of the directory's file system to its disk. A file system that takes no writes fails to,
/// but its files can no longer change, and they must be able to leave it.
fn write_back(directory: &File) -> io::Result<()> {
    let path = files::path_of(directory);
    match rustix::fs::syncfs(directory) {
        Ok(()) | Err(Errno::ROFS) => Ok(()),
        Err(_) if files::trial_write(&path).is_unwritable() => Ok(()),
        Err(error) => Err(at(&fs::read_link(&path).unwrap_or_default())(error.into())),
    }
}

/// Turns the error for a file that has vanished into `None`.
pub(crate) fn unless_vanished<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}

/// Returns the entries of a directory at `path` in the volume. At the root it skips Muster's own entries, or returns
/// only the single file.
fn list_directory(
    directory: &File,
    path: &Path,
    single_file: Option<&OsStr>,
) -> io::Result<Vec<fs::DirEntry>> {
    if path.components().count() >= files::DEPTH_MAX {
        return Err(io::Error::other(format!(
            "the volume has more than {} levels of directories; remove some",
            files::DEPTH_MAX
        )));
    }
    let entries = fs::read_dir(files::path_of(directory)).and_then(Iterator::collect);
    let mut entries: Vec<fs::DirEntry> = unless_vanished(entries)
        .map_err(at(path))?
        .unwrap_or_default();
    if path.as_os_str().is_empty() {
        match single_file {
            Some(name) => entries.retain(|entry| entry.file_name() == name),
            None => entries.retain(|entry| !is_set_aside(&entry.file_name())),
        }
    }
    Ok(entries)
}

fn is_set_aside(name: &OsStr) -> bool {
    SET_ASIDE
        .iter()
        .any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
}

impl Entry {
    /// Returns whether the file is known to be the same as when this entry was made.
    fn is_unchanged(&self, stat: &Metadata) -> bool {
        self.is_settled
            && self.inode == stat.ino()
            && self.ctime == ctime(stat)
            && self.metadata.mode == stat.mode()
            && (!stat.is_file() || self.metadata.size == stat.len())
    }

    /// Returns whether this entry can be updated to the file, so the mirror need not remove it and create it again. The
    /// file must not be a further link to one that this pass has already seen.
    fn can_become(&self, stat: &Metadata) -> bool {
        if self.is_link || self.metadata.kind() != FileType::from_raw_mode(stat.mode()) {
            return false;
        }
        let has_copy_of_same_file = stat.is_file() && self.id != 0 && self.inode == stat.ino();
        stat.is_dir() || has_copy_of_same_file || self.is_unchanged(stat)
    }

    fn child(&self, name: &OsStr) -> Option<&Self> {
        let index = self
            .children
            .binary_search_by(|child| child.name.as_os_str().cmp(name))
            .ok()?;
        self.children.get(index)
    }
}

impl Source {
    /// Opens a directory or a single file. The mirror gets the files in `tree` only if they have changed.
    pub(crate) fn open(path: &Path, tree: Entry) -> io::Result<Self> {
        let (root, single_file) = match (path.parent(), path.file_name()) {
            (Some(parent), Some(name)) if path.is_file() => (parent, Some(name.to_owned())),
            (_, _) => (path, None),
        };
        Ok(Self {
            root: File::open(root).map_err(at(root))?,
            tree,
            single_file,
            last_id: 0,
            seed: rand::random(),
        })
    }

    /// Estimates the next pass for a mirror that has these entries.
    fn pending(
        &self,
        mirrored: Option<&Entry>,
        keeps_links: bool,
        block_bytes: usize,
    ) -> io::Result<PendingBytes> {
        let mut pending = PendingBytes::default();
        measure(
            &self.root,
            Path::new(""),
            self.single_file.as_deref(),
            mirrored,
            keeps_links,
            block_bytes,
            &mut pending,
        )?;
        Ok(pending)
    }

    /// Returns the disk space that the next pass takes in the mirror.
    pub(crate) fn growth<M: Mirror>(&self) -> io::Result<u64> {
        Ok(self
            .pending(Some(&self.tree), M::KEEPS_LINKS, M::BLOCK_BYTES)?
            .growth)
    }

    /// Returns the disk space that the content of all files takes.
    pub(crate) fn stored_bytes(&self) -> io::Result<u64> {
        Ok(self.pending(None, true, BLOCK_BYTES)?.read)
    }

    /// Copies while tasks write, until another pass would not shorten the last one.
    pub(crate) fn converge<M: Mirror>(
        &mut self,
        mirror: &mut M,
        control: &Control,
        bytes_per_second: u64,
    ) -> io::Result<()> {
        let mut previous_bytes = u64::MAX;
        for passes_done in 0..PASSES_MAX {
            let pending = self.pending(Some(&self.tree), M::KEEPS_LINKS, M::BLOCK_BYTES)?;
            mirror.reserve(pending.growth)?;
            let is_small_enough = passes_done > 0 && pending.read <= CONVERGED_BYTES_MAX;
            let has_stopped_shrinking = passes_done > 1 && pending.read >= previous_bytes;
            if is_small_enough || has_stopped_shrinking {
                break;
            }
            previous_bytes = pending.read;
            control.begin(pending.read, bytes_per_second);
            self.pass(mirror, control)?;
        }
        Ok(())
    }

    /// Makes one pass while the tasks may write.
    pub(crate) fn pass(&mut self, mirror: &mut impl Mirror, control: &Control) -> io::Result<()> {
        let settled_before = now_minus(SETTLED_AFTER);
        write_back(&self.root)?;
        self.run(
            mirror,
            control,
            now_minus(Duration::ZERO),
            Some(settled_before),
        )
    }

    /// Makes the mirror equal to the directory. Fails if it finds a change that was made meanwhile.
    pub(crate) fn last_pass(
        &mut self,
        mirror: &mut impl Mirror,
        control: &Control,
    ) -> io::Result<()> {
        control.begin(0, 0);
        self.run(mirror, control, now_minus(Duration::ZERO), None)
    }

    /// Makes one pass. Without `settled_before` it is a last pass, and nothing may change after `began`. Otherwise the
    /// caller or the mirror must write back each settled file before the pass reads it.
    pub(crate) fn run<M: Mirror>(
        &mut self,
        mirror: &mut M,
        control: &Control,
        began: FileTime,
        settled_before: Option<FileTime>,
    ) -> io::Result<()> {
        let mut pass = Pass {
            mirror,
            control,
            single_file: self.single_file.as_deref(),
            last_id: &mut self.last_id,
            seed: self.seed,
            began,
            settled_before,
            first_names: HashMap::new(),
            buffer: vec![0; M::BLOCK_BYTES],
        };
        let root = Path::new("");
        if self.single_file.is_none() {
            return pass.update(
                &self.root,
                &self.root.metadata()?,
                root,
                &mut self.tree,
                false,
            );
        }
        pass.children(&self.root, root, &mut self.tree.children)?;
        // This directory is no part of the volume. Only root could give it to another user than the daemon's.
        let metadata = FileMetadata {
            mode: FileType::Directory.as_raw_mode() | SINGLE_FILE_MODE,
            uid: rustix::process::geteuid().as_raw(),
            gid: rustix::process::getegid().as_raw(),
            ..FileMetadata::default()
        };
        if self.tree.metadata == metadata {
            return Ok(());
        }
        self.tree.metadata = metadata;
        pass.mirror.change(
            root,
            &self.tree,
            EntryChange::SetMetadata(&self.tree.metadata),
        )
    }
}

/// Adds what a pass would read below this directory to `pending`. `mirrored` is the mirror's entry for the directory.
fn measure(
    directory: &File,
    path: &Path,
    single_file: Option<&OsStr>,
    mirrored: Option<&Entry>,
    keeps_links: bool,
    block_bytes: usize,
    pending: &mut PendingBytes,
) -> io::Result<()> {
    for listed in list_directory(directory, path, single_file)? {
        let name = listed.file_name();
        let path = path.join(&name);
        let Some(stat) = unless_vanished(listed.metadata()).map_err(at(&path))? else {
            continue;
        };
        let mirrored = mirrored.and_then(|mirrored| mirrored.child(&name));
        if stat.is_dir() {
            if let Some(subdirectory) =
                unless_vanished(files::handle(directory, &name)).map_err(at(&path))?
                && subdirectory.metadata()?.is_dir()
            {
                measure(
                    &subdirectory,
                    &path,
                    None,
                    mirrored,
                    keeps_links,
                    block_bytes,
                    pending,
                )?;
            }
        } else if stat.is_file()
            && mirrored.is_none_or(|mirrored| !mirrored.is_link && !mirrored.is_unchanged(&stat))
        {
            let names = if keeps_links { stat.nlink().max(1) } else { 1 };
            let copied = mirrored.map_or(0, |mirrored| mirrored.blocks.len() * block_bytes) as u64;
            pending.read += stat.len().min(stat.blocks() * 512) / names;
            pending.growth += (stat.blocks() * 512).saturating_sub(copied) / names;
        }
    }
    Ok(())
}

impl<M: Mirror> Pass<'_, M> {
    /// Updates `entries` to what the directory has now. Returns whether an entry was created or removed.
    fn children(
        &mut self,
        directory: &File,
        path: &Path,
        entries: &mut Vec<Entry>,
    ) -> io::Result<bool> {
        let mut listing = list_directory(directory, path, self.single_file)?;
        listing.sort_by_cached_key(fs::DirEntry::file_name);
        // Both lists are ordered by name, and are walked side by side.
        let mut mirrored = std::mem::replace(entries, Vec::with_capacity(listing.len()))
            .into_iter()
            .peekable();
        let mut has_changed = false;
        for listed in &listing {
            if self.mirror.is_interrupted() {
                entries.extend(mirrored);
                return Ok(has_changed);
            }
            let name = listed.file_name();
            while let Some(removed) = mirrored.next_if(|entry| entry.name < name) {
                self.mirror
                    .change(&path.join(&removed.name), &removed, EntryChange::Remove)?;
                has_changed = true;
            }
            let previous = mirrored.next_if(|entry| entry.name == name);
            let path = path.join(&name);
            let previous_id = previous.as_ref().map(|entry| entry.id);
            let updated = self
                .child(directory, listed, &path, previous)
                .map_err(at(&path))?;
            has_changed |= previous_id != updated.as_ref().map(|entry| entry.id);
            if let Some(entry) = updated {
                entries.push(Entry { name, ..entry });
            }
        }
        for removed in mirrored {
            self.mirror
                .change(&path.join(&removed.name), &removed, EntryChange::Remove)?;
            has_changed = true;
        }
        Ok(has_changed)
    }

    /// Updates one entry of a directory in the mirror. `previous` is what the mirror has under this name. Returns the
    /// new entry, or `None` if the file has vanished.
    fn child(
        &mut self,
        directory: &File,
        listed: &fs::DirEntry,
        path: &Path,
        mut previous: Option<Entry>,
    ) -> io::Result<Option<Entry>> {
        let has_hard_links = |stat: &Metadata| M::KEEPS_LINKS && !stat.is_dir() && stat.nlink() > 1;
        // Most files are unchanged, and need not be opened.
        if let Some(entry) = &previous
            && let Some(stat) = unless_vanished(listed.metadata())?
            && !stat.is_dir()
            && !has_hard_links(&stat)
            && entry.is_unchanged(&stat)
        {
            return Ok(previous);
        }
        let Some(handle) = unless_vanished(files::handle(directory, &listed.file_name()))? else {
            if let Some(removed) = &previous {
                self.mirror.change(path, removed, EntryChange::Remove)?;
            }
            return Ok(None);
        };
        let stat = handle.metadata()?;
        let inode = (stat.dev(), stat.ino());
        let first_name = if has_hard_links(&stat) {
            self.first_names.get(&inode)
        } else {
            None
        };
        let is_reusable = |entry: &Entry| match first_name {
            Some((id, _)) => entry.is_link && entry.id == *id,
            None => entry.can_become(&stat),
        };
        if let Some(removed) = previous.take_if(|entry| !is_reusable(entry)) {
            self.mirror.change(path, &removed, EntryChange::Remove)?;
        }
        if let Some((id, first_path)) = first_name {
            let link = Entry {
                id: *id,
                is_link: true,
                ..Entry::default()
            };
            if previous.is_none() {
                self.mirror
                    .change(path, &link, EntryChange::Link(first_path))?;
            }
            return Ok(Some(link));
        }
        let is_new = previous.is_none();
        *self.last_id += 1;
        let mut entry = previous.unwrap_or_else(|| Entry {
            id: *self.last_id,
            ..Entry::default()
        });
        if has_hard_links(&stat) {
            self.first_names.insert(inode, (entry.id, path.to_owned()));
        }
        self.update(&handle, &stat, path, &mut entry, is_new)?;
        Ok(Some(entry))
    }

    /// Brings the entry and the mirror up to date with a file or a directory. `is_new` is true if the mirror lacks it.
    fn update(
        &mut self,
        handle: &File,
        stat: &Metadata,
        path: &Path,
        entry: &mut Entry,
        is_new: bool,
    ) -> io::Result<()> {
        if stat.is_dir() {
            self.mirror.enter(path, entry, handle)?;
        }
        let mut has_changed = !entry.is_unchanged(stat);
        if has_changed {
            entry.metadata = FileMetadata::read(handle, stat)?;
            entry.inode = stat.ino();
            entry.links = stat.nlink();
            entry.ctime = ctime(stat);
            entry.is_settled = self
                .settled_before
                .is_some_and(|limit| M::is_settled(entry.ctime, limit));
        }
        if is_new {
            self.mirror
                .change(path, entry, EntryChange::Create(&entry.metadata))?;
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
        let is_last_pass = self.settled_before.is_none();
        if is_last_pass {
            let changed_at = ctime(&handle.metadata()?);
            // A time in the future is no new change. It comes from a clock that was set back.
            if self.began < changed_at && changed_at <= now_minus(Duration::ZERO) {
                self.mirror.found_other_writer(path)?;
            }
        }
        self.mirror
            .change(path, entry, EntryChange::SetMetadata(&entry.metadata))
    }

    /// Sends the blocks of a file whose hashes differ from those in the entry, and punches holes where the file no
    /// longer has data. Holes are not read.
    fn blocks(&mut self, file: &File, entry: &mut Entry) -> io::Result<()> {
        let size = entry.metadata.size;
        let block = M::BLOCK_BYTES as u64;
        let length_at =
            |offset: u64| usize::try_from((size - offset).min(block)).unwrap_or(M::BLOCK_BYTES);
        let seek_to = |from| match seek(file, from) {
            Err(Errno::NXIO) => Ok(u64::MAX),
            result => result,
        };
        let mut mirrored = std::mem::take(&mut entry.blocks)
            .into_iter()
            .filter(|(offset, _)| *offset < size)
            .peekable();
        let mut offset = 0;
        // The range of data that the file system has reported last.
        let mut extent = 0..0;
        while offset < size {
            if self.mirror.is_interrupted() {
                entry.blocks.extend(mirrored);
                // If the file has shrunk, the mirror has cut off a part of this block.
                if let Some((_, hash)) = entry.blocks.last_mut() {
                    *hash = UNKNOWN_HASH;
                }
                return Ok(());
            }
            if extent.end <= offset {
                let start = seek_to(SeekFrom::Data(offset))?;
                if start >= size {
                    break;
                }
                offset = start - start % block;
                extent = start..seek_to(SeekFrom::Hole(start))?;
            }
            while let Some((stale_offset, _)) =
                mirrored.next_if(|(block_offset, _)| *block_offset < offset)
            {
                self.mirror.punch(stale_offset, M::BLOCK_BYTES)?;
            }
            let bytes = &mut self.buffer[..length_at(offset)];
            match file.read_exact_at(bytes, offset) {
                // The file has shrunk, so the next pass reads it again.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => bytes.fill(0),
                result => result?,
            }
            let hash = hash_block(bytes, self.seed);
            let previous = mirrored.next_if(|(block_offset, _)| *block_offset == offset);
            if previous != Some((offset, hash)) {
                let is_dense = extent.start <= offset && offset + bytes.len() as u64 <= extent.end;
                if is_dense || !M::KEEPS_SMALL_HOLES {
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
        mirrored.try_for_each(|(stale_offset, _)| {
            self.mirror.punch(stale_offset, length_at(stale_offset))
        })
    }
}
