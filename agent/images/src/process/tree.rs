//! Writes the entries of a layer as a directory for overlayfs. The process must be chrooted into that
//! directory, so the kernel resolves every path and link inside.
//!
//! A layer marks removed files by special names, which become the whiteouts and opaque directories of overlayfs. Apart
//! from these, a layer can create no device, and no extended attribute that overlayfs interprets.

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

/// An entry `.wh.NAME` removes `NAME` of the layers below.
pub(crate) const WHITEOUT: &[u8] = b".wh.";
/// An entry of this name removes everything that its directory has in the layers below.
pub(crate) const OPAQUE: &[u8] = b".wh..wh..opq";
pub(crate) const OPAQUE_ATTRIBUTE: &str = "trusted.overlay.opaque";
/// Prefix of the other internal files of AUFS, which are ignored.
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
    /// The modification times of directories. They are set last, because each new entry would change them.
    directory_times: Vec<(PathBuf, Timespec)>,
}

impl Tree {
    pub(crate) fn new() -> Self {
        Self {
            space: DiskSpaceGuard::new("/".into()),
            bytes: 0,
            unlisted: BTreeSet::from([PathBuf::from("/")]),
            links: Vec::new(),
            directory_times: Vec::new(),
        }
    }

    /// Writes the next entry, whose content `entries` returns.
    pub(crate) fn add_entry<R: Read>(
        &mut self,
        entry: &TarEntry,
        entries: &mut TarEntries<R>,
    ) -> io::Result<()> {
        let path = inside(&entry.path);
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            // The entry is the root directory itself.
            return match entry.kind {
                EntryType::Directory => self.set_metadata(entry, &path),
                _ => Ok(()),
            };
        };
        self.space.claim(ENTRY_BYTES)?;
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
        let existing = fs::symlink_metadata(&path).ok();
        if let Some(existing) = &existing {
            self.remove_existing(entry, &path, existing)?;
        }
        match entry.kind {
            EntryType::Directory => {
                if !existing.as_ref().is_some_and(Metadata::is_dir) {
                    // The layer has removed the old directory, so the new one must not show its content.
                    let replaces_whiteout = existing.as_ref().is_some_and(is_whiteout);
                    make_dir(&path, replaces_whiteout)?;
                }
            }
            EntryType::Regular | EntryType::Continuous => self.write_file(entry, &path, entries)?,
            EntryType::Symlink => symlink(link_target(entry)?, &path)?,
            // The link has the owner, mode and time of its target.
            EntryType::Link => return self.make_hard_link(entry, &path, parent),
            EntryType::Fifo => mknodat(CWD, &path, FileType::Fifo, Mode::empty(), 0)?,
            // Devices come from the engine, never from an image.
            _ => return Ok(()),
        }
        self.set_metadata(entry, &path)
    }

    fn write_file(
        &mut self,
        entry: &TarEntry,
        path: &Path,
        content: &mut impl Read,
    ) -> io::Result<()> {
        let mut file = File::create_new(path)?;
        let Some(SparseMap { size, extents }) = &entry.sparse else {
            self.bytes += self.space.copy(content, &mut file)?;
            return Ok(());
        };
        for (offset, length) in extents {
            file.seek(SeekFrom::Start(*offset))?;
            self.bytes += self.space.copy(&mut content.take(*length), &mut file)?;
        }
        file.set_len(*size)
    }

    /// Creates a hard link. If this layer lacks the target, the link is added to [`Self::links`] instead.
    fn make_hard_link(&mut self, entry: &TarEntry, path: &Path, parent: &Path) -> io::Result<()> {
        let target = inside(link_target(entry)?);
        match fs::hard_link(&target, path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let name = path.file_name().unwrap_or_default();
                let resolved_path = fs::canonicalize(parent)?.join(name);
                self.links.push([resolved_path, target]);
                Ok(())
            }
            result => result,
        }
    }

    /// Sets the times of the directories, after the last entry.
    pub(crate) fn set_directory_times(&self) {
        for (path, time) in &self.directory_times {
            // A later entry may have removed the directory.
            let _ = set_time(path, *time);
        }
    }

    /// Removes what is at the path of a new entry. A directory remains for a directory.
    fn remove_existing(
        &mut self,
        entry: &TarEntry,
        path: &Path,
        existing: &Metadata,
    ) -> io::Result<()> {
        if !existing.is_dir() {
            return fs::remove_file(path);
        }
        if entry.kind == EntryType::Directory {
            return Ok(());
        }
        self.unlisted.retain(|dir| !dir.starts_with(path));
        fs::remove_dir_all(path)
    }

    /// Creates `parent` and the directories above it, as far as they are missing, and notes them as unlisted.
    fn make_parents(&mut self, parent: &Path) -> io::Result<()> {
        // The missing directories, deepest first, each with whether a whiteout is in its place.
        let mut missing = Vec::new();
        for dir in parent.ancestors() {
            match fs::metadata(dir) {
                Ok(existing) if existing.is_dir() => break,
                Ok(existing) if is_whiteout(&existing) => {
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
        for (dir, replaces_whiteout) in missing.into_iter().rev() {
            if replaces_whiteout {
                fs::remove_file(dir)?;
            }
            self.space.claim(ENTRY_BYTES)?;
            make_dir(dir, replaces_whiteout)?;
            self.unlisted.insert(dir.to_owned());
        }
        Ok(())
    }

    /// Sets owner, mode, attributes and time, in this order. A change of owner removes set-user-ID
    /// bits and capabilities.
    fn set_metadata(&mut self, entry: &TarEntry, path: &Path) -> io::Result<()> {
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
            self.directory_times.push((path.to_owned(), time));
            return Ok(());
        }
        set_time(path, time)
    }
}

fn link_target(entry: &TarEntry) -> io::Result<&Path> {
    let missing = || io::Error::new(ErrorKind::InvalidData, "a link has no target");
    entry.link.as_deref().ok_or_else(missing)
}

/// Hides a file or directory of the layers below.
fn hide(parent: &Path, name: &[u8]) -> io::Result<()> {
    if matches!(name, b"" | b"." | b"..") {
        let reason = "the name of a removed file is not a file name";
        return Err(io::Error::new(ErrorKind::InvalidData, reason));
    }
    let path = parent.join(PathBuf::from(std::ffi::OsString::from_vec(name.to_vec())));
    match fs::symlink_metadata(&path) {
        Ok(existing) if existing.is_dir() => make_opaque(&path),
        // A new file of the same name hides the old one.
        Ok(_) => Ok(()),
        Err(_) => {
            mknodat(CWD, &path, FileType::CharacterDevice, Mode::empty(), 0)?;
            Ok(())
        }
    }
}

fn is_whiteout(metadata: &Metadata) -> bool {
    metadata.file_type().is_char_device()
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
