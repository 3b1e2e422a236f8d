//! TAP devices of the kernel: their creation, their removal, and single frames.
//!
//! A device is persistent, so it outlives the process. It has several queues, so the next process
//! can attach to it before this one exits. The port of the bridge never disappears in between.
//!
//! The unsafe code in this file is three requests to `/dev/net/tun`, for which
//! neither nix nor rustix has a safe function, and the registration with the runtime. The existing
//! crates for TAP devices either cannot hand over segments of TCP together or cannot remove a
//! persistent device.

#![allow(
    unsafe_code,
    reason = "ioctl is the only interface of TAP devices, and it takes pointers"
)]

use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::fs::OpenOptionsExt,
};

use rustix::{
    buffer::spare_capacity,
    fs::OFlags,
    ioctl::{IntegerSetter, Setter, ioctl, opcode},
};
use tokio::io::{
    Interest,
    unix::{AsyncFd, AsyncFdReadyGuard},
};

const TUNSETIFF: u32 = opcode::write::<i32>(b'T', 202);
const TUNSETPERSIST: u32 = opcode::write::<i32>(b'T', 203);
const TUNSETOFFLOAD: u32 = opcode::write::<u32>(b'T', 208);

const IFF_TAP: u16 = 0x0002;
const IFF_MULTI_QUEUE: u16 = 0x0100;
const IFF_NO_PI: u16 = 0x1000;
/// Each frame begins with a virtio header, which says what the kernel has left undone.
const IFF_VNET_HDR: u16 = 0x4000;

const TUN_F_CSUM: usize = 0x01;
const TUN_F_TSO4: usize = 0x02;
const TUN_F_TSO6: usize = 0x04;
/// The kernel leaves checksums undone and hands over up to 64 KiB of a TCP stream as one frame.
/// Segmentation of UDP is absent, because kernels before 6.2 would reject such frames of a peer.
const OFFLOADS: usize = TUN_F_CSUM | TUN_F_TSO4 | TUN_F_TSO6;

/// Length of an interface's name in the kernel, with its terminating zero.
const NAME_BYTES: usize = 16;

/// The kernel's `struct ifreq` on 64-bit CPUs.
#[repr(C)]
struct Request {
    name: [u8; NAME_BYTES],
    flags: u16,
    rest: [u8; 22],
}

/// One queue of a TAP device.
#[derive(Debug)]
pub(super) struct Tap {
    file: AsyncFd<File>,
}

impl Tap {
    /// Attaches a queue to the device, which is made if it does not exist.
    pub(super) fn open(name: &str) -> io::Result<Self> {
        let file = attach(name)?;
        // SAFETY: both requests take an integer. The file stays open for as long as the `AsyncFd`
        // owns it, and nothing replaces it there.
        unsafe {
            ioctl(&file, IntegerSetter::<TUNSETOFFLOAD>::new_usize(OFFLOADS))?;
            ioctl(&file, IntegerSetter::<TUNSETPERSIST>::new_usize(1))?;
            let file = AsyncFd::register_with_interest(file, Interest::READABLE)?;
            Ok(Self { file })
        }
    }

    /// Removes the device as soon as no process has it open.
    pub(super) fn remove(name: &str) -> io::Result<()> {
        let file = attach(name)?;
        // SAFETY: the request takes an integer.
        unsafe { ioctl(&file, IntegerSetter::<TUNSETPERSIST>::new_usize(0))? };
        Ok(())
    }

    /// Waits until there may be a frame, or until somebody has removed the device.
    pub(super) async fn readable(&self) -> io::Result<AsyncFdReadyGuard<'_, File>> {
        self.file.ready(Interest::READABLE | Interest::ERROR).await
    }

    /// Appends the next frame to the buffer, which must have room for it.
    pub(super) fn read(&self, into: &mut Vec<u8>) -> io::Result<usize> {
        Ok(rustix::io::read(self.file.get_ref(), spare_capacity(into))?)
    }

    /// Passes a frame to the kernel, which takes or drops it at once.
    pub(super) fn write(&self, frame: &[u8]) -> io::Result<()> {
        rustix::io::write(self.file.get_ref(), frame)?;
        Ok(())
    }
}

fn attach(name: &str) -> io::Result<File> {
    let mut request = Request {
        name: [0; NAME_BYTES],
        flags: IFF_TAP | IFF_NO_PI | IFF_VNET_HDR | IFF_MULTI_QUEUE,
        rest: [0; 22],
    };
    if name.len() >= NAME_BYTES {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    request.name[..name.len()].copy_from_slice(name.as_bytes());
    let non_blocking = i32::try_from(OFlags::NONBLOCK.bits()).unwrap_or_default();
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(non_blocking)
        .open("/dev/net/tun")?;
    // SAFETY: the request reads and writes one `struct ifreq`, and `Request` has its layout.
    unsafe { ioctl(&file, Setter::<TUNSETIFF, Request>::new(request))? };
    Ok(file)
}
