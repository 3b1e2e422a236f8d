//! Asks whether an interface has generic receive offload (GRO).

#![allow(
    unsafe_code,
    reason = "neither nix nor rustix has a safe function for the requests of ethtool"
)]

use std::io;

use rustix::ioctl::{Opcode, Updater, ioctl};
use socket2::{Domain, Socket, Type};

// Numbers of `linux/sockios.h` and `linux/ethtool.h`.
const SIOCETHTOOL: Opcode = 0x8946;
const ETHTOOL_GGRO: u32 = 0x2b;

/// `struct ethtool_value`.
#[repr(C)]
struct Setting {
    command: u32,
    value: u32,
}

/// `struct ifreq`, with a pointer in its union.
#[repr(C)]
struct Request {
    name: [u8; 16],
    setting: *mut Setting,
    rest_of_union: [u8; 16],
}

pub(super) fn has_gro(interface: &str) -> io::Result<bool> {
    let mut setting = Setting {
        command: ETHTOOL_GGRO,
        value: 0,
    };
    let mut request = Request {
        name: [0; 16],
        setting: &raw mut setting,
        rest_of_union: [0; 16],
    };
    // The last byte stays zero.
    for (to, byte) in request.name[..15].iter_mut().zip(interface.bytes()) {
        *to = byte;
    }
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    // SAFETY: the request reads and writes one `struct ifreq` and the `struct ethtool_value` that it
    // points to. Both have that layout and outlive the call.
    unsafe { ioctl(&socket, Updater::<SIOCETHTOOL, Request>::new(&mut request))? };
    Ok(setting.value != 0)
}
