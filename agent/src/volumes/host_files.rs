//! Inspects, compares and removes files at paths of this host.
//!
//! The other modules of [`super`] use these functions for the data of volumes, which may be at any path that a user has
//! chosen. `lost+found` and Muster's own entries inside a mount point never count as data. Comparisons are limited in
//! size, and [`remove`] never deletes the files of a file system that is mounted below the path. All functions block.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Read},
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
};

use ring::digest::{Context, SHA256};
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use serde::{Deserialize, Serialize};

use super::mounts::Mounts;

/// Prefix of the names that Muster creates inside a mount point.
pub(super) const INTERNAL_PREFIX: &str = ".muster-";

/// Maximum number of entries in a tree that is compared with another.
const COMPARED_ENTRIES_MAX: usize = 5_000;
/// Maximum total size of the files in such a tree.
const COMPARED_BYTES_MAX: u64 = 32 << 20;

/// Returns the path without symbolic links. Unlike `fs::canonicalize`, it also resolves a path that does not exist.
pub(super) fn resolve(path: &Path) -> PathBuf {
    if let Ok(resolved) = fs::canonicalize(path) {
        return resolved;
    }
    // The path itself may be a link whose target does not exist at the moment.
    let path = match (path.parent(), fs::read_link(path)) {
        (Some(parent), Ok(target)) => parent.join(target),
        (_, _) => path.to_owned(),
    };
    for ancestor in path.ancestors().skip(1) {
        if let Ok(resolved) = fs::canonicalize(ancestor)
            && let Ok(rest) = path.strip_prefix(ancestor)
        {
            return resolved.join(rest);
        }
    }
    path
}

/// Returns whether the path is a mount point, which the kernel refuses to rename.
pub(super) fn is_mount_point(path: &Path) -> bool {
    if let Ok(stat) = statx(CWD, path, AtFlags::empty(), StatxFlags::empty())
        && stat
            .stx_attributes_mask
            .contains(StatxAttributes::MOUNT_ROOT)
    {
        return stat.stx_attributes.contains(StatxAttributes::MOUNT_ROOT);
    }
    // The kernel does not report that attribute, so the device numbers have to decide.
    Identity::of(path).is_some_and(|identity| identity.has_own_disk)
}

/// Returns the UUID of the file system on a device, which is the name of the only link in `links` that leads to it.
/// The device itself is not read, because the daemon's systemd unit may forbid that.
pub(super) fn file_system_on(device: impl AsRef<Path>, links: impl AsRef<Path>) -> Option<String> {
    let device = fs::canonicalize(device).ok()?;
    let links = fs::read_dir(links).ok()?.flatten();
    let mut matching =
        links.filter(|link| fs::canonicalize(link.path()).is_ok_and(|target| target == device));
    let link = matching.next()?;
    // udev adds the link of a new file system before it removes the old link, so two links decide nothing.
    if matching.next().is_some() {
        return None;
    }
    Some(link.file_name().to_string_lossy().into_owned())
}

/// Distinguishes a directory or a file from one that has taken its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Identity {
    inode: u64,
    /// The time of creation in seconds and nanoseconds. It is needed because file systems reuse inode numbers.
    created: Option<(i64, u32)>,
    /// True for a directory that is on another file system than its parent.
    pub(super) has_own_disk: bool,
}

impl Identity {
    pub(super) fn of(path: &Path) -> Option<Self> {
        let stat = fs::metadata(path).ok()?;
        let parent_stat = fs::metadata(path.parent()?).ok()?;
        let birth = statx(CWD, path, AtFlags::empty(), StatxFlags::BTIME).ok();
        let birth = birth.filter(|birth| birth.stx_mask & StatxFlags::BTIME.bits() != 0);
        Some(Self {
            inode: stat.ino(),
            created: birth.map(|birth| (birth.stx_btime.tv_sec, birth.stx_btime.tv_nsec)),
            has_own_disk: stat.is_dir() && stat.dev() != parent_stat.dev(),
        })
    }
}

/// Returns the entries of a directory, except for `lost+found` and Muster's own.
pub(super) fn entries(
    directory: &Path,
) -> io::Result<impl Iterator<Item = io::Result<fs::DirEntry>> + use<>> {
    let is_internal = |entry: &fs::DirEntry| {
        let name = entry.file_name();
        name == "lost+found" || name.as_bytes().starts_with(INTERNAL_PREFIX.as_bytes())
    };
    Ok(fs::read_dir(directory)?.filter(move |entry| !entry.as_ref().is_ok_and(is_internal)))
}

/// Returns whether the path is a directory without [`entries`], is an empty file, or does not exist.
pub(super) fn is_empty(path: &Path) -> io::Result<bool> {
    match fs::metadata(path) {
        Ok(stat) if stat.is_dir() => Ok(entries(path)?.next().is_none()),
        Ok(stat) => Ok(stat.len() == 0),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

/// Returns the digest of each entry at and below the path, in a fixed order. `None` if they are too
/// many or cannot be read.
fn digests(root: &Path) -> Option<Vec<(PathBuf, Vec<u8>)>> {
    let mut pending = vec![PathBuf::new()];
    let mut entry_digests = Vec::new();
    let mut bytes = 0;
    while let Some(relative_path) = pending.pop() {
        let path = joined(root, &relative_path);
        let stat = fs::symlink_metadata(&path).ok()?;
        if stat.is_dir() {
            for entry in entries(&path).ok()?.take(COMPARED_ENTRIES_MAX + 1) {
                pending.push(relative_path.join(entry.ok()?.file_name()));
            }
        } else {
            bytes += stat.len();
        }
        if bytes > COMPARED_BYTES_MAX || entry_digests.len() + pending.len() > COMPARED_ENTRIES_MAX
        {
            return None;
        }
        entry_digests.push((relative_path, digest_of_entry(&path)?));
    }
    entry_digests.sort();
    Some(entry_digests)
}

/// Joins two paths. Unlike `Path::join`, it adds no slash if `below` is empty, so `root` may be a file.
fn joined(root: &Path, below: &Path) -> PathBuf {
    root.components().chain(below.components()).collect()
}

/// Returns a digest of the entry's type, and of a file's content or a link's target.
fn digest_of_entry(path: &Path) -> Option<Vec<u8>> {
    let stat = fs::symlink_metadata(path).ok()?;
    let mut digest = Context::new(&SHA256);
    digest.update(&(stat.mode() & nix::libc::S_IFMT).to_be_bytes());
    if stat.is_symlink() {
        digest.update(fs::read_link(path).ok()?.as_os_str().as_bytes());
    } else if stat.is_file() {
        // A task may replace the file with a pipe at any time.
        let flags = rustix::fs::OFlags::NOFOLLOW
            | rustix::fs::OFlags::NONBLOCK
            | rustix::fs::OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(path, flags, rustix::fs::Mode::empty()).ok()?);
        let mut content = Vec::new();
        file.take(COMPARED_BYTES_MAX + 1)
            .read_to_end(&mut content)
            .ok()?;
        digest.update(&content);
    }
    Some(digest.finish().as_ref().to_vec())
}

/// Returns a number that is equal for equal names and contents. `None` if there are too many files.
pub(super) fn digest(root: &Path) -> Option<u64> {
    let mut context = Context::new(&SHA256);
    for (path, digest) in digests(root)? {
        context.update(path.as_os_str().as_bytes());
        context.update(&[0]);
        context.update(&digest);
    }
    context
        .finish()
        .as_ref()
        .first_chunk()
        .copied()
        .map(u64::from_be_bytes)
}

/// Returns whether `whole` has everything that `part` has.
pub(super) fn is_part_of(part: &Path, whole: &Path) -> bool {
    digests(part).is_some_and(|entries| {
        entries.into_iter().all(|(relative_path, digest)| {
            digest_of_entry(&joined(whole, &relative_path)) == Some(digest)
        })
    })
}

/// Removes a directory with its entries, or a file. Fails if a file system is mounted below the path.
pub(super) fn remove(path: impl AsRef<Path>) -> io::Result<()> {
    if let Some(point) = Mounts::read().below(path.as_ref()) {
        return Err(io::Error::other(format!(
            "a file system is mounted at {}",
            point.display()
        )));
    }
    if fs::symlink_metadata(&path)?.is_dir() {
        fs::remove_dir_all(path)
    } else {
        fs::remove_file(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clones_have_one_digest_until_a_byte_differs() {
        let [one, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        for dir in [&one, &other] {
            fs::create_dir(dir.path().join("conf")).unwrap();
            fs::write(dir.path().join("conf/a"), "order").unwrap();
        }
        let one = one.path();
        let other = other.path();
        assert!(digest(one).is_some() && digest(one) == digest(other));
        fs::write(other.join("more"), "").unwrap();
        assert!(is_part_of(one, other) && !is_part_of(other, one));
        fs::write(other.join("conf/a"), "other").unwrap();
        assert!(!is_part_of(one, other));
        assert_ne!(digest(&one.join("conf/a")), digest(&other.join("conf/a")));
        File::create(one.join("large"))
            .unwrap()
            .set_len(COMPARED_BYTES_MAX)
            .unwrap();
        assert_eq!(digest(one), None);
    }
}
