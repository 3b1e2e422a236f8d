//! Moves one restored file or directory into the present data of its volume, while the volume's tasks run.
//!
//! Nothing is deleted: an entry that is in the way gets another name in its directory. The tasks control the present
//! data, so no link in it is followed.

use std::{ffi::OsStr, io, os::fd::OwnedFd, path::Path};

use muster_proto::v1;
use muster_types::parse::QuotedInput;
use rustix::{
    fs::{Mode, OFlags, fsync, open, openat, renameat},
    io::Errno,
};

use crate::volumes::blocking;

const DIRECTORY: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::CLOEXEC);

/// Moves the job's path from its staging directory into the data. Returns the new path of the entry that was in the
/// way, if there was one. `tag` makes that path unique.
pub(super) async fn put_in_place(job: &v1::VolumeJob, tag: u32) -> Result<Vec<String>, String> {
    let staging = job.staging_paths.first().cloned().unwrap_or_default();
    let data = job.data_paths.first().cloned().unwrap_or_default();
    let path = job.path.clone();
    let kept_path = format!("{path}.before-restore-{tag:08x}");
    let kept_name = Path::new(&kept_path)
        .file_name()
        .unwrap_or_default()
        .to_owned();
    let moved = blocking(move || {
        move_entry(
            Path::new(&staging),
            Path::new(&data),
            Path::new(&path),
            &kept_name,
        )
    });
    match moved.await.map_err(|error| error.to_string())? {
        Ok(true) => Ok(vec![kept_path]),
        Ok(false) => Ok(Vec::new()),
        Err(error) => Err(format!(
            "{} cannot be put in its place ({error}); restore it to a new volume with \
             `muster volume restore VOLUME --as NAME`",
            QuotedInput(&job.path)
        )),
    }
}

/// Moves `path`, or the first directory above it that `data` lacks. Returns whether an entry was renamed to
/// `kept_name`. Blocks.
fn move_entry(staging: &Path, data: &Path, path: &Path, kept_name: &OsStr) -> io::Result<bool> {
    let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let mut from = open(staging, DIRECTORY, Mode::empty())?;
    let mut to = open(data, DIRECTORY, Mode::empty())?;
    for parent in path.parent().into_iter().flatten() {
        match open_below(&to, parent) {
            Ok(next) => {
                from = open_below(&from, parent)?;
                to = next;
            }
            Err(Errno::NOENT) => {
                renameat(&from, parent, &to, parent)?;
                fsync(&to)?;
                return Ok(false);
            }
            Err(Errno::NOTDIR | Errno::LOOP) => {
                return Err(io::Error::other(format!(
                    "{} is no directory now",
                    parent.display()
                )));
            }
            Err(error) => return Err(error.into()),
        }
    }
    let is_kept = match renameat(&to, name, &to, kept_name) {
        Ok(()) => true,
        Err(Errno::NOENT) => false,
        Err(error) => return Err(error.into()),
    };
    if let Err(error) = renameat(&from, name, &to, name) {
        if is_kept {
            renameat(&to, kept_name, &to, name)?;
        }
        return Err(error.into());
    }
    fsync(&to)?;
    Ok(is_kept)
}

fn open_below(directory: &OwnedFd, name: &OsStr) -> Result<OwnedFd, Errno> {
    openat(directory, name, DIRECTORY | OFlags::NOFOLLOW, Mode::empty())
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    /// Restores the file `a/b/file` with this content into `root/data`.
    fn restore(root: &Path, content: &str) -> io::Result<bool> {
        let staging = root.join(content);
        fs::create_dir_all(staging.join("a/b"))?;
        fs::write(staging.join("a/b/file"), content)?;
        move_entry(
            &staging,
            &root.join("data"),
            Path::new("a/b/file"),
            OsStr::new("kept"),
        )
    }

    #[test]
    fn missing_directories_come_along_and_a_present_file_is_kept() {
        let root = tempfile::tempdir().expect("a directory");
        fs::create_dir_all(root.path().join("data/a")).expect("a directory");
        assert!(!restore(root.path(), "first").expect("restored"));
        assert!(restore(root.path(), "second").expect("restored"));
        for (name, content) in [("file", "second"), ("kept", "first")] {
            let path = root.path().join("data/a/b").join(name);
            assert_eq!(fs::read_to_string(path).expect("a file"), content);
        }
    }

    #[test]
    fn a_link_in_the_present_data_is_not_followed() {
        let root = tempfile::tempdir().expect("a directory");
        for name in ["data", "outside"] {
            fs::create_dir(root.path().join(name)).expect("a directory");
        }
        symlink("../outside", root.path().join("data/a")).expect("a link");
        assert!(restore(root.path(), "first").is_err());
        assert!(!root.path().join("outside/b").exists());
    }
}
