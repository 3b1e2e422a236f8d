//! Writes a tree. Its paths come from another host, a store or an archive, so none may lead outside.

use std::{
    ffi::OsStr,
    fs::{self, File, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::{FileExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::mpsc::{self, SyncSender},
    thread,
};

use rustix::{
    fs::{self as sys, AtFlags, FileType, Gid, Mode, Timespec, Timestamps, Uid, XattrFlags},
    io::Errno,
};

use crate::{
    CHECK_BYTES, FileMetadata, at, check_room, handle, handle_below, metadata::attribute_names,
    path_of,
};

/// Amount after which the disk begins to write. The copy stays at most two of them ahead of the disk, because
/// every `fsync` of a database or of the managers' log may have to wait for it.
const FLUSH_BYTES: usize = 64 << 20;

#[derive(Clone, Copy, Debug)]
pub enum EntryChange<'a> {
    Create(&'a FileMetadata),
    /// Creates another name for the file at this path.
    Link(&'a Path),
    /// Comes after the content, and after the entries of a directory.
    SetMetadata(&'a FileMetadata),
    Remove,
}

#[derive(Debug)]
pub struct Destination {
    root: File,
    /// The directory of the last path.
    parent: Option<(PathBuf, File)>,
    file: Option<File>,
    written: usize,
    /// Its thread starts with the first flush.
    flushes: Option<SyncSender<()>>,
    needs_attributes: bool,
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why)
}

impl Destination {
    pub fn new(path: &Path) -> io::Result<Self> {
        // A task may reach the directory above, and put a link here.
        let flags = sys::OFlags::DIRECTORY | sys::OFlags::NOFOLLOW | sys::OFlags::CLOEXEC;
        Ok(Self {
            root: sys::open(path, flags, Mode::empty())?.into(),
            parent: None,
            file: None,
            written: 0,
            flushes: None,
            needs_attributes: true,
        })
    }

    /// Sets extended attributes only as far as the file system has them, and removes none.
    #[must_use]
    pub fn with_optional_attributes(self) -> Self {
        Self {
            needs_attributes: false,
            ..self
        }
    }

    pub fn reserve(&self, bytes: u64) -> io::Result<()> {
        check_room(&self.root, bytes, "choose another node")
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
            None => (above.to_owned(), handle_below(&self.root, above)?),
        };
        Ok((&self.parent.insert(parent).1, name))
    }

    /// Returns the type of an entry, or `None` if there is none.
    pub fn kind(&mut self, path: &Path) -> io::Result<Option<FileType>> {
        let (directory, name) = self.locate(path)?;
        match sys::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => Ok(None),
            stat => Ok(Some(FileType::from_raw_mode(stat?.st_mode))),
        }
    }

    pub fn change(&mut self, path: &Path, change: EntryChange<'_>) -> io::Result<()> {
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
        let path = path_of(directory).join(name);
        if path.symlink_metadata()?.is_dir() {
            fs::remove_dir_all(path)
        } else {
            fs::remove_file(path)
        }
    }

    fn set_metadata(&mut self, path: &Path, metadata: &FileMetadata) -> io::Result<()> {
        let needs_attributes = self.needs_attributes;
        let (directory, name) = self.locate(path)?;
        let handle = handle(directory, name)?;
        let exact = path_of(&handle);
        // A new owner clears capabilities and the set-id bits, so it comes first.
        let uid = Uid::from_raw_unchecked(metadata.uid);
        let gid = Gid::from_raw_unchecked(metadata.gid);
        sys::chownat(&handle, "", Some(uid), Some(gid), AtFlags::EMPTY_PATH)?;
        let present = if needs_attributes {
            attribute_names(&exact)?
        } else {
            Vec::new()
        };
        for name in present {
            if !metadata
                .attributes
                .iter()
                .any(|(wanted, _)| *wanted == name)
            {
                match sys::removexattr(&exact, &name) {
                    // Each file on NFS has `system.nfs4_acl`.
                    Err(Errno::NOTSUP | Errno::INVAL) => {}
                    removed => removed?,
                }
            }
        }
        for (name, value) in &metadata.attributes {
            let set = sys::setxattr(&exact, name, value, XattrFlags::empty());
            if needs_attributes {
                set?;
            }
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
    pub fn open(&mut self, path: &Path) -> io::Result<&File> {
        let (directory, name) = self.locate(path)?;
        let handle = handle(directory, name)?;
        if !handle.metadata()?.is_file() {
            return Err(invalid("only a regular file has content"));
        }
        Ok(self
            .file
            .insert(File::options().write(true).open(path_of(&handle))?))
    }

    pub fn file(&self) -> io::Result<&File> {
        self.file
            .as_ref()
            .ok_or_else(|| invalid("content comes without its file"))
    }

    pub fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.written += bytes.len();
        if self.written % CHECK_BYTES < bytes.len() {
            self.reserve(bytes.len() as u64)?;
        }
        if self.written % FLUSH_BYTES < bytes.len() {
            self.flush()?;
        }
        self.file()?.write_all_at(bytes, offset)
    }

    fn flush(&mut self) -> io::Result<()> {
        let flushes = match self.flushes.take() {
            Some(flushes) => flushes,
            None => {
                // Each open file learns of errors by itself, so `sync` still reports them.
                let flushed = File::open(path_of(&self.root))?;
                let (flushes, requests) = mpsc::sync_channel(0);
                thread::spawn(move || requests.iter().for_each(|()| _ = sys::syncfs(&flushed)));
                flushes
            }
        };
        let _ = self.flushes.insert(flushes).send(());
        Ok(())
    }

    pub fn sync(&self) -> io::Result<()> {
        Ok(sys::syncfs(&self.root)?)
    }
}
