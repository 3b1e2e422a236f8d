//! The system calls that containers may use, as a filter that the kernel runs. It rejects what Docker's
//! default profile rejects.
//!
//! Calls that are newer than this table do not exist for a container, so applications fall back to
//! older ones.

use std::{io, ops::RangeInclusive};

use nix::libc::{self, c_long, sock_filter, sock_fprog};

#[cfg(target_arch = "x86_64")]
const ARCHITECTURE: u32 = 0xC000_003E;
#[cfg(target_arch = "aarch64")]
const ARCHITECTURE: u32 = 0xC000_00B7;
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
compile_error!(
    "the daemon runs on x86-64 and aarch64 only; build the command line alone with \
     `cargo build --package muster-client`"
);

/// The crate `libc` lacks this number for aarch64 with musl.
#[cfg(target_arch = "aarch64")]
const KEXEC_FILE_LOAD: c_long = 294;
#[cfg(target_arch = "x86_64")]
const KEXEC_FILE_LOAD: c_long = libc::SYS_kexec_file_load;

/// Newest system call that was considered for this table: `removexattrat`, Linux 6.13.
const LAST: u32 = 466;
/// Numbers from here on belong to the ABI x32.
const X32: u32 = 0x4000_0000;

const ALLOW: u32 = 0x7FFF_0000;
const KILL: u32 = 0x8000_0000;
const ERROR: u32 = 0x0005_0000;
const FORBIDDEN: u32 = ERROR | libc::EPERM as u32;
const MISSING: u32 = ERROR | libc::ENOSYS as u32;

/// Calls that no container may use.
const NEVER: &[c_long] = &[
    // Keys of the kernel are not separated by namespaces.
    libc::SYS_add_key,
    libc::SYS_keyctl,
    libc::SYS_request_key,
    // They got around other rules, or had too many faults.
    libc::SYS_io_uring_enter,
    libc::SYS_io_uring_register,
    libc::SYS_io_uring_setup,
    libc::SYS_userfaultfd,
    // They concern the whole host.
    KEXEC_FILE_LOAD,
    libc::SYS_kexec_load,
    libc::SYS_migrate_pages,
    libc::SYS_move_pages,
    libc::SYS_nfsservctl,
    libc::SYS_pivot_root,
    libc::SYS_swapoff,
    libc::SYS_swapon,
    #[cfg(target_arch = "x86_64")]
    libc::SYS__sysctl,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_sysfs,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_uselib,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_ustat,
];

/// The calls of Linux security modules, which have the same numbers on all architectures.
const LSM: [c_long; 3] = [459, 460, 461];

/// Calls that containers with one of these capabilities may use.
const WITH_CAPABILITY: &[(&[&str], &[c_long])] = &[
    (
        &["CAP_SYS_ADMIN"],
        &[
            libc::SYS_fanotify_init,
            libc::SYS_fsconfig,
            libc::SYS_fsmount,
            libc::SYS_fsopen,
            libc::SYS_fspick,
            libc::SYS_lookup_dcookie,
            libc::SYS_mount,
            libc::SYS_mount_setattr,
            libc::SYS_move_mount,
            libc::SYS_open_tree,
            libc::SYS_quotactl,
            libc::SYS_quotactl_fd,
            libc::SYS_setdomainname,
            libc::SYS_sethostname,
            libc::SYS_setns,
            libc::SYS_umount2,
            libc::SYS_unshare,
        ],
    ),
    (&["CAP_SYS_ADMIN"], &LSM),
    (&["CAP_SYS_ADMIN", "CAP_BPF"], &[libc::SYS_bpf]),
    (
        &["CAP_SYS_ADMIN", "CAP_PERFMON"],
        &[libc::SYS_perf_event_open],
    ),
    (&["CAP_SYS_ADMIN", "CAP_SYSLOG"], &[libc::SYS_syslog]),
    (&["CAP_DAC_READ_SEARCH"], &[libc::SYS_open_by_handle_at]),
    (&["CAP_SYS_BOOT"], &[libc::SYS_reboot]),
    (&["CAP_SYS_CHROOT"], &[libc::SYS_chroot]),
    (
        &["CAP_SYS_MODULE"],
        &[
            libc::SYS_delete_module,
            libc::SYS_finit_module,
            libc::SYS_init_module,
        ],
    ),
    (
        &["CAP_SYS_NICE"],
        &[
            libc::SYS_get_mempolicy,
            libc::SYS_mbind,
            libc::SYS_set_mempolicy,
            libc::SYS_set_mempolicy_home_node,
        ],
    ),
    (&["CAP_SYS_PACCT"], &[libc::SYS_acct]),
    (
        &["CAP_SYS_PTRACE"],
        &[
            libc::SYS_kcmp,
            libc::SYS_pidfd_getfd,
            libc::SYS_process_madvise,
        ],
    ),
    #[cfg(target_arch = "x86_64")]
    (&["CAP_SYS_RAWIO"], &[libc::SYS_ioperm, libc::SYS_iopl]),
    (
        &["CAP_SYS_TIME"],
        &[libc::SYS_clock_settime, libc::SYS_settimeofday],
    ),
    (&["CAP_SYS_TTY_CONFIG"], &[libc::SYS_vhangup]),
];

/// Flags of `clone` that make namespaces.
const NAMESPACES: u32 = 0x7E02_0000;

/// Socket families that were never separated by namespaces or that had too many faults: DECnet,
/// Econet, ATM, IrDA, ISDN, CAIF, the kernel's cryptography, virtual machines.
const REJECTED_FAMILIES: [u32; 9] = [12, 19, 20, 23, 25, 34, 37, 38, 40];
/// First family that is too new for this table.
const FAMILIES_END: u32 = 46;

/// Execution domains of Linux processes. The last one queries the current one.
const PERSONALITIES: [u32; 5] = [0, 8, 0x2_0000, 0x2_0008, u32::MAX];

/// Offsets in the description of a call that the filter gets.
const AT_NUMBER: u32 = 0;
const AT_ARCHITECTURE: u32 = 4;
const AT_FIRST_ARGUMENT: u32 = 16;

const fn op(code: u16, k: u32, jt: u8, jf: u8) -> sock_filter {
    sock_filter { code, jt, jf, k }
}

const fn load(offset: u32) -> sock_filter {
    op(0x20, offset, 0, 0)
}

const fn if_equal(value: u32, then: u8, or: u8) -> sock_filter {
    op(0x15, value, then, or)
}

const fn if_at_least(value: u32, then: u8, or: u8) -> sock_filter {
    op(0x35, value, then, or)
}

const fn if_any_bit(mask: u32, then: u8, or: u8) -> sock_filter {
    op(0x45, mask, then, or)
}

const fn return_action(action: u32) -> sock_filter {
    op(0x06, action, 0, 0)
}

fn number(call: c_long) -> u32 {
    u32::try_from(call).unwrap_or(u32::MAX)
}

/// Returns the filter for a container with these capabilities.
pub(crate) fn filter(capabilities: &[String]) -> Vec<sock_filter> {
    let has = |names: &[&str]| {
        let mut names = names.iter();
        names.any(|name| capabilities.iter().any(|own| own == name))
    };
    let unlocked = WITH_CAPABILITY.iter().filter(|(names, _)| !has(names));
    let rejected = unlocked.flat_map(|(_, calls)| calls.iter());
    let rejected = rejected.chain(NEVER).copied().map(number);

    let mut program = vec![
        load(AT_ARCHITECTURE),
        if_equal(ARCHITECTURE, 1, 0),
        return_action(KILL),
        load(AT_NUMBER),
        if_at_least(LAST + 1, 0, 1),
        return_action(MISSING),
    ];
    const { assert!(X32 > LAST, "calls of x32 are missing, too") };
    for range in ranges(rejected.collect()) {
        program.extend([
            if_at_least(*range.start(), 0, 2),
            if_at_least(range.end() + 1, 1, 0),
            return_action(FORBIDDEN),
        ]);
    }
    if !has(&["CAP_SYS_ADMIN"]) {
        program.extend([
            if_equal(number(libc::SYS_clone3), 0, 1),
            return_action(MISSING),
            if_equal(number(libc::SYS_clone), 0, 4),
            load(AT_FIRST_ARGUMENT),
            if_any_bit(NAMESPACES, 0, 1),
            return_action(FORBIDDEN),
            return_action(ALLOW),
        ]);
    }
    program.extend(sockets());
    program.extend(personalities());
    program.push(return_action(ALLOW));
    program
}

fn ranges(mut numbers: Vec<u32>) -> Vec<RangeInclusive<u32>> {
    numbers.sort_unstable();
    let mut ranges: Vec<RangeInclusive<u32>> = Vec::new();
    for number in numbers {
        match ranges.last_mut() {
            Some(last) if *last.end() + 1 >= number => *last = *last.start()..=number,
            _ => ranges.push(number..=number),
        }
    }
    ranges
}

/// Skips the body, which ends with a return, for all other calls.
fn for_call(call: c_long, body: Vec<sock_filter>) -> Vec<sock_filter> {
    let length = u8::try_from(body.len()).expect("a short body");
    let mut rows = vec![if_equal(number(call), 0, length)];
    rows.extend(body);
    rows
}

fn sockets() -> Vec<sock_filter> {
    let mut body = vec![
        load(AT_FIRST_ARGUMENT),
        if_at_least(FAMILIES_END, 0, 1),
        return_action(FORBIDDEN),
    ];
    for family in REJECTED_FAMILIES {
        body.extend([if_equal(family, 0, 1), return_action(FORBIDDEN)]);
    }
    body.push(return_action(ALLOW));
    for_call(libc::SYS_socket, body)
}

/// Returns a filter that imitates a kernel without this call.
#[cfg(test)]
pub(crate) fn without(call: c_long) -> Vec<sock_filter> {
    vec![
        load(0),
        if_equal(number(call), 0, 1),
        return_action(libc::SECCOMP_RET_ERRNO | libc::ENOSYS.unsigned_abs()),
        return_action(libc::SECCOMP_RET_ALLOW),
    ]
}

fn personalities() -> Vec<sock_filter> {
    let mut body = vec![load(AT_FIRST_ARGUMENT)];
    for domain in PERSONALITIES {
        body.extend([if_equal(domain, 0, 1), return_action(ALLOW)]);
    }
    body.push(return_action(FORBIDDEN));
    for_call(libc::SYS_personality, body)
}

/// Restricts this process and its children from now on. Without the right to administer the host, the
/// process must have given up new privileges.
#[allow(unsafe_code)]
pub(crate) fn install(filter: &[sock_filter]) -> io::Result<()> {
    let program = sock_fprog {
        len: u16::try_from(filter.len()).map_err(io::Error::other)?,
        filter: filter.as_ptr().cast_mut(),
    };
    // SAFETY: the kernel copies the program, which outlives the call.
    let result = unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            0,
            &raw const program,
        )
    };
    match result {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the filter as the kernel does.
    fn run(filter: &[sock_filter], call: c_long, argument: u32) -> u32 {
        let mut at = 0;
        let mut register = 0;
        loop {
            let row = filter[at];
            at += 1;
            let jump = |holds: bool| usize::from(if holds { row.jt } else { row.jf });
            match row.code {
                0x20 => {
                    register = match row.k {
                        AT_NUMBER => number(call),
                        AT_ARCHITECTURE => ARCHITECTURE,
                        AT_FIRST_ARGUMENT => argument,
                        other => panic!("offset {other}"),
                    }
                }
                0x15 => at += jump(register == row.k),
                0x35 => at += jump(register >= row.k),
                0x45 => at += jump(register & row.k != 0),
                0x06 => return row.k,
                other => panic!("code {other:#x}"),
            }
        }
    }

    #[test]
    fn containers_cannot_change_the_host() {
        let plain = filter(&["CAP_CHOWN".to_owned()]);
        let plain = |call, argument| run(&plain, call, argument);
        for call in [
            libc::SYS_read,
            libc::SYS_write,
            libc::SYS_openat,
            libc::SYS_ptrace,
        ] {
            assert_eq!(plain(call, 0), ALLOW);
        }
        for call in NEVER
            .iter()
            .chain(WITH_CAPABILITY.iter().flat_map(|row| row.1))
        {
            assert_eq!(plain(*call, 0), FORBIDDEN, "{call}");
        }
        assert_eq!(plain(libc::SYS_clone3, 0), MISSING);
        assert_eq!(plain(i64::from(LAST) + 1, 0), MISSING);
        assert_eq!(plain(i64::from(X32), 0), MISSING);
        assert_eq!(plain(libc::SYS_clone, libc::SIGCHLD as u32), ALLOW);
        assert_eq!(
            plain(libc::SYS_clone, libc::CLONE_NEWUSER as u32),
            FORBIDDEN
        );
        assert_eq!(plain(libc::SYS_socket, libc::AF_INET6 as u32), ALLOW);
        assert_eq!(plain(libc::SYS_socket, libc::AF_ALG as u32), FORBIDDEN);
        assert_eq!(plain(libc::SYS_socket, 46), FORBIDDEN);
        assert_eq!(plain(libc::SYS_personality, 0), ALLOW);
        assert_eq!(plain(libc::SYS_personality, 0x4_0000), FORBIDDEN);
    }

    #[test]
    fn capabilities_unlock_their_calls() {
        let admin = filter(&["CAP_SYS_ADMIN".to_owned()]);
        for call in [libc::SYS_mount, libc::SYS_bpf, libc::SYS_clone3] {
            assert_eq!(run(&admin, call, 0), ALLOW);
        }
        let user = libc::CLONE_NEWUSER as u32;
        assert_eq!(run(&admin, libc::SYS_clone, user), ALLOW);
        assert_eq!(run(&admin, libc::SYS_keyctl, 0), FORBIDDEN);
        let chroot = filter(&["CAP_SYS_CHROOT".to_owned()]);
        assert_eq!(run(&chroot, libc::SYS_chroot, 0), ALLOW);
        assert_eq!(run(&chroot, libc::SYS_mount, 0), FORBIDDEN);
    }
}
