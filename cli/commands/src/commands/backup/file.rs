//! Writes the file of a backup atomically: either the whole file is on the disk, or nothing.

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
    existing: IfExists,
    to: BufWriter<NamedTempFile>,
}

impl NewFile {
    /// Creates a file that only the user may read.
    pub(super) fn create(path: &Path, existing: IfExists) -> Result<Self, Error> {
        match path.metadata() {
            Ok(found) if found.is_dir() => {
                return Err(Error::Failed(format!(
                    "{} is a directory; name a file in it",
                    path.display()
                )));
            }
            Ok(_) if existing == IfExists::Keep => return Err(is_there(path)),
            Ok(_) | Err(_) => {}
        }
        let to = tempfile::Builder::new()
            .prefix(".muster-backup-")
            .suffix(".partial")
            .tempfile_in(dir(path))
            .map_err(|error| unwritable(path, &error))?;
        Ok(Self {
            path: path.to_owned(),
            existing,
            to: BufWriter::new(to),
        })
    }

    pub(super) fn writer(&mut self) -> &mut impl io::Write {
        &mut self.to
    }

    pub(super) fn unwritable(&self, error: &io::Error) -> Error {
        unwritable(&self.path, error)
    }

    /// Syncs the file to the disk, gives it its final name and syncs the directory. Returns the file's
    /// length.
    pub(super) fn finish(self) -> Result<u64, Error> {
        let Self { path, existing, to } = self;
        let failed = |error: io::Error| unwritable(&path, &error);
        let whole = to
            .into_inner()
            .map_err(|error| failed(error.into_error()))?;
        whole.as_file().sync_all().map_err(failed)?;
        let length = whole.as_file().metadata().map_err(failed)?.len();
        match existing {
            IfExists::Replace => whole.persist(&path).map_err(|error| failed(error.error))?,
            IfExists::Keep => {
                whole
                    .persist_noclobber(&path)
                    .map_err(|error| match error.error.kind() {
                        io::ErrorKind::AlreadyExists => is_there(&path),
                        _ => failed(error.error),
                    })?
            }
        };
        File::open(dir(&path))
            .and_then(|dir| dir.sync_all())
            .map_err(failed)?;
        Ok(length)
    }
}

fn dir(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        Some(_) | None => Path::new("."),
    }
}

fn is_there(path: &Path) -> Error {
    Error::Failed(format!(
        "{} exists already and is kept; name another file, or replace it with --force",
        path.display()
    ))
}

fn unwritable(path: &Path, error: &io::Error) -> Error {
    let dir = dir(path).display();
    let next = match error.kind() {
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
    Error::Failed(format!("cannot write {}: {error}; {next}", path.display()))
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
