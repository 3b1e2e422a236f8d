//! Completes a layer with what it takes from the layers below.
//!
//! The process that unpacks a layer sees only that layer. It lists what it could not resolve, and this module handles
//! three cases:
//!
//! - The layer has files in a directory for which it has no entry. The directory gets the owner, mode and time that it
//!   has below, because overlayfs shows those of the topmost layer. Otherwise `/tmp`, for example, would no longer be
//!   writable for everyone.
//! - The layers below have a symbolic link in the place of such a directory, as they often have for `/lib`. The
//!   content of the directory moves to the link's target.
//! - A hard link names a file of a layer below. The link is created here.
//!
//! This code runs in the daemon, outside of any chroot. It therefore never lets the kernel follow a symbolic link, and
//! resolves links itself, within the layers. Every slice of layers in this module has the topmost layer first.

use std::{
    ffi::OsStr,
    fs::File,
    io::{self, BufRead, BufReader},
    os::unix::ffi::OsStrExt,
    path::{Component, Path, PathBuf},
    slice,
};

use rustix::{
    fd::{AsFd, OwnedFd},
    fs::{
        AtFlags, CWD, Dir, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, fchmod, fchown,
        fgetxattr, fstat, futimens, linkat, mkdirat, openat, readlinkat, renameat, statat,
        unlinkat,
    },
    io::Errno,
};

use crate::{
    ContentError,
    process::{LINKS, ROOT, UNLISTED},
};

/// The result of looking for a directory in one layer.
enum DirLookup {
    Directory(OwnedFd),
    /// The layer does not have the directory, but the layers below may.
    Absent,
    /// The layer hides the directory of the layers below.
    Hidden,
}

/// Maximum number of symbolic links that are followed in one path. The kernel has the same limit.
const LINKS_MAX: usize = 40;
/// Maximum depth to which two directories of a layer are merged.
const MERGE_DEPTH_MAX: usize = 64;

/// Completes the layer that was unpacked in `dir`. `lower_names` are the names of the lower layers in the directory
/// `layers`, base layer first.
pub(super) fn complete(dir: &Path, layers: &Path, lower_names: &[String]) -> io::Result<()> {
    let root = open_dir(CWD, dir.join(ROOT).as_os_str())?;
    let mut below = Vec::new();
    for name in lower_names.iter().rev() {
        below.push(open_dir(CWD, layers.join(name).as_os_str())?);
    }
    for pair in read_paths(&dir.join(LINKS))?.chunks_exact(2) {
        create_hard_link(&root, &below, &pair[0], &pair[1])?;
    }
    // The old and new paths of the directories that were moved to the target of a symbolic link.
    let mut moved: Vec<(PathBuf, PathBuf)> = Vec::new();
    for mut path in read_paths(&dir.join(UNLISTED))? {
        for (from, to) in &moved {
            if let Ok(rest) = path.strip_prefix(from) {
                path = to.join(rest);
            }
        }
        if let Some(lower_dir) = visible_dir(&below, &path)? {
            if let DirLookup::Directory(dir) = lookup(&root, &path)? {
                copy_metadata(&dir, &lower_dir)?;
            }
        } else if let Some(target) = move_to_link_target(&root, &below, &path)? {
            moved.push((path, target));
        }
    }
    Ok(())
}

/// Reads a list of NUL-terminated paths.
fn read_paths(list: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = BufReader::new(File::open(list)?).split(0);
    paths
        .map(|path| Ok(OsStr::from_bytes(&path?).into()))
        .collect()
}

/// Creates the hard link `path`, whose target the layer did not have when the link was unpacked. Does nothing if a
/// later entry has removed the link's directory.
fn create_hard_link(
    root: &OwnedFd,
    below: &[OwnedFd],
    path: &Path,
    target: &Path,
) -> io::Result<()> {
    let DirLookup::Directory(parent) = lookup(root, path.parent().unwrap_or(path))? else {
        return Ok(());
    };
    let Some(name) = path.file_name() else {
        return Ok(());
    };
    let target_dir = resolve(below, target.parent().unwrap_or(target))?;
    let target_name = target.file_name().unwrap_or_default();
    let mut target_entry = visible_entry(slice::from_ref(root), &target_dir, target_name)?;
    if target_entry.is_none() {
        target_entry = visible_entry(below, &target_dir, target_name)?;
    }
    let Some((target_parent, FileType::RegularFile | FileType::Symlink | FileType::Fifo)) =
        target_entry
    else {
        let reason = format!(
            "one of its layers is damaged: the hard link {:?} leads to no file",
            path.strip_prefix("/").unwrap_or(path)
        );
        return Err(io::Error::other(ContentError::Damaged(reason)));
    };
    match linkat(&target_parent, target_name, &parent, name, AtFlags::empty()) {
        // A later entry has replaced the link.
        Ok(()) | Err(Errno::EXIST) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// If the layers below have a symbolic link to a directory at `path`, moves the content of the layer's directory
/// `path` to the link's target. Returns the target, or `None` if nothing was moved.
fn move_to_link_target(
    root: &OwnedFd,
    below: &[OwnedFd],
    path: &Path,
) -> io::Result<Option<PathBuf>> {
    let Some(parent_path) = path.parent() else {
        return Ok(None);
    };
    let Some(name) = path.file_name() else {
        return Ok(None);
    };
    let lower_entry = visible_entry(below, parent_path, name)?;
    if !matches!(lower_entry, Some((_, FileType::Symlink))) {
        return Ok(None);
    }
    // An opaque directory on the way hides the link.
    for ancestor in path.ancestors() {
        match lookup(root, ancestor)? {
            DirLookup::Directory(dir) if !is_opaque(&dir) => {}
            DirLookup::Directory(_) | DirLookup::Absent | DirLookup::Hidden => return Ok(None),
        }
    }
    let target = resolve(below, path)?;
    let parent = lookup(root, parent_path)?;
    if visible_dir(below, &target)?.is_none() {
        return Ok(None);
    }
    let DirLookup::Directory(parent) = parent else {
        return Ok(None);
    };
    let Some(destination) = create_dirs(root, below, &target)? else {
        return Ok(None);
    };
    merge(&parent, name, &destination, 0)?;
    Ok(Some(target))
}

/// Opens the directory at the absolute `path` in the layer. Directories that the layer lacks on the way are created
/// with the metadata that they have below. Returns `None` if the layer has removed or replaced one of them.
fn create_dirs(root: &OwnedFd, below: &[OwnedFd], path: &Path) -> io::Result<Option<OwnedFd>> {
    let mut dir = root.try_clone()?;
    let mut dir_path = PathBuf::from("/");
    for name in path.iter().skip(1) {
        dir_path.push(name);
        let is_new = mkdirat(&dir, name, Mode::RWXU).is_ok();
        let Ok(child) = open_dir(&dir, name) else {
            return Ok(None);
        };
        if let Some(lower_dir) = visible_dir(below, &dir_path)?
            && is_new
        {
            copy_metadata(&child, &lower_dir)?;
        }
        dir = child;
    }
    Ok(Some(dir))
}

/// Moves the entries of the directory `name` in `parent` to `destination`, and removes the empty directory.
/// Subdirectories that both have are merged in the same way.
fn merge(parent: &OwnedFd, name: &OsStr, destination: &OwnedFd, depth: usize) -> io::Result<()> {
    let source = open_dir(parent, name)?;
    let entries: Vec<_> = Dir::read_from(&source)?.collect::<Result<_, _>>()?;
    for entry in &entries {
        let entry_name = OsStr::from_bytes(entry.file_name().to_bytes());
        if entry_name == "." || entry_name == ".." {
            continue;
        }
        if depth < MERGE_DEPTH_MAX
            && open_dir(&source, entry_name).is_ok()
            && let Ok(subdir) = open_dir(destination, entry_name)
        {
            merge(&source, entry_name, &subdir, depth + 1)?;
        } else {
            renameat(&source, entry_name, destination, entry_name)?;
        }
    }
    Ok(unlinkat(parent, name, AtFlags::REMOVEDIR)?)
}

/// Returns the path without links that a container with these layers would reach.
fn resolve(layers: &[OwnedFd], path: &Path) -> io::Result<PathBuf> {
    let mut resolved = PathBuf::from("/");
    let mut rest = path.to_owned();
    let mut links = 0;
    loop {
        let mut parts = rest.components();
        let next = parts.next();
        let mut after = parts.as_path().to_owned();
        match next {
            None => return Ok(resolved),
            Some(Component::RootDir) => resolved = "/".into(),
            Some(Component::ParentDir) => {
                resolved.pop();
            }
            Some(Component::CurDir | Component::Prefix(_)) => {}
            Some(Component::Normal(name)) => match visible_entry(layers, &resolved, name)? {
                Some((parent, FileType::Symlink)) if links < LINKS_MAX => {
                    let link = readlinkat(&parent, name, Vec::new())?;
                    after = Path::new(OsStr::from_bytes(link.as_bytes())).join(after);
                    links += 1;
                }
                Some(_) | None => resolved.push(name),
            },
        }
        rest = after;
    }
}

/// Finds the topmost entry with this name in `directory`. Returns that directory in the layer that has the entry, and
/// the entry's type.
fn visible_entry(
    layers: &[OwnedFd],
    directory: &Path,
    name: &OsStr,
) -> io::Result<Option<(OwnedFd, FileType)>> {
    for layer in layers {
        match lookup(layer, directory)? {
            DirLookup::Directory(dir) => match statat(&dir, name, AtFlags::SYMLINK_NOFOLLOW) {
                Ok(stat) => return Ok(Some((dir, FileType::from_raw_mode(stat.st_mode)))),
                Err(_) if is_opaque(&dir) => break,
                Err(_) => {}
            },
            DirLookup::Absent => {}
            DirLookup::Hidden => break,
        }
    }
    Ok(None)
}

/// Returns the directory that a container without the new layer would see.
fn visible_dir(below: &[OwnedFd], path: &Path) -> io::Result<Option<OwnedFd>> {
    for layer in below {
        match lookup(layer, path)? {
            DirLookup::Directory(dir) => return Ok(Some(dir)),
            DirLookup::Absent => {}
            DirLookup::Hidden => break,
        }
    }
    Ok(None)
}

/// Finds a directory in a layer. Follows no links, because they could lead out of the layer.
fn lookup(layer: &OwnedFd, path: &Path) -> io::Result<DirLookup> {
    let mut dir = layer.try_clone()?;
    for part in path.components() {
        let Component::Normal(name) = part else {
            continue;
        };
        dir = match open_dir(dir.as_fd(), name) {
            Ok(inner) => inner,
            Err(Errno::NOENT) if !is_opaque(&dir) => return Ok(DirLookup::Absent),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(DirLookup::Hidden),
            Err(error) => return Err(error.into()),
        };
    }
    Ok(DirLookup::Directory(dir))
}

/// Opens a directory, and fails if the last part of `name` is a symbolic link.
fn open_dir(parent: impl AsFd, name: &OsStr) -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(parent, name, flags, Mode::empty())
}

fn is_opaque(dir: &OwnedFd) -> bool {
    let mut value = [0; 1];
    fgetxattr(dir, "trusted.overlay.opaque", &mut value[..]).is_ok()
}

/// Gives `dir` the owner, mode and modification time of `source`.
fn copy_metadata(dir: &OwnedFd, source: &OwnedFd) -> io::Result<()> {
    let stat = fstat(source)?;
    let uid = Uid::from_raw(stat.st_uid);
    let gid = Gid::from_raw(stat.st_gid);
    fchown(dir, Some(uid), Some(gid))?;
    fchmod(dir, Mode::from_raw_mode(stat.st_mode & 0o7777))?;
    let time = Timespec {
        tv_sec: stat.st_mtime,
        tv_nsec: stat.st_mtime_nsec as _,
    };
    futimens(
        dir,
        &Timestamps {
            last_access: time,
            last_modification: time,
        },
    )?;
    Ok(())
}
