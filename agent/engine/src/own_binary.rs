//! The executable from which the engine's processes are started.
//!
//! A container can execute `/proc/self/exe` and thereby get hold of this executable on the host
//! (CVE-2019-5736). The processes are therefore started from a file system that nobody can write to: an
//! overlay without an upper layer, which has no place in the host's tree. Where the kernel rejects it,
//! they are started from a sealed copy in memory.

use std::{
    fs::{self, File},
    io,
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::fs::MetadataExt,
    },
    path::{Path, PathBuf},
};

use rustix::{
    fs::{MemfdFlags, Mode, OFlags, SealFlags, fcntl_add_seals, memfd_create, openat},
    mount::{
        FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_string, fsmount,
        fsopen,
    },
};

const SELF: &str = "/proc/self/exe";

#[derive(Debug)]
pub struct OwnBinary {
    file: OwnedFd,
}

impl OwnBinary {
    /// `dir` can hold an empty directory.
    pub fn protect(dir: &Path) -> io::Result<Self> {
        let file = overlay(dir).or_else(|_rejected| copy())?;
        Ok(Self { file })
    }

    /// Returns the path for a new process. It is valid while `self` lives.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        // Resolved in the child, which has the same file descriptors until it executes the file.
        format!("/proc/self/fd/{}", self.file.as_raw_fd()).into()
    }
}

/// Opens the executable through an overlay of its directory and an empty one.
fn overlay(dir: &Path) -> io::Result<OwnedFd> {
    let executable = fs::read_link(SELF)?;
    let (Some(parent), Some(name)) = (executable.parent(), executable.file_name()) else {
        return Err(io::ErrorKind::NotFound.into());
    };
    let empty = dir.join("empty");
    fs::create_dir_all(&empty)?;
    let escaped = |path: &Path| {
        path.to_string_lossy()
            .replace('\\', "\\\\")
            .replace(':', "\\:")
    };
    let context = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
    let layers = format!("{}:{}", escaped(parent), escaped(&empty));
    fsconfig_set_string(context.as_fd(), "lowerdir", layers)?;
    fsconfig_create(context.as_fd())?;
    let flags = MountAttrFlags::MOUNT_ATTR_RDONLY | MountAttrFlags::MOUNT_ATTR_NODEV;
    let mount = fsmount(context.as_fd(), FsMountFlags::FSMOUNT_CLOEXEC, flags)?;
    let file = openat(&mount, name, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    // The file may have been replaced since this process started.
    let found = fs::metadata(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
    let own = fs::metadata(SELF)?;
    let is_same = found.size() == own.size()
        && (found.mtime(), found.mtime_nsec()) == (own.mtime(), own.mtime_nsec());
    if is_same {
        Ok(file)
    } else {
        Err(io::ErrorKind::NotFound.into())
    }
}

fn copy() -> io::Result<OwnedFd> {
    let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
    let mut copy = File::from(memfd_create("muster", flags)?);
    io::copy(&mut File::open(SELF)?, &mut copy)?;
    let seals = SealFlags::SEAL | SealFlags::SHRINK | SealFlags::GROW | SealFlags::WRITE;
    fcntl_add_seals(&copy, seals)?;
    Ok(copy.into())
}

#[cfg(test)]
mod tests {
    use std::{fs::OpenOptions, io::Write, process::Command};

    use super::*;

    #[test]
    fn nobody_can_write_to_the_executable() {
        muster_lab::require!(muster_lab::require::root());
        let dir = tempfile::tempdir().unwrap();
        for file in [overlay(dir.path()).unwrap(), copy().unwrap()] {
            let binary = OwnBinary { file };
            let output = Command::new(binary.path()).arg("--list").output().unwrap();
            assert!(output.status.success());
            let opened = OpenOptions::new().write(true).open(binary.path());
            opened
                .and_then(|mut file| file.write_all(b"other"))
                .unwrap_err();
        }
    }
}
