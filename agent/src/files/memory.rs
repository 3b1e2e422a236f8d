//! Files in a directory in memory, which only this user can open. Blocking, but never on a disk.

use std::{
    fs::{self, DirBuilder},
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::{Path, PathBuf},
};

use muster_archive::tree::Tree;
use muster_files::{Durability, write_atomically};
use muster_types::file::{FileLayout, FileMount};
use nix::{
    sys::{
        statfs::{TMPFS_MAGIC, statfs},
        statvfs::FsFlags,
    },
    unistd::{AccessFlags, access, geteuid},
};

use super::nodes;

/// Returns whether `mount` is a tmpfs that this process can write to. It must allow execution too, because a
/// config can be a script, and a container's mount inherits `noexec`.
pub(super) fn is_usable(mount: &Path) -> bool {
    access(mount, AccessFlags::W_OK).is_ok()
        && statfs(mount).is_ok_and(|found| {
            found.filesystem_type() == TMPFS_MAGIC && !found.flags().contains(FsFlags::ST_NOEXEC)
        })
}

/// Creates the file with its owner and mode, or unpacks a tree. It appears as a whole.
pub(super) fn write(path: &Path, content: &[u8], mount: &FileMount) -> io::Result<()> {
    let dir = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    match DirBuilder::new().mode(0o700).create(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        Ok(()) | Err(_) => {}
    }
    check(dir)?;
    if mount.layout == FileLayout::Tree {
        return write_tree(path, &Tree::unpack(content)?);
    }
    write_atomically(path, "new", 0o600, Durability::None, |file| {
        file.write_all(content)?;
        nodes::set_owner_and_mode(file, (mount.uid, mount.gid), mount.mode)
    })
}

fn write_tree(path: &Path, tree: &Tree) -> io::Result<()> {
    let temporary = path.with_extension("new");
    // Unlike `join`, this adds no slash to the path of a file.
    let place = |below: &Path| {
        temporary
            .components()
            .chain(below.components())
            .collect::<PathBuf>()
    };
    let _ = remove(&temporary);
    let written = tree
        .0
        .iter()
        .try_for_each(|(below, node)| nodes::create(&place(below), node));
    written
        .and_then(|()| fs::rename(&temporary, path))
        .inspect_err(|_| drop(remove(&temporary)))
}

/// Removes a file or a tree.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    if fs::symlink_metadata(path)?.is_dir() {
        fs::remove_dir_all(path)
    } else {
        fs::remove_file(path)
    }
}

/// Rejects a directory on a disk, and one that somebody else has made.
fn check(dir: &Path) -> io::Result<()> {
    let found = fs::symlink_metadata(dir)?;
    let is_own = found.is_dir() && found.uid() == geteuid().as_raw() && found.mode() & 0o077 == 0;
    if !is_own {
        return Err(io::Error::other(
            "another user has made this directory; remove it",
        ));
    }
    if statfs(dir)?.filesystem_type() != TMPFS_MAGIC {
        return Err(io::Error::other(
            "the directory is not in memory; mount a tmpfs at /dev/shm",
        ));
    }
    Ok(())
}

/// Removes the other files of the directory.
pub(super) fn retain(dir: &Path, is_needed: impl Fn(&str) -> bool) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if !entry.file_name().to_str().is_some_and(&is_needed) {
            remove(&entry.path())?;
        }
    }
    Ok(())
}
