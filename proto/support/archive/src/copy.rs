//! The archives of `muster cp`. The first entry has the empty path, and is the file or directory that is copied.
//!
//! A container can have made the archive, and can change the destination meanwhile, so no link is followed below the
//! destination. Each file replaces its predecessor as a whole, unless that is mounted alone. Devices, FIFOs, owners,
//! attributes and set-id bits are not copied. Everything here blocks.

#[cfg(test)]
mod tests;

use std::{
    ffi::{OsStr, OsString},
    fs::{self, File},
    hash::{BuildHasher, RandomState},
    io::{self, ErrorKind, Read, Write},
    mem::ManuallyDrop,
    os::{
        fd::OwnedFd,
        unix::fs::{PermissionsExt, fchown},
    },
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use rustix::{
    fs::{self as sys, AtFlags, FileType, Gid, Mode, OFlags, Uid},
    io::Errno,
};
use tar::{Builder, EntryType, Header};

use crate::entries::{TarEntries, TarEntry, inside};

/// The name of a copy that is the destination directory itself.
pub const CONTENTS: &str = ".";

/// Maximum number of paths that are reported as left out.
const LEFT_OUT_MAX: usize = 1_000;

/// A user and a group.
pub type Owner = (u32, u32);

/// Returns the name that a copy of the path gets in a directory. As with `cp`, `dir/.` stands for the contents.
#[must_use]
pub fn name_of(source: &str) -> &str {
    match source.trim_end_matches('/').rsplit('/').next() {
        None | Some("" | "..") => CONTENTS,
        Some(name) => name,
    }
}

/// Writes the archive. After an error it has no end marker.
pub fn pack(source: &Path, output: &mut dyn Write) -> io::Result<()> {
    // It would write the marker when it is dropped.
    let mut builder = ManuallyDrop::new(Builder::new(output));
    let source = fs::canonicalize(source).map_err(at(source))?;
    let mut pending = vec![(source, PathBuf::from(CONTENTS))];
    while let Some((path, name)) = pending.pop() {
        let names = append(&mut builder, &path, &name).map_err(at(&path))?;
        pending.extend(
            names
                .iter()
                .map(|below| (path.join(below), name.join(below))),
        );
    }
    builder.finish()
}

/// Returns the entries of a directory.
fn append(
    builder: &mut Builder<&mut dyn Write>,
    path: &Path,
    name: &Path,
) -> io::Result<Vec<OsString>> {
    let found = fs::symlink_metadata(path)?;
    let mut header = Header::new_gnu();
    header.set_metadata(&found);
    if found.is_symlink() {
        builder.append_link(&mut header, name, fs::read_link(path)?)?;
    } else if found.is_file() {
        let mut content = File::open(path)?.take(found.len());
        builder.append_data(&mut header, name, &mut content)?;
        if content.limit() > 0 {
            return Err(io::Error::other("it has shrunk during the copy"));
        }
    } else {
        builder.append_data(&mut header, name, io::empty())?;
    }
    if !found.is_dir() {
        return Ok(Vec::new());
    }
    let entries = fs::read_dir(path)?;
    entries.map(|entry| Ok(entry?.file_name())).collect()
}

/// The place of a copy.
#[derive(Debug)]
pub struct CopyTarget {
    directory: OwnedFd,
    name: OsString,
    /// For messages.
    path: PathBuf,
    /// The user has written a slash at the end of a path that does not exist.
    needs_directory: bool,
    /// Of new entries. `None` leaves them to this process.
    owner: Option<Owner>,
}

impl CopyTarget {
    /// A copy goes into `path` under its `name` if that is a directory, and takes the place of `path` otherwise.
    pub fn find(
        path: &str,
        name: &str,
        owner: Option<Owner>,
        open_directory: impl Fn(&Path) -> io::Result<OwnedFd>,
    ) -> io::Result<Self> {
        if name_of(name) != name {
            return Err(io::Error::other("the name of the copy is a path"));
        }
        let needs_directory = path.ends_with('/');
        let path = Path::new(path);
        let error = match open_directory(path) {
            Ok(directory) => {
                return Ok(Self {
                    directory,
                    name: name.into(),
                    path: path.join(name),
                    needs_directory: false,
                    owner,
                });
            }
            Err(error) => error,
        };
        let is_no_directory =
            matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
        let parts = path.parent().zip(path.file_name());
        let (parent, name) = parts
            .filter(|_| is_no_directory)
            .ok_or(error)
            .map_err(at(path))?;
        let parent = Path::new(CONTENTS).join(parent);
        Ok(Self {
            directory: open_directory(&parent).map_err(at(&parent))?,
            name: name.to_owned(),
            path: path.to_owned(),
            needs_directory,
            owner,
        })
    }

    /// Returns the first paths that are left out, because they are neither files, directories nor links.
    pub fn unpack(&self, input: impl Read) -> io::Result<Vec<PathBuf>> {
        self.unpack_checked(input, |_, _| Ok(()))
    }

    /// Like [`Self::unpack`]. `admit` gets the directory and the size of each entry before it is written.
    pub fn unpack_checked(
        &self,
        input: impl Read,
        mut admit: impl FnMut(&OwnedFd, u64) -> io::Result<()>,
    ) -> io::Result<Vec<PathBuf>> {
        let mut entries = TarEntries::new(input);
        let mut left_out = Vec::new();
        let mut has_root = false;
        while let Some(entry) = entries.next_entry()? {
            let below = relative(&entry.path);
            let shown: PathBuf = self.path.components().chain(below.components()).collect();
            let is_written = self
                .write(&entry, &below, &mut entries, &mut admit)
                .map_err(at(&shown))?;
            has_root |= is_written && below.as_os_str().is_empty();
            if !is_written && left_out.len() < LEFT_OUT_MAX {
                left_out.push(shown);
            }
        }
        match (entries.has_end_marker(), has_root) {
            (true, true) => Ok(left_out),
            (true, false) => Err(io::Error::other(
                "the source is neither a file nor a directory",
            )),
            (false, _) => Err(ErrorKind::UnexpectedEof.into()),
        }
    }

    /// Returns the directory of an entry, and its name there.
    fn locate<'a>(&'a self, below: &'a Path) -> io::Result<(OwnedFd, &'a OsStr)> {
        let mut directory = self.directory.try_clone()?;
        let mut name = self.name.as_os_str();
        for next in below {
            directory = open_below(&directory, name)?;
            name = next;
        }
        Ok((directory, name))
    }

    fn write(
        &self,
        entry: &TarEntry,
        below: &Path,
        content: &mut dyn Read,
        admit: &mut dyn FnMut(&OwnedFd, u64) -> io::Result<()>,
    ) -> io::Result<bool> {
        let (directory, name) = self.locate(below)?;
        admit(&directory, entry.size)?;
        let former = match sys::statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => None,
            found => Some(found?),
        };
        let former_type = former.map(|found| FileType::from_raw_mode(found.st_mode));
        match (entry.kind, former_type) {
            (EntryType::Directory, Some(FileType::Directory)) => {}
            (EntryType::Directory, Some(_)) => {
                return Err(io::Error::other(
                    "it is no directory, and cannot become one",
                ));
            }
            (EntryType::Directory, None) => {
                sys::mkdirat(&directory, name, Mode::RWXU)?;
                // Its entries follow, so it stays writable.
                set_metadata(
                    &open_below(&directory, name)?.into(),
                    entry.mode | 0o700,
                    self.owner,
                )?;
            }
            (_, Some(FileType::Directory)) => {
                return Err(io::Error::other(
                    "it is a directory, which no file replaces",
                ));
            }
            (_, Some(kind)) if kind != FileType::RegularFile && below.as_os_str().is_empty() => {
                return Err(io::Error::other(
                    "it is a link or a device; name the file itself",
                ));
            }
            (_, _) if self.needs_directory && below.as_os_str().is_empty() => {
                return Err(io::Error::other("there is no such directory"));
            }
            (EntryType::Regular | EntryType::Symlink | EntryType::Link, _) => {
                let kept = former.map(|found| (found.st_uid, found.st_gid));
                let owner = self.owner.map(|own| kept.unwrap_or(own));
                let random = RandomState::new().hash_one(name);
                let temporary = OsString::from(format!(".muster-cp-{random:016x}"));
                let created = self.create(entry, (&directory, &temporary), owner, content);
                let renamed = created.and_then(|()| rename(&directory, &temporary, name));
                // It is gone after a success, unless both are names of one file.
                _ = sys::unlinkat(&directory, &temporary, AtFlags::empty());
                renamed?;
            }
            (_, _) => return Ok(false),
        }
        Ok(true)
    }

    fn create(
        &self,
        entry: &TarEntry,
        (directory, name): (&OwnedFd, &OsStr),
        owner: Option<Owner>,
        content: &mut dyn Read,
    ) -> io::Result<()> {
        let link = entry.link.clone().unwrap_or_default();
        if entry.kind == EntryType::Link {
            let first = relative(&link);
            let (first_directory, first) = self.locate(&first)?;
            return Ok(sys::linkat(
                first_directory,
                first,
                directory,
                name,
                AtFlags::empty(),
            )?);
        }
        if entry.kind == EntryType::Symlink {
            sys::symlinkat(link, directory, name)?;
            if let Some((user, group)) = owner {
                let user = Uid::from_raw_unchecked(user);
                let group = Gid::from_raw_unchecked(group);
                sys::chownat(
                    directory,
                    name,
                    Some(user),
                    Some(group),
                    AtFlags::SYMLINK_NOFOLLOW,
                )?;
            }
            return Ok(());
        }
        if entry.sparse.is_some() {
            return Err(io::Error::other("the archive has a sparse file"));
        }
        let file = write_new(directory, name, content)?;
        let seconds = u64::try_from(entry.modified.0).unwrap_or_default();
        if let Some(modified) = UNIX_EPOCH.checked_add(Duration::from_secs(seconds)) {
            file.set_modified(modified)?;
        }
        set_metadata(&file, entry.mode, owner)
    }
}

/// Where the file system can, the file gets its name last, so a process that is killed leaves nothing behind.
fn write_new(directory: &OwnedFd, name: &OsStr, content: &mut dyn Read) -> io::Result<File> {
    let open = |name: &OsStr, flags| {
        let flags = flags | OFlags::WRONLY | OFlags::CLOEXEC;
        sys::openat(directory, name, flags, Mode::RUSR | Mode::WUSR).map(File::from)
    };
    #[cfg(target_os = "linux")]
    if let Ok(mut file) = open(CONTENTS.as_ref(), OFlags::TMPFILE) {
        io::copy(content, &mut file)?;
        let own = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&file));
        sys::linkat(sys::CWD, own, directory, name, AtFlags::SYMLINK_FOLLOW)?;
        return Ok(file);
    }
    let mut file = open(name, OFlags::CREATE | OFlags::EXCL)?;
    io::copy(content, &mut file).map(|_| file)
}

fn relative(path: &Path) -> PathBuf {
    inside(path).components().skip(1).collect()
}

fn open_below(directory: &OwnedFd, name: &OsStr) -> io::Result<OwnedFd> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(sys::openat(directory, name, flags, Mode::empty())?)
}

fn set_metadata(file: &File, mode: u32, owner: Option<Owner>) -> io::Result<()> {
    if let Some((user, group)) = owner {
        fchown(file, Some(user), Some(group))?;
    }
    file.set_permissions(fs::Permissions::from_mode(mode & 0o777))
}

fn rename(directory: &OwnedFd, from: &OsStr, to: &OsStr) -> io::Result<()> {
    // The kernel lets a process of another mount namespace replace a mount point, and detaches the mount.
    #[cfg(target_os = "linux")]
    {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let within = sys::ResolveFlags::NO_XDEV;
        if let Err(Errno::XDEV) = sys::openat2(directory, to, flags, Mode::empty(), within) {
            return overwrite(directory, from, to);
        }
    }
    Ok(sys::renameat(directory, from, directory, to)?)
}

/// Writes into a file that is mounted alone, once all of its new content has arrived.
#[cfg(target_os = "linux")]
fn overwrite(directory: &OwnedFd, from: &OsStr, to: &OsStr) -> io::Result<()> {
    let refused = || io::Error::other("it is mounted, so only its source can change it");
    let open = |name: &OsStr, access: OFlags| {
        // Opening a device has effects, so the type is checked first.
        let entry = sys::openat(
            directory,
            name,
            OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
            Mode::empty(),
        )?;
        let is_file = FileType::from_raw_mode(sys::fstat(&entry)?.st_mode) == FileType::RegularFile;
        // The files of the kernel take no space.
        if !is_file || sys::fstatfs(&entry)?.f_blocks == 0 {
            return Err(refused());
        }
        let own = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&entry));
        match sys::open(own, access | OFlags::CLOEXEC, Mode::empty()) {
            Err(Errno::ROFS) => Err(refused()),
            opened => Ok(File::from(opened?)),
        }
    };
    let mut new = open(from, OFlags::RDONLY)?;
    let mut mounted = open(to, OFlags::WRONLY)?;
    let room = sys::fallocate(
        &mounted,
        sys::FallocateFlags::KEEP_SIZE,
        0,
        new.metadata()?.len(),
    );
    if let Err(full @ Errno::NOSPC) = room {
        return Err(full.into());
    }
    let length = io::copy(&mut new, &mut mounted)?;
    mounted.set_len(length)?;
    mounted.sync_all()
}

/// Adds the path to an error.
pub fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| {
        let plain: PathBuf = path.components().collect();
        io::Error::new(error.kind(), format!("{plain:?}: {error}"))
    }
}
