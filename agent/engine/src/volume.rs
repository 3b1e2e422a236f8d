//! Fills an empty volume. As with Docker, it gets what the image has at its target, with owner and mode.
//! Processes that do not run as root could not write to it otherwise.

use std::{
    fs::{self, File, Permissions},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown, lchown, symlink},
    },
    path::{Path, PathBuf},
    time::Duration,
};

use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags, Timespec, Timestamps, XattrFlags, fstat,
    lgetxattr, llistxattr, mknodat, openat2, setxattr, utimensat,
};

/// Directories in the volume with a copy that is being made, and with a complete one. Another container may
/// have the volume mounted, so the copy cannot take the place of the whole volume. The name of the first ends
/// with that of its host, because locks do not reach the other hosts of a network file system.
const PARTIAL: &str = ".muster-copying-";
const COMPLETE: &str = ".muster-copied";
/// Age at which the partial copy of another host counts as abandoned.
const COPY_MAX: Duration = Duration::from_secs(3600);

/// Copies `target`, a directory of the image below `root`, into the volume if that is empty. The next call
/// completes or discards the work of a call that was interrupted.
///
/// Containers can change the volume meanwhile, so no path in it is followed.
pub(crate) fn fill(volume: &Path, root: &Path, target: &str) -> io::Result<()> {
    let Some(source) = source(root, target)? else {
        return Ok(());
    };
    // Two containers may start with the volume at once. Some network file systems have no locks.
    let lock = File::open(volume)?;
    let _ = lock.lock();
    let (partial, complete) = (volume.join(own_partial()), volume.join(COMPLETE));
    if is_empty(volume, Some(&partial))? {
        fs::DirBuilder::new().mode(0o700).create(&partial)?;
        let copied = OpenFile::exactly(&partial, FileType::Directory)
            .and_then(|copy| copy_below(&source.path(), &copy));
        // Another host may have been faster.
        let is_first =
            copied.is_ok() && is_empty(volume, None)? && fs::rename(&partial, &complete).is_ok();
        if !is_first {
            let _ = fs::remove_dir_all(&partial);
        }
        copied?;
    }
    let Ok(copy) = OpenFile::exactly(&complete, FileType::Directory) else {
        return Ok(());
    };
    // Another host may move the same entries.
    let unless_gone = |result: io::Result<()>| {
        result.or_else(|error| {
            if error.kind() == io::ErrorKind::NotFound {
                Ok(())
            } else {
                Err(error)
            }
        })
    };
    for entry in fs::read_dir(copy.path())? {
        let entry = entry?;
        unless_gone(fs::rename(entry.path(), volume.join(entry.file_name())))?;
    }
    copy_attributes(&source.path(), &OpenFile(lock.try_clone()?))?;
    unless_gone(fs::remove_dir(&complete))
}

fn own_partial() -> String {
    format!(
        "{PARTIAL}{}",
        nix::unistd::gethostname()
            .unwrap_or_default()
            .to_string_lossy()
    )
}

/// Returns whether the volume has nothing but partial copies. Removes `interrupted` and abandoned ones.
fn is_empty(volume: &Path, interrupted: Option<&Path>) -> io::Result<bool> {
    for entry in fs::read_dir(volume)? {
        let entry = entry?;
        if !entry.file_name().to_string_lossy().starts_with(PARTIAL) {
            return Ok(false);
        }
        let age = entry
            .metadata()
            .ok()
            .and_then(|found| found.modified().ok()?.elapsed().ok());
        if interrupted
            .is_some_and(|own| own == entry.path() || age.is_some_and(|age| age > COPY_MAX))
        {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(true)
}

/// Opens the image's directory, whatever links lead to it. Returns a path to the open directory.
fn source(root: &Path, target: &str) -> io::Result<Option<OpenFile>> {
    let root = File::open(root)?;
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    match openat2(&root, target, flags, Mode::empty(), resolve) {
        Ok(dir) => Ok(Some(OpenFile(dir.into()))),
        Err(rustix::io::Errno::NOENT | rustix::io::Errno::NOTDIR) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

struct OpenFile(File);

impl OpenFile {
    /// Opens the entry itself, and fails unless it is of this kind.
    fn exactly(path: &Path, kind: FileType) -> io::Result<Self> {
        let file = rustix::fs::open(
            path,
            OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
            Mode::empty(),
        )?;
        if FileType::from_raw_mode(fstat(&file)?.st_mode) != kind {
            return Err(io::Error::other(
                "a container has changed the volume meanwhile",
            ));
        }
        Ok(Self(file.into()))
    }

    /// Returns a path that leads to exactly this file.
    fn link(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }

    /// The final slash makes it a directory, not a link to one.
    fn path(&self) -> PathBuf {
        self.link().join("")
    }
}

fn copy_below(source: &Path, target: &OpenFile) -> io::Result<()> {
    for entry in fs::read_dir(source)? {
        let entry = entry?;
        let (from, to) = (entry.path(), target.path().join(entry.file_name()));
        let found = fs::symlink_metadata(&from)?;
        // None of these calls follows a link that is in the place of the new entry.
        let kind = FileType::from_raw_mode(found.mode());
        match kind {
            FileType::Directory => fs::create_dir(&to)?,
            FileType::RegularFile => drop(io::copy(
                &mut File::open(&from)?,
                &mut File::create_new(&to)?,
            )?),
            FileType::Symlink => {
                symlink(fs::read_link(&from)?, &to)?;
                lchown(&to, Some(found.uid()), Some(found.gid()))?;
                continue;
            }
            _ => mknodat(CWD, &to, kind, Mode::empty(), found.rdev())?,
        }
        let copy = OpenFile::exactly(&to, kind)?;
        if kind == FileType::Directory {
            copy_below(&from, &copy)?;
        }
        copy_attributes(&from, &copy)?;
    }
    Ok(())
}

/// The owner comes first, because a change of owner clears some bits of the mode.
fn copy_attributes(source: &Path, target: &OpenFile) -> io::Result<()> {
    let (found, target) = (fs::symlink_metadata(source)?, target.link());
    chown(&target, Some(found.uid()), Some(found.gid()))?;
    fs::set_permissions(&target, Permissions::from_mode(found.mode() & 0o7777))?;
    copy_extended_attributes(source, &target);
    let times = Timestamps {
        last_access: Timespec {
            tv_sec: found.atime(),
            tv_nsec: found.atime_nsec(),
        },
        last_modification: Timespec {
            tv_sec: found.mtime(),
            tv_nsec: found.mtime_nsec(),
        },
    };
    Ok(utimensat(CWD, &target, &times, AtFlags::empty())?)
}

/// Copies file capabilities and the like, as far as the volume's file system has them.
fn copy_extended_attributes(source: &Path, target: &Path) {
    let mut names = [0; 4096];
    let length = llistxattr(source, &mut names).unwrap_or(0);
    for name in names[..length]
        .split(|byte| *byte == 0)
        .filter(|name| !name.is_empty())
    {
        let mut value = vec![0; 64 << 10];
        if let Ok(length) = lgetxattr(source, name, &mut value[..]) {
            let _ = setxattr(target, name, &value[..length], XattrFlags::empty());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_volume_gets_the_images_files() {
        let dir = tempfile::tempdir().unwrap();
        let (root, volume) = (dir.path().join("root"), dir.path().join("volume"));
        fs::create_dir_all(root.join("srv/data/below")).unwrap();
        fs::write(root.join("srv/data/file"), "text").unwrap();
        symlink("/etc/passwd", root.join("srv/data/below/link")).unwrap();
        // An image may name its directories with links, which must not leave the image.
        symlink("/srv/data", root.join("data")).unwrap();
        let as_root = nix::unistd::geteuid().is_root();
        if as_root {
            lchown(root.join("srv/data"), Some(70), Some(71)).unwrap();
        }
        // An image without the target came first, and then a copy was interrupted.
        fs::create_dir_all(volume.join(own_partial()).join("below")).unwrap();
        fill(&volume, &root, "/missing").unwrap();
        fill(&volume, &root, "/data").unwrap();
        assert_eq!(fs::read_dir(&volume).unwrap().count(), 2);
        assert_eq!(fs::read_to_string(volume.join("file")).unwrap(), "text");
        let link = fs::read_link(volume.join("below/link")).unwrap();
        assert_eq!(link, Path::new("/etc/passwd"));
        let owner = fs::metadata(&volume).unwrap();
        let of_image = fs::metadata(root.join("srv/data")).unwrap();
        assert_eq!((owner.uid(), owner.gid()), (of_image.uid(), of_image.gid()));

        fs::write(volume.join("file"), "changed").unwrap();
        fill(&volume, &root, "/data").unwrap();
        assert_eq!(fs::read_to_string(volume.join("file")).unwrap(), "changed");
    }

    #[test]
    fn links_in_the_volume_are_not_followed_and_copies_of_other_hosts_stay() {
        let home = tempfile::tempdir().unwrap();
        let [root, volume, outside] =
            ["root", "volume", "outside"].map(|name| home.path().join(name));
        let of_other = volume.join(format!("{PARTIAL}other-host"));
        for directory in [&root.join("data/below"), &of_other, &outside] {
            fs::create_dir_all(directory).unwrap();
        }
        fs::write(root.join("data/below/file"), "text").unwrap();
        fill(&volume, &root, "/data").unwrap();
        assert!(of_other.exists() && volume.join("below/file").exists());

        fs::remove_dir_all(volume.join("below")).unwrap();
        symlink(&outside, volume.join("below")).unwrap();
        assert!(
            copy_below(
                &root.join("data"),
                &OpenFile::exactly(&volume, FileType::Directory).unwrap()
            )
            .is_err()
        );
        assert!(OpenFile::exactly(&volume.join("below"), FileType::Directory).is_err());
        assert_eq!(fs::read_dir(outside).unwrap().count(), 0);
    }
}
