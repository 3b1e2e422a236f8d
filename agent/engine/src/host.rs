//! The engine's requirements on the kernel. Each error is a sentence with the remedy.
//!
//! The check at the engine's start uses them, so a host that fails one takes no tasks. `muster doctor`
//! shows them one by one.

use std::{fs, path::Path, ptr, time::SystemTime};

use nix::{errno::Errno, libc};

use crate::{Limits, cgroup, devices};

/// Checks the system calls that every container needs.
pub fn check_kernel() -> Result<(), String> {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    judge_kernel(
        &release(),
        has_mount_setattr(),
        status.contains("\nSeccomp:"),
    )
}

/// Returns the kernel's version, as `uname -r` prints it.
#[must_use]
pub fn release() -> String {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    release.trim().to_owned()
}

/// `libcontainer` needs this call for every mount, and it is the newest one that the engine uses. The
/// kernel's version does not show it, because distributions backport system calls.
#[allow(unsafe_code)]
fn has_mount_setattr() -> bool {
    let none = ptr::null::<u8>();
    // SAFETY: the kernel rejects attributes of size 0 before it reads from a pointer.
    let result = unsafe { libc::syscall(libc::SYS_mount_setattr, -1, none, 0, none, 0_usize) };
    Errno::result(result) != Err(Errno::ENOSYS)
}

fn judge_kernel(release: &str, has_mount_setattr: bool, has_seccomp: bool) -> Result<(), String> {
    if !has_mount_setattr {
        return Err(format!(
            "Linux {release} lacks the system call mount_setattr, which the embedded engine \
             needs; boot Linux 5.12 or newer (`apt install linux-generic-hwe-20.04` on Ubuntu \
             20.04, `apt install linux-image-6.1-amd64` on Debian 11), or use Docker Engine"
        ));
    }
    if !has_seccomp {
        return Err(format!(
            "Linux {release} cannot filter system calls, which the embedded engine needs; boot a \
             kernel with CONFIG_SECCOMP_FILTER"
        ));
    }
    Ok(())
}

/// Creates a cgroup with device rules and removes it again. No container runs without these rules. Needs root.
pub(crate) fn check_cgroups() -> Result<(), String> {
    // Process ids repeat between PID namespaces that share the cgroups.
    let unique = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let name = format!("{}-check-{}", cgroup::PARENT, unique.as_nanos());
    let root = Path::new(cgroup::ROOT);
    let is_unified = cgroup::is_unified();
    if !is_unified && !root.join("devices/devices.list").exists() {
        return Err(format!(
            "{0} has neither cgroup v2 nor the devices controller of cgroup v1; run \
             `mount -t cgroup2 none {0}`",
            cgroup::ROOT
        ));
    }
    let trial = if is_unified {
        root.join(name)
    } else {
        root.join("devices").join(name)
    };
    fs::create_dir(&trial).map_err(|error| {
        format!(
            "cannot create a cgroup in {0} ({error}); run `mount -o remount,rw {0}`, and set \
             ProtectControlGroups=no in the daemon's unit",
            cgroup::ROOT
        )
    })?;
    let restricted = if is_unified {
        devices::restrict(&trial, &Default::default())
    } else {
        Ok(())
    };
    let _ = fs::remove_dir(trial);
    restricted.map_err(|error| {
        format!(
            "cannot set the device rules of a cgroup ({error}); boot a kernel with \
             CONFIG_CGROUP_BPF"
        )
    })
}

/// The cgroup controllers for limits. Containers run without a limit whose controller is missing, as with
/// Docker Engine, because every task has the cluster's default limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Controllers {
    /// The host has cgroup v2 only.
    pub is_unified: bool,
    memory: bool,
    pids: bool,
    cpu: bool,
}

impl Controllers {
    #[must_use]
    pub fn of_host() -> Self {
        Self::read(Path::new(cgroup::ROOT))
    }

    fn read(root: &Path) -> Self {
        let listed = fs::read_to_string(root.join("cgroup.controllers")).ok();
        let has = |name: &str, file_of_v1: &str| match &listed {
            Some(listed) => listed.split_whitespace().any(|word| word == name),
            None => root.join(name).join(file_of_v1).exists(),
        };
        Self {
            is_unified: listed.is_some(),
            memory: has("memory", "memory.limit_in_bytes"),
            pids: has("pids", "cgroup.procs"),
            cpu: has("cpu", "cpu.cfs_quota_us"),
        }
    }

    /// Returns the limits that this host can enforce.
    pub(crate) fn enforceable(self, limits: Limits) -> Limits {
        let kept = |has_controller, limit| if has_controller { limit } else { 0 };
        Limits {
            memory_bytes: kept(self.memory, limits.memory_bytes),
            nano_cpus: kept(self.cpu, limits.nano_cpus),
            processes: kept(self.pids, limits.processes),
        }
    }

    /// Returns a sentence for each missing controller.
    #[must_use]
    pub fn problems(self) -> Vec<String> {
        let all = [
            (self.memory, "memory", "memory"),
            (self.pids, "pids", "process"),
            (self.cpu, "cpu", "CPU"),
        ];
        let missing = all.into_iter().filter(|(is_present, ..)| !is_present);
        let sentence = |(_, name, limits)| {
            format!(
                "the cgroup controller {name} is missing, so containers run without {limits} \
                 limits; add `cgroup_enable={name}` to the kernel's command line \
                 (/boot/firmware/cmdline.txt on a Raspberry Pi), remove any \
                 `cgroup_disable={name}` from it, and run `reboot`"
            )
        };
        missing.map(sentence).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seccomp;

    const LIMITS: Limits = Limits {
        memory_bytes: 1,
        nano_cpus: 2,
        processes: 3,
    };

    fn controllers(files: &[(&str, &str)]) -> Controllers {
        let root = tempfile::tempdir().unwrap();
        for (name, content) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        Controllers::read(root.path())
    }

    #[test]
    fn a_limit_without_its_controller_is_dropped_and_reported() {
        let all = controllers(&[("cgroup.controllers", "cpuset cpu io memory pids\n")]);
        assert_eq!((all.enforceable(LIMITS), all.problems()), (LIMITS, vec![]));
        let v2 = controllers(&[("cgroup.controllers", "cpuset cpu io pids\n")]);
        let v1 = controllers(&[("cpu/cpu.cfs_quota_us", ""), ("pids/cgroup.procs", "")]);
        for host in [v2, v1] {
            let expected = Limits {
                memory_bytes: 0,
                ..LIMITS
            };
            assert_eq!(host.enforceable(LIMITS), expected);
            assert!(
                matches!(&host.problems()[..], [one] if one.contains("`cgroup_enable=memory`"))
            );
        }
        let none = controllers(&[("cgroup.controllers", "cpuset\n")]);
        assert_eq!(none.enforceable(LIMITS), Limits::default());
        assert_eq!(none.problems().len(), 3);
    }

    #[test]
    fn a_kernel_without_mount_setattr_is_rejected() {
        // The filter applies to this thread only.
        let old_kernel = std::thread::spawn(|| {
            nix::sys::prctl::set_no_new_privs().unwrap();
            seccomp::install(&seccomp::without(libc::SYS_mount_setattr)).unwrap();
            check_kernel()
        });
        let rejection = old_kernel.join().unwrap().unwrap_err();
        assert!(
            rejection.contains("boot Linux 5.12 or newer"),
            "{rejection}"
        );
        assert_eq!(judge_kernel("4.18.0-553.el8", true, true), Ok(()));
        assert!(judge_kernel("6.1.0", true, false).is_err());
    }
}
