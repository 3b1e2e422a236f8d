//! Writes a directory for a move or a restore. Its paths come from another host or from a store, so none may lead
//! outside.

use std::{
    ffi::OsStr,
    fs::{self, File, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::{FileExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::mpsc::{self, SyncSender},
    thread,
};

use rustix::fs::{
    self as sys, AtFlags, FileType, Gid, Mode, Timespec, Timestamps, Uid, XattrFlags,
};

use crate::{
    files::{self, FileMetadata, at},
    source::EntryChange,
};

/// Amount after which the disk begins to write. The copy stays at most two of them ahead of the disk, because
/// every `fsync` of a database or of the managers' log may have to wait for it.
const FLUSH_BYTES: usize = 64 << 20;

#[derive(Debug)]
pub(crate) struct Destination {
    root: File,
    /// The directory of the last path.
    parent: Option<(PathBuf, File)>,
    file: Option<File>,
    written: usize,
    flushes: SyncSender<()>,
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why)
}

impl Destination {
    pub(crate) fn new(path: &Path) -> io::Result<Self> {
        // A task may reach the directory above, and put a link here.
        let flags = sys::OFlags::DIRECTORY | sys::OFlags::NOFOLLOW | sys::OFlags::CLOEXEC;
        let open = || sys::open(path, flags, Mode::empty()).map(File::from);
        let (flushed, (flushes, requests)) = (open()?, mpsc::sync_channel(0));
        // Each open file learns of errors by itself, so `sync` still reports them.
        thread::spawn(move || requests.iter().for_each(|()| _ = sys::syncfs(&flushed)));
        Ok(Self {
            root: open()?,
            parent: None,
            file: None,
            written: 0,
            flushes,
        })
    }

    pub(crate) fn reserve(&self, bytes: u64) -> io::Result<()> {
        files::check_room(&self.root, bytes, "choose another node")
    }

    /// Returns the directory of the path, and the name in it.
    fn locate<'p>(&mut self, path: &'p Path) -> io::Result<(&File, &'p OsStr)> {
        if path.as_os_str().is_empty() {
            return Ok((&self.root, OsStr::new(".")));
        }
        let (above, name) = path
            .parent()
            .zip(path.file_name())
            .ok_or_else(|| invalid("a path has no name"))?;
        let parent = match self.parent.take().filter(|(known, _)| known == above) {
            Some(parent) => parent,
            None => (above.to_owned(), files::handle_below(&self.root, above)?),
        };
        Ok((&self.parent.insert(parent).1, name))
    }

    pub(crate) fn change(&mut self, path: &Path, change: EntryChange<'_>) -> io::Result<()> {
        self.file = None;
        match change {
            EntryChange::Create(metadata) => self.create(path, metadata),
            EntryChange::Link(first) => self.link(path, first),
            EntryChange::SetMetadata(metadata) => self.set_metadata(path, metadata),
            EntryChange::Remove => self.remove(path),
        }
        .map_err(at(path))
    }

    fn create(&mut self, path: &Path, metadata: &FileMetadata) -> io::Result<()> {
        let (directory, name) = self.locate(path)?;
        Ok(match metadata.kind() {
            FileType::Directory => sys::mkdirat(directory, name, Mode::RWXU),
            FileType::Symlink => sys::symlinkat(&metadata.link_target, directory, name),
            kind => sys::mknodat(
                directory,
                name,
                kind,
                Mode::RUSR | Mode::WUSR,
                metadata.device,
            ),
        }?)
    }

    fn link(&mut self, path: &Path, first: &Path) -> io::Result<()> {
        let (directory, first_name) = self.locate(first)?;
        let first_directory = directory.try_clone()?;
        let (directory, name) = self.locate(path)?;
        Ok(sys::linkat(
            first_directory,
            first_name,
            directory,
            name,
            AtFlags::empty(),
        )?)
    }

    fn remove(&mut self, path: &Path) -> io::Result<()> {
        let (directory, name) = self.locate(path)?;
        let path = files::path_of(directory).join(name);
        if path.symlink_metadata()?.is_dir() {
            fs::remove_dir_all(path)
        } else {
            fs::remove_file(path)
        }
    }

    fn set_metadata(&mut self, path: &Path, metadata: &FileMetadata) -> io::Result<()> {
        let (directory, name) = self.locate(path)?;
        let handle = files::handle(directory, name)?;
        let exact = files::path_of(&handle);
        // A new owner clears capabilities and the set-id bits, so it comes first.
        let (uid, gid) = (
            Uid::from_raw_unchecked(metadata.uid),
            Gid::from_raw_unchecked(metadata.gid),
        );
        sys::chownat(&handle, "", Some(uid), Some(gid), AtFlags::EMPTY_PATH)?;
        for name in files::attribute_names(&exact)? {
            if !metadata
                .attributes
                .iter()
                .any(|(wanted, _)| *wanted == name)
            {
                sys::removexattr(&exact, &name)?;
            }
        }
        for (name, value) in &metadata.attributes {
            sys::setxattr(&exact, name, value, XattrFlags::empty())?;
        }
        if metadata.kind() != FileType::Symlink {
            fs::set_permissions(&exact, Permissions::from_mode(metadata.mode & 0o7777))?;
        }
        let time = Timespec {
            tv_sec: metadata.mtime.0,
            tv_nsec: metadata.mtime.1.into(),
        };
        Ok(sys::utimensat(
            directory,
            name,
            &Timestamps {
                last_access: time,
                last_modification: time,
            },
            AtFlags::SYMLINK_NOFOLLOW,
        )?)
    }

    /// Opens an existing file for [`Destination::file`].
    pub(crate) fn open(&mut self, path: &Path) -> io::Result<&File> {
        let (directory, name) = self.locate(path)?;
        let handle = files::handle(directory, name)?;
        if !handle.metadata()?.is_file() {
            return Err(invalid("only a regular file has content"));
        }
        Ok(self
            .file
            .insert(File::options().write(true).open(files::path_of(&handle))?))
    }

    pub(crate) fn file(&self) -> io::Result<&File> {
        self.file
            .as_ref()
            .ok_or_else(|| invalid("content comes without its file"))
    }

    pub(crate) fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.written += bytes.len();
        if self.written % files::CHECK_BYTES < bytes.len() {
            self.reserve(bytes.len() as u64)?;
        }
        if self.written % FLUSH_BYTES < bytes.len() {
            let _ = self.flushes.send(());
        }
        self.file()?.write_all_at(bytes, offset)
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        Ok(sys::syncfs(&self.root)?)
    }
}
