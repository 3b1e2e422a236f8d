//! Files that are either new and complete, or as they were.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

/// What a file is after a power failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// It may be empty. For files that mean nothing after a reboot.
    None,
    /// It is complete, but may be the former one until the caller has synced the directory.
    Content,
    /// It is the new one.
    Full,
}

/// Lets `write` fill a new file with the extension `temporary`, and renames that to `path`. The umask applies to
/// `mode`.
///
/// A crash leaves the temporary file behind, and the next write with that extension replaces it. So writers that can
/// run at the same time need different ones.
pub fn write_atomically(
    path: &Path,
    temporary: &str,
    mode: u32,
    durability: Durability,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    replace(path, temporary, mode, durability, write).map_err(crate::at(path))
}

fn replace(
    path: &Path,
    temporary: &str,
    mode: u32,
    durability: Durability,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let temporary = path.with_extension(temporary);
    let create = || {
        File::options()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&temporary)
    };
    let mut file = create().or_else(|error| match error.kind() {
        // It may have another mode.
        ErrorKind::AlreadyExists => fs::remove_file(&temporary).and_then(|()| create()),
        _ => Err(error),
    })?;
    let renamed = || {
        write(&mut file)?;
        if durability != Durability::None {
            file.sync_all()?;
        }
        // A program cannot start while it is open for writing.
        drop(file);
        fs::rename(&temporary, path)
    };
    renamed().inspect_err(|_| drop(fs::remove_file(&temporary)))?;
    if durability == Durability::Full {
        File::open(path.with_file_name("."))?.sync_all()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{io::Write, os::unix::fs::MetadataExt};

    use super::*;

    #[test]
    fn an_error_names_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("missing/record.json");
        let error =
            write_atomically(&path, "tmp", 0o600, Durability::None, |_| Ok(())).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NotFound);
        assert!(error.to_string().contains("missing/record.json"), "{error}");
    }

    #[test]
    fn a_file_is_new_and_complete_or_as_it_was() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("record.json");
        let write = |text: &str, result: io::Result<()>| {
            write_atomically(&path, "tmp", 0o600, Durability::Full, |file| {
                file.write_all(text.as_bytes()).and(result)
            })
        };
        fs::write(dir.path().join("record.tmp"), "left by a crash").unwrap();
        write("first", Ok(())).unwrap();
        write("second", Err(ErrorKind::StorageFull.into())).unwrap_err();
        assert_eq!(fs::read_to_string(&path).unwrap(), "first");
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
