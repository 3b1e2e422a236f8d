//! Keeps the content of changed files aside for a backup, each under the id of its entry. The entries themselves stay
//! in memory, and unchanged files stay in the previous backup.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use muster_files::{self as files, EntryChange};
use rustix::fs::ioctl_ficlone;

use crate::source::{Entry, Mirror};

const WITHOUT_ROOM: &str = "use the method stop or command";

#[derive(Debug)]
pub(crate) struct Staging {
    /// `None` if the upload reads the volume itself.
    directory: Option<PathBuf>,
    /// The file system shares blocks between files.
    clones: bool,
    file: Option<File>,
    written: usize,
}

impl Staging {
    pub(crate) fn new(directory: Option<&Path>) -> io::Result<Self> {
        let probe = |directory: &Path| {
            let create = |name| File::create_new(directory.join(name));
            Ok::<_, io::Error>(ioctl_ficlone(create("clone")?, create("original")?).is_ok())
        };
        Ok(Self {
            clones: directory.map(probe).transpose()?.unwrap_or_default(),
            directory: directory.map(Path::to_owned),
            file: None,
            written: 0,
        })
    }

    pub(crate) fn path_of(&self, entry: &Entry) -> Option<PathBuf> {
        Some(self.directory.as_ref()?.join(entry.id.to_string()))
    }

    /// The room is free as soon as the open file is uploaded.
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
        match self.directory.as_ref().filter(|_| !self.clones) {
            Some(directory) => files::check_room(&File::open(directory)?, bytes, WITHOUT_ROOM),
            None => Ok(()),
        }
    }

    fn open(&mut self, _: &Path, entry: &Entry, content: &File) -> io::Result<bool> {
        let Some(path) = self.path_of(entry) else {
            return Ok(false);
        };
        // Without hashes, the file is new or a clone.
        let is_fresh = entry.blocks.is_empty();
        let file = self.file.insert(
            File::options()
                .write(true)
                .create(true)
                .truncate(is_fresh)
                .open(path)?,
        );
        let is_cloned = self.clones && is_fresh && ioctl_ficlone(&*file, content).is_ok();
        file.set_len(entry.metadata.size).map(|()| !is_cloned)
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.written += bytes.len();
        if self.written % files::CHECK_BYTES < bytes.len() {
            files::check_room(self.file()?, bytes.len() as u64, WITHOUT_ROOM)?;
        }
        self.file()?.write_all_at(bytes, offset)
    }

    fn punch(&mut self, offset: u64, length: usize) -> io::Result<()> {
        files::punch_hole(self.file()?, offset, length)
    }

    fn change(&mut self, _: &Path, _: EntryChange<'_>) -> io::Result<()> {
        Ok(())
    }
}
