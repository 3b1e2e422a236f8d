//! What this host has at a path that a user has chosen. Everything here blocks.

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

/// Start of the names that Muster creates inside of a mount point.
pub(super) const INSIDE: &str = ".muster-";

/// Limits of the files that are compared.
const COMPARED_ENTRIES_MAX: usize = 5_000;
const COMPARED_BYTES_MAX: u64 = 32 << 20;

/// Follows links, also to a place that does not exist at the moment.
pub(super) fn resolve(path: &Path) -> PathBuf {
    fs::canonicalize(path).unwrap_or_else(|_| {
        let path = match (path.parent(), fs::read_link(path)) {
            (Some(parent), Ok(target)) => parent.join(target),
            (_, _) => path.to_owned(),
        };
        let mut parents = path.ancestors().skip(1);
        let resolved = parents.find_map(|parent| {
            Some(
                fs::canonicalize(parent)
                    .ok()?
                    .join(path.strip_prefix(parent).ok()?),
            )
        });
        resolved.unwrap_or(path)
    })
}

/// Returns whether the kernel refuses to rename the path.
pub(super) fn is_mount_point(path: &Path) -> bool {
    let found = statx(CWD, path, AtFlags::empty(), StatxFlags::empty());
    match found {
        Ok(found)
            if found
                .stx_attributes_mask
                .contains(StatxAttributes::MOUNT_ROOT) =>
        {
            found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)
        }
        _ => Identity::of(path).is_some_and(|own| own.has_own_disk),
    }
}

/// Returns the name of the link in `links` that leads to the device. The daemon's unit may forbid it to open a device.
pub(super) fn file_system_on(device: impl AsRef<Path>, links: impl AsRef<Path>) -> Option<String> {
    let device = fs::canonicalize(device).ok()?;
    let links = fs::read_dir(links).ok()?.flatten();
    let mut own = links.filter(|link| fs::canonicalize(link.path()).is_ok_and(|to| to == device));
    let first = own.next()?;
    // udev adds the new link before it removes the old one.
    own.next()
        .is_none()
        .then(|| first.file_name().to_string_lossy().into_owned())
}

/// Distinguishes a directory or a file from one that has taken its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Identity {
    inode: u64,
    /// A file system uses the numbers of removed inodes again.
    created: Option<(i64, u32)>,
    pub(super) has_own_disk: bool,
}

impl Identity {
    pub(super) fn of(path: &Path) -> Option<Self> {
        let own = fs::metadata(path).ok()?;
        let above = fs::metadata(path.parent()?).ok()?;
        let born = statx(CWD, path, AtFlags::empty(), StatxFlags::BTIME).ok();
        let born = born.filter(|found| found.stx_mask & StatxFlags::BTIME.bits() != 0);
        Some(Self {
            inode: own.ino(),
            created: born.map(|found| (found.stx_btime.tv_sec, found.stx_btime.tv_nsec)),
            has_own_disk: own.is_dir() && own.dev() != above.dev(),
        })
    }
}

/// Returns the entries of a directory, without those of its file system and of Muster.
pub(super) fn entries(
    directory: &Path,
) -> io::Result<impl Iterator<Item = io::Result<fs::DirEntry>> + use<>> {
    let is_other = |entry: &fs::DirEntry| {
        let name = entry.file_name();
        name == "lost+found" || name.as_bytes().starts_with(INSIDE.as_bytes())
    };
    Ok(fs::read_dir(directory)?.filter(move |entry| !entry.as_ref().is_ok_and(is_other)))
}

/// A path that does not exist is empty, too.
pub(super) fn is_empty(path: &Path) -> io::Result<bool> {
    match fs::metadata(path) {
        Ok(found) if found.is_dir() => Ok(entries(path)?.next().is_none()),
        Ok(found) => Ok(found.len() == 0),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

/// Returns the digest of each entry at and below the path, in a fixed order. `None` if they are too
/// many or cannot be read.
fn digests(root: &Path) -> Option<Vec<(PathBuf, Vec<u8>)>> {
    let mut pending = vec![PathBuf::new()];
    let mut found = Vec::new();
    let mut bytes = 0;
    while let Some(below) = pending.pop() {
        let path = joined(root, &below);
        let stat = fs::symlink_metadata(&path).ok()?;
        if stat.is_dir() {
            for entry in entries(&path).ok()?.take(COMPARED_ENTRIES_MAX + 1) {
                pending.push(below.join(entry.ok()?.file_name()));
            }
        } else {
            bytes += stat.len();
        }
        if bytes > COMPARED_BYTES_MAX || found.len() + pending.len() > COMPARED_ENTRIES_MAX {
            return None;
        }
        found.push((below, digest_of_entry(&path)?));
    }
    found.sort();
    Some(found)
}

/// Unlike `join`, it adds no slash to the path of a file.
fn joined(root: &Path, below: &Path) -> PathBuf {
    root.components().chain(below.components()).collect()
}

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
    let mut all = Context::new(&SHA256);
    for (path, digest) in digests(root)? {
        all.update(path.as_os_str().as_bytes());
        all.update(&[0]);
        all.update(&digest);
    }
    all.finish()
        .as_ref()
        .first_chunk()
        .copied()
        .map(u64::from_be_bytes)
}

/// Returns whether `whole` has everything that `part` has.
pub(super) fn is_part_of(part: &Path, whole: &Path) -> bool {
    digests(part).is_some_and(|entries| {
        entries
            .into_iter()
            .all(|(below, digest)| digest_of_entry(&joined(whole, &below)) == Some(digest))
    })
}

/// Removes a directory with its entries, or a file.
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
