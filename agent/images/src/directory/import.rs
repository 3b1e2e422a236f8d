//! Unpacks a tar archive into a new directory that nobody else changes. An entry is written only below real
//! directories, so no link of the archive leads it outside.

use std::{
    ffi::OsString,
    fs::{self, File, Permissions},
    io::{self, BufRead, ErrorKind, Read, Seek, SeekFrom, Write},
    os::unix::{
        ffi::OsStrExt,
        fs::{PermissionsExt, lchown, symlink},
    },
    path::{Component, Path, PathBuf},
};

use muster_archive::{
    compression::plain,
    entries::{TarEntries, TarEntry},
};
use rustix::fs::{
    AtFlags, CWD, FileType, Mode, Timespec, Timestamps, XattrFlags, lsetxattr, makedev, mknodat,
    utimensat,
};
use tar::EntryType;

use super::SELINUX_LABEL;
use crate::space::DiskSpaceGuard;

/// Space that an entry takes besides its content.
const ENTRY_BYTES: u64 = 4 << 10;

/// Size of one write. A part with nothing but zeros becomes a hole.
const PART_BYTES: usize = 64 << 10;

/// Creates `directory` with the content of the archive, which may be compressed with gzip or zstd. Errors of the
/// kinds `InvalidData` and `UnexpectedEof` are the archive's fault. Blocks.
pub fn import(input: impl BufRead, directory: &Path) -> io::Result<()> {
    create_directory(directory)?;
    let mut tree = Tree {
        root: directory,
        checked: PathBuf::new(),
        directories: Vec::new(),
        space: DiskSpaceGuard::new(directory.to_owned()),
    };
    let mut entries = TarEntries::new(plain(input).map_err(of_archive)?);
    while let Some(entry) = entries.next_entry().map_err(of_archive)? {
        let path = entry.path.clone();
        tree.put(entry, &mut entries)
            .map_err(|error| at(&path, &error))?;
    }
    if !entries.has_end_marker() {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    // The checksum of a compressed archive comes last.
    io::copy(&mut entries.into_inner(), &mut io::sink()).map_err(of_archive)?;
    for (path, entry) in &tree.directories {
        set_attributes(path, entry).map_err(|error| at(&entry.path, &error))?;
    }
    Ok(rustix::fs::syncfs(File::open(directory)?)?)
}

struct Tree<'a> {
    root: &'a Path,
    /// The last parent that was found to consist of real directories. No entry replaces a directory.
    checked: PathBuf,
    /// They get their attributes last, because their entries would change times and inherit ACLs.
    directories: Vec<(PathBuf, TarEntry)>,
    space: DiskSpaceGuard,
}

impl Tree<'_> {
    fn put(&mut self, entry: TarEntry, content: &mut impl Read) -> io::Result<()> {
        self.space.take(ENTRY_BYTES)?;
        let path = self.resolve(&entry.path)?;
        let there = fs::symlink_metadata(&path).ok();
        match (there.as_ref().map(fs::Metadata::is_dir), entry.kind) {
            (None, _) | (Some(true), EntryType::Directory) => {}
            (Some(true), _) => return Err(damaged("it is a directory and a file")),
            (Some(false), _) => fs::remove_file(&path)?,
        }
        let link = || {
            entry
                .link
                .as_deref()
                .ok_or_else(|| damaged("the link has no target"))
        };
        let node = |kind| {
            mknodat(
                CWD,
                &path,
                kind,
                Mode::empty(),
                makedev(entry.device.0, entry.device.1),
            )
        };
        match entry.kind {
            EntryType::Directory => {
                if !there.is_some_and(|there| there.is_dir()) {
                    create_directory(&path)?;
                }
                self.directories.push((path, entry));
                return Ok(());
            }
            EntryType::Regular | EntryType::Continuous => self.write(&path, &entry, content)?,
            EntryType::Symlink => symlink(link()?, &path)?,
            EntryType::Link => {
                let target = self.resolve(link()?)?;
                if !fs::symlink_metadata(&target).is_ok_and(|target| !target.is_dir()) {
                    return Err(damaged("the target of the hard link is not in the archive"));
                }
                return fs::hard_link(target, &path);
            }
            EntryType::Fifo => node(FileType::Fifo)?,
            EntryType::Char => node(FileType::CharacterDevice)?,
            EntryType::Block => node(FileType::BlockDevice)?,
            _ => return Err(damaged("the type of the entry is unknown")),
        }
        set_attributes(&path, &entry)
    }

    /// Returns the path on the disk, and creates the directories above it that the archive has not listed.
    fn resolve(&mut self, path: &Path) -> io::Result<PathBuf> {
        let mut names: Vec<OsString> = Vec::new();
        for part in path.components() {
            match part {
                Component::Normal(name) => names.push(name.to_owned()),
                Component::CurDir => {}
                Component::ParentDir | Component::RootDir | Component::Prefix(_) => {
                    return Err(damaged("its path leads outside the volume"));
                }
            }
        }
        let Some(name) = names.pop() else {
            return Ok(self.root.to_owned());
        };
        let parent: PathBuf = names.iter().collect();
        if parent != self.checked {
            let mut above = self.root.to_owned();
            for name in &names {
                above.push(name);
                match fs::symlink_metadata(&above) {
                    Ok(there) if there.is_dir() => {}
                    Ok(_) => return Err(damaged("its path leads through a link or a file")),
                    Err(error) if error.kind() == ErrorKind::NotFound => create_directory(&above)?,
                    Err(error) => return Err(error),
                }
            }
            self.checked = parent;
        }
        Ok(self.root.join(&self.checked).join(name))
    }

    fn write(&mut self, path: &Path, entry: &TarEntry, content: &mut impl Read) -> io::Result<()> {
        let mut file = File::create_new(path)?;
        let whole = [(0, entry.size)];
        let (size, extents) = entry
            .sparse
            .as_ref()
            .map_or((entry.size, &whole[..]), |sparse| {
                (sparse.size, &sparse.extents)
            });
        let mut part = Vec::new();
        for (offset, length) in extents {
            let (mut position, mut extent) = (*offset, content.take(*length));
            loop {
                part.clear();
                let read = (&mut extent)
                    .take(PART_BYTES as u64)
                    .read_to_end(&mut part)
                    .map_err(of_archive)?;
                if read == 0 {
                    break;
                }
                if part[..] != [0; PART_BYTES] {
                    self.space.take(read as u64)?;
                    file.seek(SeekFrom::Start(position))?;
                    file.write_all(&part)?;
                }
                position += read as u64;
            }
        }
        file.set_len(size)
    }
}

/// The mode does not depend on the daemon's umask.
fn create_directory(path: &Path) -> io::Result<()> {
    fs::create_dir(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o755))
}

/// The owner comes first, because a change of owner clears set-user-ID bits and capabilities.
fn set_attributes(path: &Path, entry: &TarEntry) -> io::Result<()> {
    lchown(path, Some(entry.uid), Some(entry.gid))?;
    if entry.kind != EntryType::Symlink {
        fs::set_permissions(path, Permissions::from_mode(entry.mode))?;
    }
    for (name, value) in entry
        .attributes
        .iter()
        .filter(|(name, _)| name.as_bytes() != SELINUX_LABEL)
    {
        match lsetxattr(path, name, value, XattrFlags::empty()) {
            // macOS adds attributes that Linux has no namespace for.
            Err(rustix::io::Errno::NOTSUP) if name.as_bytes().starts_with(b"com.apple.") => {}
            set => set?,
        }
    }
    let time = Timespec {
        tv_sec: entry.modified.0,
        tv_nsec: entry.modified.1.into(),
    };
    Ok(utimensat(
        CWD,
        path,
        &Timestamps {
            last_access: time,
            last_modification: time,
        },
        AtFlags::SYMLINK_NOFOLLOW,
    )?)
}

fn damaged(text: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, text)
}

/// The decoders have error kinds of their own, and their messages can quote bytes of the input.
fn of_archive(error: io::Error) -> io::Error {
    match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::InvalidData => error,
        _ => damaged("it is not a tar archive, or it is damaged"),
    }
}

fn at(path: &Path, error: &io::Error) -> io::Error {
    let path: String = path.to_string_lossy().chars().take(200).collect();
    io::Error::new(error.kind(), format!("entry {path:?}: {error}"))
}
