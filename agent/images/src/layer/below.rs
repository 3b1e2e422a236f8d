//! Completes a layer with what it takes from the layers below.
//!
//! A directory that the layer uses without listing it takes owner, mode and time from below, which it would
//! hide otherwise. `/tmp`, for example, would no longer be writable for everyone. If the layers below have a
//! link in its place, as `/lib` often is, its content moves to the link's target. A hard link can name a file
//! of a layer below.
//!
//! This runs in the daemon, so no call lets the kernel follow a link.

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

/// A directory in one layer.
enum DirLookup {
    Directory(OwnedFd),
    /// The layers below may have it.
    Absent,
    /// The layer hides the directory of the layers below.
    Hidden,
}

/// The kernel follows as many links in one path.
const LINKS_MAX: usize = 40;
/// Maximum depth to which two directories of a layer are merged.
const MERGE_DEPTH_MAX: usize = 64;

/// Completes the layer that was unpacked in `dir`. `below` are the names of the lower layers in the
/// directory `layers`, lowest first.
pub(super) fn complete(dir: &Path, layers: &Path, below: &[String]) -> io::Result<()> {
    let root = open(CWD, dir.join(ROOT).as_os_str())?;
    let open_layer = |name: &String| open(CWD, layers.join(name).as_os_str());
    let below: Vec<OwnedFd> = below
        .iter()
        .rev()
        .map(open_layer)
        .collect::<Result<_, _>>()?;
    for pair in paths(&dir.join(LINKS))?.chunks_exact(2) {
        link(&root, &below, &pair[0], &pair[1])?;
    }
    let mut moved: Vec<(PathBuf, PathBuf)> = Vec::new();
    for mut path in paths(&dir.join(UNLISTED))? {
        for (from, to) in &moved {
            if let Ok(rest) = path.strip_prefix(from) {
                path = to.join(rest);
            }
        }
        if let Some(model) = model(&below, &path)? {
            if let DirLookup::Directory(dir) = lookup(&root, &path)? {
                imitate(&dir, &model)?;
            }
        } else if let Some(target) = follow_link(&root, &below, &path)? {
            moved.push((path, target));
        }
    }
    Ok(())
}

/// Reads a list of NUL-terminated paths.
fn paths(list: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = BufReader::new(File::open(list)?).split(0);
    paths
        .map(|path| Ok(OsStr::from_bytes(&path?).into()))
        .collect()
}

/// Creates a hard link to a file that the layer does not have itself.
fn link(root: &OwnedFd, below: &[OwnedFd], path: &Path, target: &Path) -> io::Result<()> {
    let (DirLookup::Directory(parent), Some(name)) = (
        lookup(root, path.parent().unwrap_or(path))?,
        path.file_name(),
    ) else {
        return Ok(());
    };
    let directory = resolve(below, target.parent().unwrap_or(target))?;
    let old = target.file_name().unwrap_or_default();
    let source = match entry(slice::from_ref(root), &directory, old)? {
        None => entry(below, &directory, old)?,
        own => own,
    };
    let Some((source, FileType::RegularFile | FileType::Symlink | FileType::Fifo)) = source else {
        let why = format!(
            "one of its layers is damaged: the hard link {:?} leads to no file",
            path.strip_prefix("/").unwrap_or(path)
        );
        return Err(io::Error::other(ContentError::Damaged(why)));
    };
    match linkat(&source, old, &parent, name, AtFlags::empty()) {
        // A later entry has replaced the link.
        Ok(()) | Err(Errno::EXIST) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Moves the content of a directory to the target of the link that the layers below have in its place.
/// Returns the target.
fn follow_link(root: &OwnedFd, below: &[OwnedFd], path: &Path) -> io::Result<Option<PathBuf>> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Ok(None);
    };
    if !matches!(entry(below, parent, name)?, Some((_, FileType::Symlink))) {
        return Ok(None);
    }
    for ancestor in path.ancestors() {
        if !matches!(lookup(root, ancestor)?, DirLookup::Directory(dir) if !is_opaque(&dir)) {
            return Ok(None);
        }
    }
    let target = resolve(below, path)?;
    let (DirLookup::Directory(parent), Some(_)) = (lookup(root, parent)?, model(below, &target)?)
    else {
        return Ok(None);
    };
    let mut to = root.try_clone()?;
    let mut reached = PathBuf::from("/");
    for part in target.iter().skip(1) {
        reached.push(part);
        let is_new = mkdirat(&to, part, Mode::RWXU).is_ok();
        // The layer may have removed the target.
        let Ok(inner) = open(&to, part) else {
            return Ok(None);
        };
        if let Some(model) = model(below, &reached)?.filter(|_| is_new) {
            imitate(&inner, &model)?;
        }
        to = inner;
    }
    merge(&parent, name, &to, 0).map(|()| Some(target))
}

/// Moves the entries of the directory `name` to `to`, and removes it.
fn merge(parent: &OwnedFd, name: &OsStr, to: &OwnedFd, depth: usize) -> io::Result<()> {
    let from = open(parent, name)?;
    let entries: Vec<_> = Dir::read_from(&from)?.collect::<Result<_, _>>()?;
    for entry in &entries {
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        match (open(&from, name), open(to, name)) {
            _ if name == "." || name == ".." => {}
            (Ok(_), Ok(inner)) if depth < MERGE_DEPTH_MAX => merge(&from, name, &inner, depth + 1)?,
            _ => renameat(&from, name, to, name)?,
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
            Some(Component::ParentDir) => _ = resolved.pop(),
            Some(Component::CurDir | Component::Prefix(_)) => {}
            Some(Component::Normal(name)) => match entry(layers, &resolved, name)? {
                Some((parent, FileType::Symlink)) if links < LINKS_MAX => {
                    let link = readlinkat(&parent, name, Vec::new())?;
                    after = Path::new(OsStr::from_bytes(link.as_bytes())).join(after);
                    links = links + 1;
                }
                Some(_) | None => resolved.push(name),
            },
        }
        rest = after;
    }
}

/// Returns the type of the topmost entry with this name, and its directory in that layer.
fn entry(
    layers: &[OwnedFd],
    directory: &Path,
    name: &OsStr,
) -> io::Result<Option<(OwnedFd, FileType)>> {
    for layer in layers {
        match lookup(layer, directory)? {
            DirLookup::Directory(dir) => match statat(&dir, name, AtFlags::SYMLINK_NOFOLLOW) {
                Ok(found) => return Ok(Some((dir, FileType::from_raw_mode(found.st_mode)))),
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
fn model(below: &[OwnedFd], path: &Path) -> io::Result<Option<OwnedFd>> {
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
        dir = match open(dir.as_fd(), name) {
            Ok(inner) => inner,
            Err(Errno::NOENT) if !is_opaque(&dir) => return Ok(DirLookup::Absent),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(DirLookup::Hidden),
            Err(error) => return Err(error.into()),
        };
    }
    Ok(DirLookup::Directory(dir))
}

fn open(parent: impl AsFd, name: &OsStr) -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(parent, name, flags, Mode::empty())
}

fn is_opaque(dir: &OwnedFd) -> bool {
    let mut value = [0; 1];
    fgetxattr(dir, "trusted.overlay.opaque", &mut value[..]).is_ok()
}

fn imitate(dir: &OwnedFd, model: &OwnedFd) -> io::Result<()> {
    let stat = fstat(model)?;
    let owner = (Uid::from_raw(stat.st_uid), Gid::from_raw(stat.st_gid));
    fchown(dir, Some(owner.0), Some(owner.1))?;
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
