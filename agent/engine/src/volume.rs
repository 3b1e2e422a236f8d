//! Fills an empty volume with what the image has at the mount's target, as Docker Engine does.
//!
//! The shim calls [`fill`] while it prepares a container's mounts. The volume also gets the owner and the mode of the
//! image's directory, because a process that does not run as root could otherwise not write to it.
//!
//! A volume that already has files gets no new copy. The copy is made in a directory inside the volume, which is
//! renamed when it is complete. Its entries are then moved up one by one. It cannot replace the whole volume, because
//! another container may have that mounted.

use std::{
    fs::{self, File},
    io::{self, Read, Seek},
    os::unix::fs::DirBuilderExt,
    path::Path,
    time::Duration,
};

use muster_files::{Destination, EntryChange, FileMetadata, WalkStep, handle, path_of, walk};
use rustix::{
    fs::{FileType, Mode, OFlags, ResolveFlags, SeekFrom, openat2, seek},
    io::Errno,
};

/// Prefix of the directory with a copy that is being made. The name of the host follows, because locks do not reach the
/// other hosts of a network file system.
const PARTIAL_PREFIX: &str = ".muster-copying-";
/// Name of the directory with a complete copy.
const COMPLETE: &str = ".muster-copied";
/// Age at which the partial copy of another host counts as abandoned.
const PARTIAL_AGE_MAX: Duration = Duration::from_secs(3600);

/// Copies `target`, a directory of the image below `root`, into the volume if that is empty. The next call
/// completes or discards the work of a call that was interrupted.
///
/// Containers can change the volume meanwhile, so no symbolic link in it is followed.
pub(crate) fn fill(volume: &Path, root: &Path, target: &str) -> io::Result<()> {
    let Some(source) = source(root, target)? else {
        return Ok(());
    };
    // Two containers may start with the volume at once. Some network file systems have no locks.
    let lock = File::open(volume)?;
    let _ = lock.lock();
    let partial = volume.join(local_partial_name());
    let complete = volume.join(COMPLETE);
    if is_empty(volume, Some(&partial))? {
        fs::DirBuilder::new().mode(0o700).create(&partial)?;
        let copied = copy_below(&source, &partial);
        // Another host may have been faster.
        let is_first =
            copied.is_ok() && is_empty(volume, None)? && fs::rename(&partial, &complete).is_ok();
        if !is_first {
            let _ = fs::remove_dir_all(&partial);
        }
        copied?;
    }
    let Ok(copy) = handle(&lock, COMPLETE.as_ref()) else {
        return Ok(());
    };
    if !copy.metadata().is_ok_and(|stat| stat.is_dir()) {
        return Ok(());
    }
    // Another host may move the same entries.
    for entry in fs::read_dir(path_of(&copy))? {
        let entry = entry?;
        ignore_not_found(fs::rename(entry.path(), volume.join(entry.file_name())))?;
    }
    let metadata = FileMetadata::read(&source, &source.metadata()?)?;
    // With a final slash, the path in `/proc` names the directory and not the link to it.
    let mut root = Destination::new(&path_of(&lock).join(""))?.with_optional_attributes();
    root.change(Path::new(""), EntryChange::SetMetadata(&metadata))?;
    ignore_not_found(fs::remove_dir(&complete))
}

fn ignore_not_found(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Returns the name of this host's partial copy.
fn local_partial_name() -> String {
    format!(
        "{PARTIAL_PREFIX}{}",
        nix::unistd::gethostname()
            .unwrap_or_default()
            .to_string_lossy()
    )
}

/// Returns whether the volume has nothing but partial copies. If `local_partial` is set, it also removes that copy,
/// which an interrupted call has left, and the abandoned copies of other hosts.
fn is_empty(volume: &Path, local_partial: Option<&Path>) -> io::Result<bool> {
    for entry in fs::read_dir(volume)? {
        let entry = entry?;
        if !entry
            .file_name()
            .to_string_lossy()
            .starts_with(PARTIAL_PREFIX)
        {
            return Ok(false);
        }
        let age = entry
            .metadata()
            .ok()
            .and_then(|stat| stat.modified().ok()?.elapsed().ok());
        let is_abandoned = age.is_some_and(|age| age > PARTIAL_AGE_MAX);
        if let Some(local_partial) = local_partial
            && (local_partial == entry.path() || is_abandoned)
        {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(true)
}

/// Opens the image's directory at `target`, or returns `None` if there is none. Links are resolved inside the image.
fn source(root: &Path, target: &str) -> io::Result<Option<File>> {
    let root = File::open(root)?;
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    match openat2(&root, target, flags, Mode::empty(), resolve) {
        Ok(dir) => Ok(Some(dir.into())),
        Err(Errno::NOENT | Errno::NOTDIR) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Copies the entries below `source` into the directory `target`.
fn copy_below(source: &File, target: &Path) -> io::Result<()> {
    let mut copy = Destination::new(target)?.with_optional_attributes();
    walk(source, &[], &mut |step| match step {
        WalkStep::Enter(entry) | WalkStep::Leave(entry) if entry.path == Path::new("") => Ok(()),
        WalkStep::Enter(entry) => {
            // If the link fails, the file is copied again. Some network file systems have no hard links.
            if let Some(first_name) = entry.first_name.as_deref()
                && copy
                    .change(entry.path, EntryChange::Link(first_name))
                    .is_ok()
            {
                return Ok(());
            }
            copy.change(entry.path, EntryChange::Create(&entry.metadata))?;
            if entry.metadata.kind() == FileType::RegularFile {
                copy_content(&entry.open()?, copy.open(entry.path)?)?;
            }
            Ok(())
        }
        WalkStep::Leave(entry) => {
            copy.change(entry.path, EntryChange::SetMetadata(&entry.metadata))
        }
    })
}

/// Copies the content of a file, and preserves its holes.
fn copy_content(mut from: &File, mut to: &File) -> io::Result<()> {
    let mut end = 0;
    loop {
        let start = match seek(from, SeekFrom::Data(end)) {
            Err(Errno::NXIO) => return to.set_len(from.metadata()?.len()),
            start => start?,
        };
        end = seek(from, SeekFrom::Hole(start))?;
        from.seek(io::SeekFrom::Start(start))?;
        to.seek(io::SeekFrom::Start(start))?;
        io::copy(&mut from.take(end - start), &mut to)?;
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileExt, MetadataExt, lchown, symlink};

    use super::*;

    #[test]
    fn an_empty_volume_gets_the_images_files() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("root");
        let volume = dir.path().join("volume");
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
        fs::create_dir_all(volume.join(local_partial_name()).join("below")).unwrap();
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
        let of_other = volume.join(format!("{PARTIAL_PREFIX}other-host"));
        for directory in [&root.join("data/below"), &of_other, &outside] {
            fs::create_dir_all(directory).unwrap();
        }
        fs::write(root.join("data/below/file"), "text").unwrap();
        fill(&volume, &root, "/data").unwrap();
        assert!(of_other.exists() && volume.join("below/file").exists());

        fs::remove_dir_all(volume.join("below")).unwrap();
        symlink(&outside, volume.join("below")).unwrap();
        let source = File::open(root.join("data")).unwrap();
        assert!(copy_below(&source, &volume).is_err());
        assert!(copy_below(&source, &volume.join("below")).is_err());
        assert_eq!(fs::read_dir(outside).unwrap().count(), 0);
    }

    #[test]
    fn hard_links_and_holes_of_the_image_stay() {
        let [root, volume] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let file = File::create(root.path().join("table")).unwrap();
        file.write_all_at(b"rows", 1 << 20).unwrap();
        file.set_len(64 << 20).unwrap();
        fs::hard_link(root.path().join("table"), root.path().join("twin")).unwrap();
        fill(volume.path(), root.path(), "/").unwrap();
        let copy = volume.path().join("twin");
        assert!(fs::read(&copy).unwrap() == fs::read(root.path().join("twin")).unwrap());
        let found = copy.metadata().unwrap();
        assert!(found.nlink() == 2 && found.blocks() < 1024, "{found:?}");
    }
}
