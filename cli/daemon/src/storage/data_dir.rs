//! The data directory. It is created on first use, marked with its format, and locked by one daemon at
//! a time.
//!
//! A directory that belongs to another application, has another format or is in use is rejected and left
//! unchanged.

use std::{
    env,
    fs::{self, File, TryLockError},
    io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, bail};

/// The format number increases when an older muster could misread the directory.
/// Existing data directories contain this exact string, so it cannot be reworded.
const FORMAT: &str = "muster data folder, format 1\n";
const FORMAT_FILE: &str = "FORMAT";
const LOCK_FILE: &str = "LOCK";
/// `StateDirectory=` of muster.service, which the unit may write to.
const STATE_DIRECTORY: &str = "/var/lib/muster";

#[derive(Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    lock: File,
}

impl Drop for DataDir {
    fn drop(&mut self) {
        // A child process that has not reached `execve` has the file open too.
        let _ = self.lock.unlock();
    }
}

impl DataDir {
    pub(crate) fn open(path: &Path) -> anyhow::Result<Self> {
        let shown = path.display();
        let unwritable = |error: io::Error| {
            let text = unwritable_text(path, &error, env::var_os("INVOCATION_ID").is_some());
            anyhow::Error::new(error).context(text)
        };
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(path)
            .map_err(unwritable)?;
        check_format(path)?;
        let lock = File::create(path.join(LOCK_FILE)).map_err(unwritable)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                bail!(
                    "another daemon uses the data directory {shown}; stop it, or name another \
                     directory with --data-dir"
                )
            }
            Err(TryLockError::Error(error)) => return Err(unwritable(error)),
        }
        if !path.join(FORMAT_FILE).exists() {
            crate::storage::files::write_durably(&path.join(FORMAT_FILE), FORMAT.as_bytes())
                .map_err(unwritable)?;
        }
        Ok(Self {
            path: path.to_owned(),
            lock,
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn manager(&self) -> PathBuf {
        self.path.join("manager")
    }

    pub(crate) fn agent(&self) -> PathBuf {
        agent(&self.path)
    }

    pub(crate) fn host_volumes(&self) -> PathBuf {
        self.path.join("host-volumes")
    }

    pub(crate) fn member(&self) -> PathBuf {
        member(&self.path)
    }
}

/// Fails unless a daemon has used the directory. A wrong path would otherwise look like a host without tasks.
pub(crate) fn check_exists(data_dir: &Path) -> anyhow::Result<()> {
    let shown = data_dir.display();
    let exists = data_dir.join(FORMAT_FILE).try_exists();
    if !exists.with_context(|| format!("cannot read {shown}"))? {
        bail!("{shown} is not the data directory of a daemon; name that one with --data-dir");
    }
    Ok(())
}

/// Returns the agent's directory in a data directory. For processes beside the daemon that owns it.
pub(crate) fn agent(data_dir: &Path) -> PathBuf {
    data_dir.join("agent")
}

/// Returns the directory of the embedded engine. It outlives memberships, because images do.
pub(crate) fn engine(data_dir: &Path) -> PathBuf {
    data_dir.join("engine")
}

/// Returns the directory of the node's membership and keys.
pub(crate) fn member(data_dir: &Path) -> PathBuf {
    data_dir.join("member")
}

/// Explains why the directory cannot be written. `ProtectSystem=strict` in muster.service makes every
/// directory except the unit's own state directory appear read-only. Systemd sets `INVOCATION_ID` for
/// the services that it starts.
fn unwritable_text(path: &Path, error: &io::Error, under_systemd: bool) -> String {
    let shown = path.display();
    let read_only = error.kind() == io::ErrorKind::ReadOnlyFilesystem;
    if read_only && under_systemd && !path.starts_with(STATE_DIRECTORY) {
        return format!(
            "the systemd unit does not allow writes to the data directory {shown}; create the \
             directory, run `systemctl edit muster`, add the lines \"[Service]\" and \
             \"ReadWritePaths={shown}\", then restart the daemon"
        );
    }
    format!(
        "cannot write to the data directory {shown}; run as root, or name another with --data-dir"
    )
}

fn check_format(path: &Path) -> anyhow::Result<()> {
    let shown = path.display();
    match fs::read_to_string(path.join(FORMAT_FILE)) {
        Ok(format) if format == FORMAT => Ok(()),
        Ok(format) => bail!(
            "the data directory {shown} says it is {:?}, and this muster reads {:?}; run the \
             version that wrote it, or name another directory with --data-dir",
            format.trim_end(),
            FORMAT.trim_end()
        ),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let foreign = fs::read_dir(path)
                .with_context(|| format!("cannot read the data directory {shown}"))?
                .filter_map(Result::ok)
                .find(|entry| entry.file_name() != LOCK_FILE && entry.file_name() != "lost+found");
            match foreign {
                None => Ok(()),
                Some(entry) => bail!(
                    "the directory {shown} is not a data directory of muster and is not empty (it \
                     holds {:?}); name an empty or a new one with --data-dir",
                    entry.file_name()
                ),
            }
        }
        Err(error) => Err(error).with_context(|| format!("cannot read the data directory {shown}")),
    }
}

/// Removes a directory with everything in it, if it exists.
pub(crate) fn remove(dir: &Path) -> anyhow::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", dir.display()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejection(path: &Path) -> String {
        format!("{:#}", DataDir::open(path).expect_err("rejected"))
    }

    #[test]
    fn a_new_directory_is_made_and_opened_again() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("a/b");
        drop(DataDir::open(&path).unwrap());
        DataDir::open(&path).unwrap();
    }

    #[test]
    fn one_daemon_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let _held = DataDir::open(dir.path()).unwrap();
        assert!(rejection(dir.path()).contains("another daemon uses"));
    }

    #[test]
    fn a_directory_that_the_unit_denies_is_distinguished_from_a_read_only_disk() {
        let read_only = || io::Error::from(io::ErrorKind::ReadOnlyFilesystem);
        let text = |path: &str, error: io::Error, under_systemd| {
            unwritable_text(Path::new(path), &error, under_systemd)
        };
        assert!(text("/srv/muster", read_only(), true).contains("ReadWritePaths=/srv/muster"));
        // The unit may write here, so the file system itself is read-only.
        assert!(
            text("/var/lib/muster", read_only(), true)
                .starts_with("cannot write to the data directory")
        );
        assert!(
            text("/srv/muster", read_only(), false)
                .starts_with("cannot write to the data directory")
        );
        let denied = io::Error::from(io::ErrorKind::PermissionDenied);
        assert!(
            text("/srv/muster", denied, true).starts_with("cannot write to the data directory")
        );
    }

    #[test]
    fn a_foreign_directory_and_another_format_are_rejected_untouched() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("letters.txt"), "dear").unwrap();
        assert!(rejection(dir.path()).contains("is not a data directory of muster"));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);

        fs::write(
            dir.path().join(FORMAT_FILE),
            "muster data folder, format 9\n",
        )
        .unwrap();
        assert!(rejection(dir.path()).contains("run the version that wrote it"));
    }
}
