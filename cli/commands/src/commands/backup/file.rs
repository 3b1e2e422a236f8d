//! Writes the file of `muster backup` atomically.
//!
//! The content goes to a temporary file in the same directory, which is renamed once it is on the disk. The final name
//! therefore never refers to a partial backup. Only the user may read the file.

use std::{
    fs::File,
    io::{self, BufWriter},
    path::{Path, PathBuf},
};

use tempfile::NamedTempFile;

use crate::error::Error;

/// Action for an existing file of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IfExists {
    Keep,
    Replace,
}

/// A new file under a temporary name. It is deleted if it is dropped before it is complete.
#[derive(Debug)]
pub(super) struct NewFile {
    path: PathBuf,
    if_exists: IfExists,
    writer: BufWriter<NamedTempFile>,
}

impl NewFile {
    /// Creates a file that only the user may read.
    pub(super) fn create(path: &Path, if_exists: IfExists) -> Result<Self, Error> {
        match path.metadata() {
            Ok(metadata) if metadata.is_dir() => {
                return Err(Error::Failed(format!(
                    "{} is a directory; name a file in it",
                    path.display()
                )));
            }
            Ok(_) if if_exists == IfExists::Keep => return Err(already_exists(path)),
            Ok(_) | Err(_) => {}
        }
        let temporary_file = tempfile::Builder::new()
            .prefix(".muster-backup-")
            .suffix(".partial")
            .tempfile_in(parent_directory(path))
            .map_err(|error| unwritable(path, &error))?;
        Ok(Self {
            path: path.to_owned(),
            if_exists,
            writer: BufWriter::new(temporary_file),
        })
    }

    pub(super) fn writer(&mut self) -> &mut impl io::Write {
        &mut self.writer
    }

    pub(super) fn unwritable(&self, error: &io::Error) -> Error {
        unwritable(&self.path, error)
    }

    /// Syncs the file to the disk, gives it its final name and syncs the directory. Returns the file's
    /// length.
    pub(super) fn finish(self) -> Result<u64, Error> {
        let Self {
            path,
            if_exists,
            writer,
        } = self;
        let to_error = |error: io::Error| unwritable(&path, &error);
        let temporary_file = writer
            .into_inner()
            .map_err(|error| to_error(error.into_error()))?;
        temporary_file.as_file().sync_all().map_err(to_error)?;
        let length = temporary_file.as_file().metadata().map_err(to_error)?.len();
        let renamed = match if_exists {
            IfExists::Replace => temporary_file.persist(&path),
            // Another process may have created the file since `create` has checked for it.
            IfExists::Keep => temporary_file.persist_noclobber(&path),
        };
        if let Err(failure) = renamed {
            if if_exists == IfExists::Keep && failure.error.kind() == io::ErrorKind::AlreadyExists {
                return Err(already_exists(&path));
            }
            return Err(to_error(failure.error));
        }
        File::open(parent_directory(&path))
            .and_then(|directory| directory.sync_all())
            .map_err(to_error)?;
        Ok(length)
    }
}

fn parent_directory(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        Some(_) | None => Path::new("."),
    }
}

fn already_exists(path: &Path) -> Error {
    Error::Failed(format!(
        "{} exists already and is kept; name another file, or replace it with --force",
        path.display()
    ))
}

fn unwritable(path: &Path, error: &io::Error) -> Error {
    let dir = parent_directory(path).display();
    let next_step = match error.kind() {
        io::ErrorKind::NotFound => format!("make the directory {dir} first, or name another"),
        io::ErrorKind::NotADirectory => format!("{dir} is not a directory, name another"),
        io::ErrorKind::PermissionDenied => {
            format!("run the command as a user who may write to {dir}, or name another")
        }
        io::ErrorKind::ReadOnlyFilesystem => {
            "name a directory on a writable file system".to_owned()
        }
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge => {
            "no partial file was left, name a directory with enough space".to_owned()
        }
        _ => "no partial file was left, check the disk or name another directory".to_owned(),
    };
    Error::Failed(format!(
        "cannot write {}: {error}; {next_step}",
        path.display()
    ))
}

#[cfg(test)]
mod tests {
    use std::{fs, io::Write, os::unix::fs::PermissionsExt};

    use super::*;

    fn write(path: &Path, existing: IfExists, text: &str) -> Result<u64, Error> {
        let mut file = NewFile::create(path, existing)?;
        file.writer().write_all(text.as_bytes()).unwrap();
        file.finish()
    }

    #[test]
    fn a_file_is_complete_and_private_or_absent() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.backup");
        assert_eq!(write(&path, IfExists::Keep, "one").unwrap(), 3);
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
        let rejected = write(&path, IfExists::Keep, "two").unwrap_err().to_string();
        assert!(
            rejected.contains("exists already") && rejected.contains("--force"),
            "{rejected}"
        );
        write(&path, IfExists::Replace, "three").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "three");
        drop(NewFile::create(&path, IfExists::Replace).unwrap());
        assert_eq!(
            fs::read_dir(dir.path()).unwrap().count(),
            1,
            "what was given up leaves nothing"
        );
    }

    #[test]
    fn a_file_that_appears_meanwhile_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.backup");
        let file = NewFile::create(&path, IfExists::Keep).unwrap();
        fs::write(&path, "another's").unwrap();
        assert!(
            file.finish()
                .unwrap_err()
                .to_string()
                .contains("exists already")
        );
        assert_eq!(fs::read_to_string(&path).unwrap(), "another's");
    }

    #[test]
    fn an_unwritable_path_is_explained() {
        let dir = tempfile::tempdir().unwrap();
        let said = |path: &Path| {
            NewFile::create(path, IfExists::Keep)
                .unwrap_err()
                .to_string()
        };
        assert!(said(dir.path()).contains("is a directory"));
        let none = said(&dir.path().join("none/a.backup"));
        assert!(
            none.starts_with("cannot write ") && none.contains("make the directory"),
            "{none}"
        );
        fs::write(dir.path().join("file"), "no directory").unwrap();
        let file = said(&dir.path().join("file/a.backup"));
        assert!(file.contains("is not a directory, name another"), "{file}");
        for (kind, next) in [
            (
                io::ErrorKind::PermissionDenied,
                "; run the command as a user who may write to /backup, or name another",
            ),
            (
                io::ErrorKind::StorageFull,
                "; no partial file was left, name a directory with enough space",
            ),
        ] {
            let said = unwritable(Path::new("/backup/a"), &kind.into()).to_string();
            assert!(said.ends_with(next), "{said}");
        }
    }
}
