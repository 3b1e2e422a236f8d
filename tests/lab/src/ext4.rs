//! Power cuts for an ext4 file system on a loop device.

use std::{
    fs::{self, File},
    os::fd::AsRawFd,
    path::Path,
};

use anyhow::{Result, ensure};
use nix::{errno::Errno, libc};

/// Discards all writes that have not reached `image`, and fails further ones until the next mount.
#[expect(unsafe_code, reason = "no library wraps this ioctl")]
pub fn shut_down(mount_point: &Path, image: &Path) -> Result<()> {
    const EXT4_IOC_SHUTDOWN: u32 = 0x8004_587d;
    const NO_LOG_FLUSH: u32 = 2;
    let root = File::open(mount_point)?;
    let device = nix::sys::stat::fstat(&root)?.st_dev;
    let backing = format!(
        "/sys/dev/block/{}:{}/loop/backing_file",
        libc::major(device),
        libc::minor(device)
    );
    ensure!(
        Path::new(fs::read_to_string(backing)?.trim_end()) == image.canonicalize()?,
        "{} is not the mount of {}",
        mount_point.display(),
        image.display()
    );
    // SAFETY: The descriptor is open, and the request reads one u32 through the pointer.
    Errno::result(unsafe { libc::ioctl(root.as_raw_fd(), EXT4_IOC_SHUTDOWN as _, &NO_LOG_FLUSH) })?;
    Ok(())
}
