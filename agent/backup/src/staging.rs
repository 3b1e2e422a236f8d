//! The [`Mirror`] of a backup, which holds copies of the changed files until they are uploaded.
//!
//! Each copy is a file in one flat directory, named by the id of its entry. Only content is copied. Names and metadata
//! stay in memory, and unchanged files come from the previous backup. A copy is a clone if the file system supports
//! that. Otherwise the free space is checked before and during the copying.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use muster_files::{self as files, EntryChange};
use rustix::fs::ioctl_ficlone;

use crate::source::{Entry, Mirror};

const NO_ROOM_ADVICE: &str = "use the method stop or command";

#[derive(Debug)]
pub(crate) struct Staging {
    /// `None` if the upload reads the volume itself.
    directory: Option<PathBuf>,
    /// The file system shares blocks between files.
    can_clone: bool,
    /// The copy that was opened last.
    file: Option<File>,
    written_bytes: usize,
}

impl Staging {
    pub(crate) fn new(directory: Option<&Path>) -> io::Result<Self> {
        let can_clone = match directory {
            Some(directory) => supports_clones(directory)?,
            None => false,
        };
        Ok(Self {
            can_clone,
            directory: directory.map(Path::to_owned),
            file: None,
            written_bytes: 0,
        })
    }

    /// Returns the path of the entry's copy, or `None` if no copies are made.
    pub(crate) fn path_of(&self, entry: &Entry) -> Option<PathBuf> {
        Some(self.directory.as_ref()?.join(entry.id.to_string()))
    }

    /// Removes the entry's copy after the caller has opened it. Its disk space is then freed as soon as it is uploaded.
    pub(crate) fn release(&self, entry: &Entry) -> io::Result<()> {
        self.path_of(entry).map_or(Ok(()), std::fs::remove_file)
    }

    fn file(&self) -> io::Result<&File> {
        self.file
            .as_ref()
            .ok_or_else(|| io::ErrorKind::InvalidInput.into())
    }
}

impl Mirror for Staging {
    const KEEPS_LINKS: bool = false;

    fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        match &self.directory {
            Some(directory) if !self.can_clone => {
                files::check_room(&File::open(directory)?, bytes, NO_ROOM_ADVICE)
            }
            Some(_) | None => Ok(()),
        }
    }

    fn open(&mut self, _: &Path, entry: &Entry, content: &File) -> io::Result<bool> {
        let Some(path) = self.path_of(entry) else {
            return Ok(false);
        };
        // An entry without hashes of blocks has no copy yet, or a clone. In both cases the copy is made afresh.
        let is_fresh = entry.blocks.is_empty();
        let file = self.file.insert(
            File::options()
                .write(true)
                .create(true)
                .truncate(is_fresh)
                .open(path)?,
        );
        let is_cloned = self.can_clone && is_fresh && ioctl_ficlone(&*file, content).is_ok();
        file.set_len(entry.metadata.size)?;
        Ok(!is_cloned)
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.written_bytes += bytes.len();
        // The free space is checked each time that the total passes a multiple of `CHECK_BYTES`.
        if self.written_bytes % files::CHECK_BYTES < bytes.len() {
            files::check_room(self.file()?, bytes.len() as u64, NO_ROOM_ADVICE)?;
        }
        self.file()?.write_all_at(bytes, offset)
    }

    fn punch(&mut self, offset: u64, length: usize) -> io::Result<()> {
        files::punch_hole(self.file()?, offset, length)
    }

    fn change(&mut self, _: &Path, _: &Entry, _: EntryChange<'_>) -> io::Result<()> {
        Ok(())
    }
}

/// Returns whether the file system can clone files. It leaves two empty files in the directory.
fn supports_clones(directory: &Path) -> io::Result<bool> {
    let clone = File::create_new(directory.join("clone"))?;
    let original = File::create_new(directory.join("original"))?;
    Ok(ioctl_ficlone(clone, original).is_ok())
}
