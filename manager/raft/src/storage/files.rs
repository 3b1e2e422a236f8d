//! Files that are either complete or absent, at whatever moment the power fails.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
};

use crate::platform::open_error::OpenError;

pub(crate) const UNFINISHED: &str = "tmp";

pub(crate) fn unfinished(path: &Path) -> PathBuf {
    path.with_extension(UNFINISHED)
}

pub(crate) fn write_durably(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = unfinished(path);
    let mut file = File::create(&temporary)?;
    file.write_all(bytes)?;
    finish(&file, &temporary, path)
}

/// Makes a written file durable and gives it its final name.
pub(crate) fn finish(file: &File, temporary: &Path, path: &Path) -> io::Result<()> {
    make_durable(file)?;
    fs::rename(temporary, path)?;
    path.parent().map_or(Ok(()), make_names_durable)
}

/// Makes the contents of a file durable.
pub(crate) fn make_durable(file: &File) -> io::Result<()> {
    #[cfg(test)]
    watched::before(&watched::Sync::File(file))?;
    file.sync_data()
}

/// Makes the list of files in a directory durable.
pub(crate) fn make_names_durable(dir: &Path) -> io::Result<()> {
    #[cfg(test)]
    watched::before(&watched::Sync::Dir(dir))?;
    File::open(dir)?.sync_all()
}

/// Checks that the directory is writable, which the store would find out too late. A full disk passes, because the
/// manager has to run for a removal.
pub(crate) fn check_writable(dir: &Path) -> io::Result<()> {
    let probe = dir.join("writable.tmp");
    let written = match File::create(&probe) {
        Err(why) if why.kind() != io::ErrorKind::StorageFull => Err(why),
        Ok(_) | Err(_) => Ok(()),
    };
    match fs::remove_file(probe) {
        Err(why) if why.kind() != io::ErrorKind::NotFound => written.and(Err(why)),
        Ok(()) | Err(_) => written,
    }
}

/// Opens a file that must exist.
pub(super) fn present(dir: &Path, name: &str, what: &str) -> Result<File, OpenError> {
    File::options()
        .read(true)
        .write(true)
        .open(dir.join(name))
        .map_err(|why| match why.kind() {
            io::ErrorKind::NotFound => OpenError::damaged(dir, format!("{what} is gone")),
            _ => OpenError::Unusable {
                path: dir.to_owned(),
                source: why,
            },
        })
}

/// Removes a directory with everything in it, if it exists.
pub(crate) fn remove_dir(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(why) if why.kind() != io::ErrorKind::NotFound => Err(why),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Lets a test observe each sync of its thread, and make it fail.
#[cfg(test)]
pub(crate) mod watched {
    use std::{cell::RefCell, fs::File, io, path::Path};

    #[derive(Debug)]
    pub(crate) enum Sync<'a> {
        File(&'a File),
        Dir(&'a Path),
    }

    type Watch = Box<dyn FnMut(&Sync<'_>) -> io::Result<()>>;

    thread_local! {
        static WATCH: RefCell<Option<Watch>> = const { RefCell::new(None) };
    }

    pub(crate) fn watch(watch: impl FnMut(&Sync<'_>) -> io::Result<()> + 'static) {
        WATCH.set(Some(Box::new(watch)));
    }

    pub(super) fn before(sync: &Sync<'_>) -> io::Result<()> {
        WATCH.with_borrow_mut(|watch| watch.as_mut().map_or(Ok(()), |watch| watch(sync)))
    }
}
