//! Power cuts and errors for an ext4 file system on a loop device.

use std::{
    fs::{self, File},
    os::fd::AsRawFd,
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};
use nix::{errno::Errno, libc};

/// Discards all writes that have not reached `image`, and fails further ones until the next mount.
#[expect(unsafe_code, reason = "no library wraps this ioctl")]
pub fn shut_down(mount_point: &Path, image: &Path) -> Result<()> {
    const EXT4_IOC_SHUTDOWN: u32 = 0x8004_587d;
    const NO_LOG_FLUSH: u32 = 2;
    let (root, _) = open_mount(mount_point, image)?;
    // SAFETY: The descriptor is open, and the request reads one u32 through the pointer.
    Errno::result(unsafe { libc::ioctl(root.as_raw_fd(), EXT4_IOC_SHUTDOWN as _, &NO_LOG_FLUSH) })?;
    Ok(())
}

/// Raises an error in the file system, which then stays read-only until the next mount. It must have been made with
/// `-e remount-ro`.
pub fn make_read_only(mount_point: &Path, image: &Path) -> Result<()> {
    let (root, device) = open_mount(mount_point, image)?;
    let name = device.file_name().unwrap_or_default();
    let options = fs::read_to_string(Path::new("/proc/fs/ext4").join(name).join("options"))?;
    ensure!(
        options.lines().any(|option| option == "errors=remount-ro"),
        "an error would not make {} read-only",
        mount_point.display()
    );
    nix::unistd::syncfs(&root)?;
    let trigger = Path::new("/sys/fs/ext4")
        .join(name)
        .join("trigger_fs_error");
    Ok(fs::write(trigger, "test")?)
}

/// Returns the root of the file system and its device's directory in sysfs. Fails unless it is the one in `image`.
fn open_mount(mount_point: &Path, image: &Path) -> Result<(File, PathBuf)> {
    let root = File::open(mount_point)?;
    let number = nix::sys::stat::fstat(&root)?.st_dev;
    let device = fs::canonicalize(format!(
        "/sys/dev/block/{}:{}",
        libc::major(number),
        libc::minor(number)
    ))?;
    let backing = fs::read_to_string(device.join("loop/backing_file"))?;
    ensure!(
        Path::new(backing.trim_end()) == image.canonicalize()?,
        "{} is not the mount of {}",
        mount_point.display(),
        image.display()
    );
    Ok((root, device))
}
