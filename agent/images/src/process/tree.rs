//! Writes the entries of a layer as a directory for overlayfs. The process must be chrooted into that
//! directory, so the kernel resolves every path and link inside.

use std::{
    collections::BTreeSet,
    fs::{self, File, Metadata, Permissions},
    io::{self, ErrorKind, Read, Seek, SeekFrom},
    os::unix::{
        ffi::{OsStrExt, OsStringExt},
        fs::{FileTypeExt, PermissionsExt, lchown, symlink},
    },
    path::{Path, PathBuf},
};

use muster_archive::entries::{SparseMap, TarEntries, TarEntry, inside};
use rustix::{
    fs::{
        AtFlags, CWD, FileType, Mode, Timespec, Timestamps, XattrFlags, lsetxattr, mknodat,
        utimensat,
    },
    io::Errno,
};
use tar::EntryType;

use crate::space::DiskSpaceGuard;

pub(crate) const WHITEOUT: &[u8] = b".wh.";
pub(crate) const OPAQUE: &[u8] = b".wh..wh..opq";
pub(crate) const OPAQUE_ATTRIBUTE: &str = "trusted.overlay.opaque";
/// Prefix of other files of AUFS, which are no content.
const AUFS: &[u8] = b".wh..wh.";
/// Space that a file, directory or link takes besides its content.
const ENTRY_BYTES: u64 = 4 << 10;

/// A layer that is being written.
pub(crate) struct Tree {
    space: DiskSpaceGuard,
    pub(crate) bytes: u64,
    /// Directories that have content, but that the layer does not list (yet).
    pub(crate) unlisted: BTreeSet<PathBuf>,
    /// Hard links whose targets may be in a layer below, each with its target.
    pub(crate) links: Vec<[PathBuf; 2]>,
    /// Directories and their times, which are set last.
    times: Vec<(PathBuf, Timespec)>,
}

impl Tree {
    pub(crate) fn new() -> Self {
        Self {
            space: DiskSpaceGuard::new("/".into()),
            bytes: 0,
            unlisted: BTreeSet::from([PathBuf::from("/")]),
            links: Vec::new(),
            times: Vec::new(),
        }
    }

    /// Writes the next entry, whose content `entries` returns.
    pub(crate) fn put<R: Read>(
        &mut self,
        entry: &TarEntry,
        entries: &mut TarEntries<R>,
    ) -> io::Result<()> {
        let path = inside(&entry.path);
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return match entry.kind {
                EntryType::Directory => self.finish(entry, &path),
                _ => Ok(()),
            };
        };
        self.space.take(ENTRY_BYTES)?;
        self.make_parents(parent)?;
        let name = name.as_bytes();
        if name == OPAQUE {
            return make_opaque(parent);
        }
        if name.starts_with(AUFS) {
            return Ok(());
        }
        if let Some(hidden) = name.strip_prefix(WHITEOUT) {
            return hide(parent, hidden);
        }
        let there = fs::symlink_metadata(&path).ok();
        if let Some(there) = &there {
            self.make_room(entry, &path, there)?;
        }
        match entry.kind {
            EntryType::Directory => {
                if !there.as_ref().is_some_and(Metadata::is_dir) {
                    make_dir(&path, there.as_ref().is_some_and(is_whiteout))?;
                }
            }
            EntryType::Regular | EntryType::Continuous => {
                let mut file = File::create_new(&path)?;
                match &entry.sparse {
                    None => self.bytes += self.space.copy(entries, &mut file)?,
                    Some(SparseMap { size, extents }) => {
                        for (offset, length) in extents {
                            file.seek(SeekFrom::Start(*offset))?;
                            self.bytes += self.space.copy(&mut entries.take(*length), &mut file)?;
                        }
                        file.set_len(*size)?;
                    }
                }
            }
            EntryType::Symlink => symlink(link(entry)?, &path)?,
            // The link has the owner, mode and time of its target.
            EntryType::Link => {
                let target = inside(link(entry)?);
                match fs::hard_link(&target, &path) {
                    Err(error) if error.kind() == ErrorKind::NotFound => {
                        let name = path.file_name().unwrap_or_default();
                        self.links
                            .push([fs::canonicalize(parent)?.join(name), target]);
                        return Ok(());
                    }
                    linked => return linked,
                }
            }
            EntryType::Fifo => mknodat(CWD, &path, FileType::Fifo, Mode::empty(), 0)?,
            // Devices come from the engine, never from an image.
            _ => return Ok(()),
        }
        self.finish(entry, &path)
    }

    /// Sets the times of the directories.
    pub(crate) fn close(&self) {
        for (path, time) in &self.times {
            // A later entry may have removed the directory.
            let _ = set_time(path, *time);
        }
    }

    /// Removes what is at the path of a new entry. A directory remains for a directory.
    fn make_room(&mut self, entry: &TarEntry, path: &Path, there: &Metadata) -> io::Result<()> {
        match (there.is_dir(), entry.kind) {
            (true, EntryType::Directory) => Ok(()),
            (true, _) => {
                self.unlisted.retain(|dir| !dir.starts_with(path));
                fs::remove_dir_all(path)
            }
            (false, _) => fs::remove_file(path),
        }
    }

    fn make_parents(&mut self, parent: &Path) -> io::Result<()> {
        let mut missing = Vec::new();
        for dir in parent.ancestors() {
            match fs::metadata(dir) {
                Ok(there) if there.is_dir() => break,
                Ok(there) if is_whiteout(&there) => {
                    missing.push((dir, true));
                    break;
                }
                Ok(_) => return Err(ErrorKind::NotADirectory.into()),
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    missing.push((dir, false));
                }
                Err(error) => return Err(error),
            }
        }
        for (dir, hidden) in missing.into_iter().rev() {
            if hidden {
                fs::remove_file(dir)?;
            }
            self.space.take(ENTRY_BYTES)?;
            make_dir(dir, hidden)?;
            self.unlisted.insert(dir.to_owned());
        }
        Ok(())
    }

    /// Sets owner, mode, attributes and time, in this order. A change of owner removes set-user-ID
    /// bits and capabilities.
    fn finish(&mut self, entry: &TarEntry, path: &Path) -> io::Result<()> {
        lchown(path, Some(entry.uid), Some(entry.gid))?;
        if entry.kind != EntryType::Symlink {
            fs::set_permissions(path, Permissions::from_mode(entry.mode))?;
        }
        for (name, value) in &entry.attributes {
            // Attributes such as `trusted.overlay.redirect` would steer overlayfs.
            let is_user = name.as_bytes().starts_with(b"user.");
            if !is_user && name != "security.capability" {
                continue;
            }
            match lsetxattr(path, name, value, XattrFlags::empty()) {
                // Some file systems have no such attributes, and links have none anywhere.
                Err(Errno::NOTSUP | Errno::PERM) if is_user => {}
                result => result?,
            }
        }
        let time = Timespec {
            tv_sec: entry.modified.0,
            tv_nsec: entry.modified.1.into(),
        };
        if entry.kind == EntryType::Directory {
            self.unlisted.remove(path);
            self.times.push((path.to_owned(), time));
            return Ok(());
        }
        set_time(path, time)
    }
}

fn link(entry: &TarEntry) -> io::Result<&Path> {
    let missing = || io::Error::new(ErrorKind::InvalidData, "a link has no target");
    entry.link.as_deref().ok_or_else(missing)
}

/// Hides a file or directory of the layers below.
fn hide(parent: &Path, name: &[u8]) -> io::Result<()> {
    if matches!(name, b"" | b"." | b"..") {
        let wrong = "the name of a removed file is not a file name";
        return Err(io::Error::new(ErrorKind::InvalidData, wrong));
    }
    let path = parent.join(PathBuf::from(std::ffi::OsString::from_vec(name.to_vec())));
    match fs::symlink_metadata(&path) {
        Ok(there) if there.is_dir() => make_opaque(&path),
        // A new file of the same name hides the old one.
        Ok(_) => Ok(()),
        Err(_) => {
            mknodat(CWD, &path, FileType::CharacterDevice, Mode::empty(), 0)?;
            Ok(())
        }
    }
}

fn is_whiteout(there: &Metadata) -> bool {
    there.file_type().is_char_device()
}

/// Hides the content that the directory has in the layers below.
fn make_opaque(dir: &Path) -> io::Result<()> {
    Ok(lsetxattr(dir, OPAQUE_ATTRIBUTE, b"y", XattrFlags::empty())?)
}

fn make_dir(path: &Path, opaque: bool) -> io::Result<()> {
    fs::create_dir(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o755))?;
    if opaque { make_opaque(path) } else { Ok(()) }
}

fn set_time(path: &Path, time: Timespec) -> io::Result<()> {
    let times = Timestamps {
        last_access: time,
        last_modification: time,
    };
    Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}
