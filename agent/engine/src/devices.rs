//! Device rules on cgroup v2, where a BPF program takes the place of the devices controller of v1.
//! `libcontainer` has none without a C library.

use std::{fs::File, io, os::fd::AsRawFd, path::Path};

use nix::libc;

/// Character devices that every container may use, as major and minor number: null, zero, full,
/// random, urandom, the terminals, and those of the container's own `/dev/pts`.
pub(crate) const DEVICES: [(i64, Option<i64>); 9] = [
    (1, Some(3)),
    (1, Some(5)),
    (1, Some(7)),
    (1, Some(8)),
    (1, Some(9)),
    (5, Some(0)),
    (5, Some(1)),
    (5, Some(2)),
    (136, None),
];

/// An instruction of eBPF (`struct bpf_insn`).
#[repr(C)]
struct Instruction {
    code: u8,
    registers: u8,
    offset: i16,
    value: i32,
}

const LOAD_WORD: u8 = 0x61;
const MOVE: u8 = 0xbf;
const SET: u8 = 0xb7;
const SHIFT_RIGHT: u8 = 0x77;
const AND: u8 = 0x57;
const JUMP_IF_EQUAL: u8 = 0x15;
const JUMP_UNLESS_EQUAL: u8 = 0x55;
const JUMP_IF_ANY_BIT: u8 = 0x45;
const EXIT: u8 = 0x95;

/// Values of `linux/bpf.h`.
const PROGRAM_LOAD: i32 = 5;
const PROGRAM_ATTACH: i32 = 8;
const TYPE_CGROUP_DEVICE: u32 = 15;
const ATTACH_CGROUP_DEVICE: i32 = 6;
const CHARACTER_DEVICE: i32 = 2;
const BLOCK_DEVICE: i32 = 1;
const MAKE_NODE: i32 = 1;
const READ: i32 = 2;
const WRITE: i32 = 4;

const fn op(code: u8, to: u8, from: u8, offset: i16, value: i32) -> Instruction {
    Instruction {
        code,
        registers: from << 4 | to,
        offset,
        value,
    }
}

/// Allows to make every node, and to open those of [`DEVICES`].
fn program(devices: &[crate::DeviceNode]) -> Vec<Instruction> {
    let mut rows = vec![
        op(LOAD_WORD, 2, 1, 0, 0), // r2 = access << 16 | type
        op(LOAD_WORD, 4, 1, 4, 0), // r4 = major number
        op(LOAD_WORD, 5, 1, 8, 0), // r5 = minor number
        op(MOVE, 3, 2, 0, 0),
        op(SHIFT_RIGHT, 3, 0, 0, 16), // r3 = access
        op(AND, 2, 0, 0, 0xffff),     // r2 = type
        op(SET, 0, 0, 0, 1),          // r0 = allowed
        op(JUMP_UNLESS_EQUAL, 3, 0, 1, MAKE_NODE),
        op(EXIT, 0, 0, 0, 0),
    ];
    for device in devices {
        let forbidden = [('r', READ), ('w', WRITE)]
            .into_iter()
            .filter(|(letter, _)| !device.access.contains(*letter))
            .map(|(_, bit)| bit)
            .sum();
        rows.extend([
            op(
                JUMP_UNLESS_EQUAL,
                2,
                0,
                4,
                if device.is_block {
                    BLOCK_DEVICE
                } else {
                    CHARACTER_DEVICE
                },
            ),
            op(JUMP_UNLESS_EQUAL, 4, 0, 3, device.major.cast_signed()),
            op(JUMP_UNLESS_EQUAL, 5, 0, 2, device.minor.cast_signed()),
            op(JUMP_IF_ANY_BIT, 3, 0, 1, forbidden),
            op(EXIT, 0, 0, 0, 0),
        ]);
    }
    rows.extend([
        op(JUMP_IF_EQUAL, 2, 0, 2, CHARACTER_DEVICE),
        op(SET, 0, 0, 0, 0),
        op(EXIT, 0, 0, 0, 0),
    ]);
    for (major, minor) in DEVICES {
        let major = i32::try_from(major).unwrap_or(-1);
        match minor.and_then(|minor| i32::try_from(minor).ok()) {
            Some(minor) => rows.extend([
                op(JUMP_UNLESS_EQUAL, 4, 0, 2, major),
                op(JUMP_UNLESS_EQUAL, 5, 0, 1, minor),
                op(EXIT, 0, 0, 0, 0),
            ]),
            None => rows.extend([op(JUMP_UNLESS_EQUAL, 4, 0, 1, major), op(EXIT, 0, 0, 0, 0)]),
        }
    }
    rows.extend([op(SET, 0, 0, 0, 0), op(EXIT, 0, 0, 0, 0)]);
    rows
}

#[allow(unsafe_code)]
fn bpf(command: i32, attributes: &mut [u8; 128]) -> io::Result<i32> {
    // SAFETY: the attributes and what they point to outlive the call, and the kernel copies them.
    let result = unsafe {
        libc::syscall(
            libc::SYS_bpf,
            command,
            attributes.as_mut_ptr(),
            attributes.len(),
        )
    };
    match result {
        -1 => Err(io::Error::last_os_error()),
        descriptor => i32::try_from(descriptor).map_err(io::Error::other),
    }
}

/// Restricts the processes of a cgroup. The program goes with the cgroup.
pub(crate) fn restrict(cgroup: &Path, host: &crate::HostAccess) -> io::Result<()> {
    if host.is_privileged {
        return Ok(());
    }
    let rows = program(&host.devices);
    let licence = c"Apache-2.0";
    let mut load = [0; 128];
    load[0..4].copy_from_slice(&TYPE_CGROUP_DEVICE.to_ne_bytes());
    let count = u32::try_from(rows.len()).map_err(io::Error::other)?;
    load[4..8].copy_from_slice(&count.to_ne_bytes());
    load[8..16].copy_from_slice(&(rows.as_ptr().addr() as u64).to_ne_bytes());
    load[16..24].copy_from_slice(&(licence.as_ptr().addr() as u64).to_ne_bytes());
    let program = bpf(PROGRAM_LOAD, &mut load)?;
    let dir = File::open(cgroup)?;
    let mut attach = [0; 128];
    let values = [dir.as_raw_fd(), program, ATTACH_CGROUP_DEVICE, 0];
    for (value, place) in values.into_iter().zip(attach.chunks_exact_mut(4)) {
        place.copy_from_slice(&value.to_ne_bytes());
    }
    let attached = bpf(PROGRAM_ATTACH, &mut attach);
    nix::unistd::close(program)?;
    attached.map(drop)
}
