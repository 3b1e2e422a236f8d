//! A small file system for a single test, which can fill it to the last byte. It is ext4 in a
//! mounted file.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
    process::Command,
};

#[derive(Debug)]
pub struct SmallDisk {
    mounted: PathBuf,
    image: tempfile::NamedTempFile,
}

/// Checks that this machine can mount a file system on a loop device.
pub fn present() -> Result<(), String> {
    muster_lab::require::root()?;
    muster_lab::require::command(&["mkfs.ext4", "-V"])?;
    can_mount()
        .then_some(())
        .ok_or_else(|| "it needs loop devices".to_owned())
}

fn can_mount() -> bool {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let at = dir.path().join("disk");
    fs::create_dir(&at).expect("a directory");
    SmallDisk::mount(&at, 8).is_ok()
}

fn run(binary: &str, args: &[&str], path: &Path, more: &[&Path]) -> io::Result<()> {
    let output = Command::new(binary)
        .args(args)
        .arg(path)
        .args(more)
        .output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "{binary}: {}",
        String::from_utf8_lossy(&output.stderr)
    )))
}

impl SmallDisk {
    /// Mounts the file system on an empty directory.
    pub fn mount(at: &Path, mebibytes: u64) -> io::Result<Self> {
        let image = tempfile::Builder::new().prefix("muster-disk-").tempfile()?;
        image.as_file().set_len(mebibytes << 20)?;
        run(
            "mkfs.ext4",
            &["-q", "-F", "-m", "0", "-e", "remount-ro"],
            image.path(),
            &[],
        )?;
        run("mount", &["-o", "loop"], image.path(), &[at])?;
        let disk = Self {
            mounted: at.to_owned(),
            image,
        };
        fs::remove_dir(at.join("lost+found"))?;
        Ok(disk)
    }

    /// Discards the writes that were not synced, and mounts the file system again. No process may use it.
    pub fn cut_power(&self) -> anyhow::Result<()> {
        muster_lab::ext4::shut_down(&self.mounted, self.image.path())?;
        run("umount", &[], &self.mounted, &[])?;
        Ok(run(
            "mount",
            &["-o", "loop"],
            self.image.path(),
            &[&self.mounted],
        )?)
    }

    /// Makes the file system read-only, as ext4 does after an error.
    pub fn make_read_only(&self) -> anyhow::Result<()> {
        muster_lab::ext4::make_read_only(&self.mounted, self.image.path())
    }

    fn filler(&self) -> PathBuf {
        self.mounted.join("filler")
    }

    /// Fills the file system to the last byte.
    pub fn fill(&self) {
        let mut filler = File::create(self.filler()).expect("a file");
        for bytes in [1 << 20, 4 << 10, 1] {
            let piece = vec![1; bytes];
            while filler.write_all(&piece).is_ok() {}
        }
        // Data that the kernel has not allocated yet may find no space.
        filler.sync_all().ok();
    }

    pub fn free_space(&self) {
        fs::remove_file(self.filler()).expect("the filler is ours");
        File::open(&self.mounted)
            .and_then(|dir| dir.sync_all())
            .expect("the room is free");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Errors are ignored, because this may be the cleanup of a failed test. A daemon that still
        // uses the file system releases it later.
        drop(run("umount", &["-l"], &self.mounted, &[]));
        drop(fs::remove_dir(&self.mounted));
        if let Some(dir) = self.mounted.parent() {
            drop(fs::remove_dir_all(dir));
        }
    }
}
