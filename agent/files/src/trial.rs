//! Finds out whether a file system takes writes. Its flags do not say so: after an error, ext4 keeps the flag `rw`.
//!
//! The trial creates an empty file without a name. It changes neither the entries nor the times of the directory, and a
//! crash leaves nothing there.

use std::{
    fs::{self, File},
    os::fd::AsRawFd,
    path::Path,
};

use rustix::{
    fs::{Mode, OFlags, StatVfsMountFlags, open, statvfs},
    io::Errno,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrialWrite {
    Passed,
    /// The disk is full, or the directory is missing or not accessible, or its file system has no files without names.
    Inconclusive,
    /// This mount is read-only, as in the sandbox of a systemd unit. Another mount may take writes.
    ReadOnlyMount,
    /// The whole file system is mounted read-only.
    DeclaredReadOnly,
    /// The mount allows writes, and the file system rejects them.
    TurnedReadOnly,
    /// The device reports errors, or the file system is damaged.
    Failed,
}

impl TrialWrite {
    /// Returns whether no process can change the file system.
    #[must_use]
    pub fn is_unwritable(self) -> bool {
        match self {
            Self::DeclaredReadOnly | Self::TurnedReadOnly | Self::Failed => true,
            Self::Passed | Self::Inconclusive | Self::ReadOnlyMount => false,
        }
    }
}

/// Tries a write in the directory. It blocks for as long as the disk hangs.
#[must_use]
pub fn trial_write(directory: &Path) -> TrialWrite {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    match open(directory, flags, Mode::empty()) {
        Ok(_file) => TrialWrite::Passed,
        Err(Errno::ROFS) => read_only_cause(directory),
        Err(Errno::IO | Errno::UCLEAN) => TrialWrite::Failed,
        Err(_) => TrialWrite::Inconclusive,
    }
}

fn read_only_cause(directory: &Path) -> TrialWrite {
    if let Some(cause) = own_mount(directory).as_deref().and_then(cause_in_mount) {
        return cause;
    }
    // The mount is in another namespace.
    match statvfs(directory) {
        Ok(disk) if disk.f_flag.contains(StatVfsMountFlags::RDONLY) => TrialWrite::ReadOnlyMount,
        Ok(_) => TrialWrite::TurnedReadOnly,
        Err(_) => TrialWrite::Inconclusive,
    }
}

/// Returns the line of `/proc/self/mountinfo` about the mount that has the directory.
fn own_mount(directory: &Path) -> Option<String> {
    let opened = File::open(directory).ok()?;
    let details = fs::read_to_string(format!("/proc/self/fdinfo/{}", opened.as_raw_fd())).ok()?;
    let id = details
        .lines()
        .find_map(|line| line.strip_prefix("mnt_id:"))?;
    let mounts = fs::read("/proc/self/mountinfo").ok()?;
    String::from_utf8_lossy(&mounts)
        .lines()
        .find(|line| line.split(' ').next() == Some(id.trim()))
        .map(str::to_owned)
}

/// The sixth field has the options of the mount, and the last one those of the file system.
fn cause_in_mount(line: &str) -> Option<TrialWrite> {
    let of_mount = line.split(' ').nth(5)?;
    let of_file_system = line.rsplit(' ').next()?;
    Some(if !has_option(of_mount, "ro") {
        TrialWrite::TurnedReadOnly
    } else if has_option(of_file_system, "ro") {
        TrialWrite::DeclaredReadOnly
    } else if has_option(of_file_system, "emergency_ro") {
        TrialWrite::TurnedReadOnly
    } else {
        TrialWrite::ReadOnlyMount
    })
}

fn has_option(options: &str, wanted: &str) -> bool {
    options.split(',').any(|option| option == wanted)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn a_trial_changes_nothing_in_its_directory() {
        let dir = tempfile::tempdir().unwrap();
        let times = || {
            let stat = dir.path().metadata().unwrap();
            (stat.modified().unwrap(), stat.ctime(), stat.ctime_nsec())
        };
        let before = times();
        assert!(!trial_write(dir.path()).is_unwritable());
        assert_eq!(times(), before);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        assert_eq!(
            trial_write(&dir.path().join("missing")),
            TrialWrite::Inconclusive
        );
    }

    #[test]
    fn a_declaration_is_told_from_a_failure() {
        for (of_mount, of_file_system, expected) in [
            ("rw", "rw,emergency_ro", TrialWrite::TurnedReadOnly),
            ("rw", "ro,errors=remount-ro", TrialWrite::TurnedReadOnly),
            ("ro", "rw,emergency_ro", TrialWrite::TurnedReadOnly),
            ("ro", "ro", TrialWrite::DeclaredReadOnly),
            ("ro", "rw,errors=remount-ro", TrialWrite::ReadOnlyMount),
        ] {
            let line = format!(
                "36 25 8:1 / /data {of_mount},relatime shared:1 - ext4 /dev/sda1 {of_file_system}"
            );
            assert_eq!(cause_in_mount(&line), Some(expected), "{line}");
        }
    }
}
