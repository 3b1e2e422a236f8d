//! Unpacks a tar archive into a new directory, for the import of a volume.
//!
//! The archive is not trusted. An entry is written only if every part of its path is a real directory, so no symbolic
//! link in the archive can lead it outside. This relies on no other process changing the directory meanwhile.

use std::{
    collections::BTreeMap,
    fs::{self, Permissions},
    io::{self, BufRead, ErrorKind, Read},
    os::unix::{
        ffi::OsStrExt,
        fs::{FileExt, PermissionsExt},
    },
    path::{Component, Path, PathBuf},
    time::SystemTime,
};

use muster_archive::{
    compression::plain,
    entries::{TarEntries, TarEntry},
};
use muster_files::{
    DEPTH_MAX, Destination, EntryChange, FileMetadata, SELINUX_LABEL, write_sparse,
};
use rustix::fs::{FileType, makedev};
use tar::EntryType;

use crate::space::DiskSpaceGuard;

/// Space that an entry takes besides its content.
const ENTRY_BYTES: u64 = 4 << 10;

/// Maximum length of a path, which is also the kernel's. It bounds memory, because the paths of all directories are
/// kept until the end.
const PATH_BYTES_MAX: usize = 4 << 10;

/// Size of one read.
const CHUNK_BYTES: usize = 64 << 10;

/// Mode of directories that the archive does not list, whatever the umask is.
const UNLISTED_MODE: u32 = 0o755;

/// Creates `directory` with the content of the archive, which may be compressed with gzip or zstd. Errors of the
/// kinds `InvalidData` and `UnexpectedEof` are the archive's fault. Blocks.
pub fn import(input: impl BufRead, directory: &Path) -> io::Result<()> {
    fs::create_dir(directory)?;
    fs::set_permissions(directory, Permissions::from_mode(UNLISTED_MODE))?;
    let mut tree = Tree {
        destination: Destination::new(directory)?,
        checked_parent: PathBuf::new(),
        directories: BTreeMap::new(),
        space: DiskSpaceGuard::new(directory.to_owned()),
    };
    let mut entries = TarEntries::new(plain(input).map_err(archive_error)?);
    while let Some(entry) = entries.next_entry().map_err(archive_error)? {
        tree.add_entry(&entry, &mut entries)
            .map_err(|error| with_path(&entry.path, &error))?;
    }
    if !entries.has_end_marker() {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    // The checksum of a compressed archive comes last.
    io::copy(&mut entries.into_inner(), &mut io::sink()).map_err(archive_error)?;
    for (path, metadata) in &tree.directories {
        tree.destination
            .change(path, EntryChange::SetMetadata(metadata))?;
    }
    tree.destination.sync()
}

struct Tree {
    destination: Destination,
    /// The last parent whose parts were all found to be real directories. This stays true, because no entry may
    /// replace a directory.
    checked_parent: PathBuf,
    /// The directories of the archive. They get their metadata last, because new entries in them would change their
    /// times and inherit their ACLs.
    directories: BTreeMap<PathBuf, FileMetadata>,
    space: DiskSpaceGuard,
}

impl Tree {
    fn add_entry(&mut self, entry: &TarEntry, content: &mut impl Read) -> io::Result<()> {
        self.space.claim(ENTRY_BYTES)?;
        let path = self.resolve(&entry.path)?;
        let metadata = metadata(entry)?;
        let existing_kind = self.destination.kind(&path)?;
        match (existing_kind, entry.kind) {
            (None, _) | (Some(FileType::Directory), EntryType::Directory) => {}
            (Some(FileType::Directory), _) => return Err(damaged("it is a directory and a file")),
            (Some(_), _) => self.destination.change(&path, EntryChange::Remove)?,
        }
        if entry.kind == EntryType::Link {
            let target = self.resolve(metadata.link_target.as_ref())?;
            return match self.destination.kind(&target)? {
                None | Some(FileType::Directory) => {
                    Err(damaged("the target of the hard link is not in the archive"))
                }
                Some(_) => self.destination.change(&path, EntryChange::Link(&target)),
            };
        }
        if existing_kind != Some(FileType::Directory) {
            self.destination
                .change(&path, EntryChange::Create(&metadata))?;
        }
        if entry.kind == EntryType::Directory {
            self.directories.insert(path, metadata);
            return Ok(());
        }
        if metadata.kind() == FileType::RegularFile {
            self.write(&path, entry, content)?;
        }
        self.destination
            .change(&path, EntryChange::SetMetadata(&metadata))
    }

    /// Returns the path below the root, and creates the directories above it that the archive has not listed.
    fn resolve(&mut self, path: &Path) -> io::Result<PathBuf> {
        let path: PathBuf = path
            .components()
            .filter(|part| *part != Component::CurDir)
            .collect();
        if !path
            .components()
            .all(|part| matches!(part, Component::Normal(_)))
        {
            return Err(damaged("its path leads outside the volume"));
        }
        if path.as_os_str().len() > PATH_BYTES_MAX {
            return Err(damaged(&format!(
                "its path has more than {PATH_BYTES_MAX} bytes"
            )));
        }
        if path.components().count() > DEPTH_MAX {
            return Err(damaged(&format!(
                "it has more than {DEPTH_MAX} levels of directories"
            )));
        }
        if let Some(parent) = path.parent()
            && parent != self.checked_parent
        {
            self.ensure_directories(parent)?;
        }
        Ok(path)
    }

    /// Checks that every part of `path` is a real directory, and creates those that are missing.
    fn ensure_directories(&mut self, path: &Path) -> io::Result<()> {
        let mut ancestor = PathBuf::new();
        for name in path {
            ancestor.push(name);
            match self.destination.kind(&ancestor)? {
                Some(FileType::Directory) => {}
                Some(_) => return Err(damaged("its path leads through a link or a file")),
                None => self.create_unlisted_directory(&ancestor)?,
            }
        }
        self.checked_parent = ancestor;
        Ok(())
    }

    fn create_unlisted_directory(&mut self, path: &Path) -> io::Result<()> {
        self.space.claim(ENTRY_BYTES)?;
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let metadata = FileMetadata {
            mode: FileType::Directory.as_raw_mode() | UNLISTED_MODE,
            uid: nix::unistd::geteuid().as_raw(),
            gid: nix::unistd::getegid().as_raw(),
            mtime: (now.as_secs().cast_signed(), 0),
            ..FileMetadata::default()
        };
        self.destination
            .change(path, EntryChange::Create(&metadata))?;
        self.destination
            .change(path, EntryChange::SetMetadata(&metadata))
    }

    /// Writes the content of a regular file. Runs of zeros become holes.
    fn write(&mut self, path: &Path, entry: &TarEntry, content: &mut impl Read) -> io::Result<()> {
        let file = self.destination.open(path)?;
        let whole_file = [(0, entry.size)];
        let (size, extents) = match &entry.sparse {
            Some(sparse) => (sparse.size, &sparse.extents[..]),
            None => (entry.size, &whole_file[..]),
        };
        let mut chunk = Vec::new();
        for (offset, length) in extents {
            let mut position = *offset;
            let mut extent = content.take(*length);
            loop {
                chunk.clear();
                let chunk_length = (&mut extent)
                    .take(CHUNK_BYTES as u64)
                    .read_to_end(&mut chunk)
                    .map_err(archive_error)?;
                if chunk_length == 0 {
                    break;
                }
                write_sparse(&chunk, position, |offset, bytes| {
                    self.space.claim(bytes.len() as u64)?;
                    file.write_all_at(bytes, offset)
                })?;
                position += chunk_length as u64;
            }
        }
        file.set_len(size)
    }
}

fn metadata(entry: &TarEntry) -> io::Result<FileMetadata> {
    let kind = match entry.kind {
        EntryType::Symlink | EntryType::Link if entry.link.is_none() => {
            return Err(damaged("the link has no target"));
        }
        EntryType::Regular | EntryType::Continuous | EntryType::Link => FileType::RegularFile,
        EntryType::Directory => FileType::Directory,
        EntryType::Symlink => FileType::Symlink,
        EntryType::Fifo => FileType::Fifo,
        EntryType::Char => FileType::CharacterDevice,
        EntryType::Block => FileType::BlockDevice,
        _ => return Err(damaged("the type of the entry is unknown")),
    };
    let mut attributes = entry.attributes.clone();
    // macOS adds attributes that Linux has no namespace for.
    attributes.retain(|(name, _)| {
        name.as_bytes() != SELINUX_LABEL && !name.as_bytes().starts_with(b"com.apple.")
    });
    Ok(FileMetadata {
        mode: kind.as_raw_mode() | entry.mode,
        uid: entry.uid,
        gid: entry.gid,
        size: entry.size,
        mtime: entry.modified,
        device: makedev(entry.device.0, entry.device.1),
        link_target: entry.link.clone().unwrap_or_default().into(),
        attributes,
    })
}

fn damaged(text: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, text)
}

/// Converts an error of reading the archive to the kind `InvalidData` or `UnexpectedEof`. The decoders also use other
/// kinds, and those errors get a fixed message, because theirs can quote bytes of the input.
fn archive_error(error: io::Error) -> io::Error {
    match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::InvalidData => error,
        _ => damaged("it is not a tar archive, or it is damaged"),
    }
}

fn with_path(path: &Path, error: &io::Error) -> io::Error {
    let path: String = path.to_string_lossy().chars().take(200).collect();
    io::Error::new(error.kind(), format!("entry {path:?}: {error}"))
}
