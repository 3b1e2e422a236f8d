//! The runtime spec of a container, with the defaults of Docker Engine.

use std::path::{Path, PathBuf};

use rustix::thread::CapabilitySet;
use serde_json::{Value, json};

use crate::{
    Command, Definition, Limits, Network, Rlimit, cgroup, devices::DEVICES, host::Controllers,
    sysctls, users::UserIds,
};

/// All capabilities, in the kernel's order.
const CAPABILITIES: [&str; 41] = [
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_DAC_READ_SEARCH",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_SETGID",
    "CAP_SETUID",
    "CAP_SETPCAP",
    "CAP_LINUX_IMMUTABLE",
    "CAP_NET_BIND_SERVICE",
    "CAP_NET_BROADCAST",
    "CAP_NET_ADMIN",
    "CAP_NET_RAW",
    "CAP_IPC_LOCK",
    "CAP_IPC_OWNER",
    "CAP_SYS_MODULE",
    "CAP_SYS_RAWIO",
    "CAP_SYS_CHROOT",
    "CAP_SYS_PTRACE",
    "CAP_SYS_PACCT",
    "CAP_SYS_ADMIN",
    "CAP_SYS_BOOT",
    "CAP_SYS_NICE",
    "CAP_SYS_RESOURCE",
    "CAP_SYS_TIME",
    "CAP_SYS_TTY_CONFIG",
    "CAP_MKNOD",
    "CAP_LEASE",
    "CAP_AUDIT_WRITE",
    "CAP_AUDIT_CONTROL",
    "CAP_SETFCAP",
    "CAP_MAC_OVERRIDE",
    "CAP_MAC_ADMIN",
    "CAP_SYSLOG",
    "CAP_WAKE_ALARM",
    "CAP_BLOCK_SUSPEND",
    "CAP_AUDIT_READ",
    "CAP_PERFMON",
    "CAP_BPF",
    "CAP_CHECKPOINT_RESTORE",
];

/// Parts of `/proc` and `/sys` that reveal or change something about the host.
const MASKED: [&str; 12] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];
const READ_ONLY: [&str; 5] = [
    "/proc/bus",
    "/proc/fs",
    "/proc/irq",
    "/proc/sys",
    "/proc/sysrq-trigger",
];

/// On cgroup v1, each controller is a mount of its own, which `libcontainer` makes writable.
fn read_only_paths() -> Vec<String> {
    let controllers = if cgroup::is_unified() {
        Vec::new()
    } else {
        cgroup::controllers()
    };
    let controllers = controllers.iter().map(|path| path.display().to_string());
    READ_ONLY
        .map(str::to_owned)
        .into_iter()
        .chain(controllers)
        .collect()
}

/// Length of the period in which a container may use its share of CPU time, in microseconds.
const CPU_PERIOD: u64 = 100_000;

/// Returns the names of all capabilities.
pub fn capabilities() -> impl Iterator<Item = &'static str> {
    CAPABILITIES.into_iter()
}

/// Returns the capabilities that this process can pass on. The kernel may lack some, and so may a host that is
/// itself a container.
fn present() -> CapabilitySet {
    rustix::thread::capabilities(None).map_or(CapabilitySet::all(), |sets| sets.permitted)
}

fn numbered_capabilities() -> impl Iterator<Item = (CapabilitySet, &'static str)> {
    let numbered = CAPABILITIES.into_iter().enumerate();
    numbered.map(|(number, name)| (CapabilitySet::from_bits_retain(1 << number), name))
}

/// Returns the capabilities that the container's programs may have.
fn granted(definition: &Definition) -> CapabilitySet {
    numbered_capabilities()
        .filter(|(_, name)| definition.capabilities.iter().any(|wanted| wanted == name))
        .map(|(capability, _)| capability)
        .collect()
}

/// Returns the capabilities that a process of the container needs only to restrict itself. It holds them outside of
/// its bounding set, and drops them before its command runs ([`crate::workload`]).
pub(crate) fn setup_capabilities(definition: &Definition) -> CapabilitySet {
    let mut needed = CapabilitySet::empty();
    // Without no-new-privileges, the installation of a system call filter is privileged.
    needed.set(CapabilitySet::SYS_ADMIN, definition.allows_new_privileges);
    // See `crate::apparmor`.
    needed.set(CapabilitySet::MAC_OVERRIDE, definition.host.has_apparmor);
    needed - granted(definition)
}

fn sets(granted: CapabilitySet, for_setup: CapabilitySet) -> Value {
    let bounding = names(granted & present());
    let held = names((granted | for_setup) & present());
    json!({
        "bounding": bounding, "permitted": held, "effective": held, "inheritable": [], "ambient": [],
    })
}

fn names(set: CapabilitySet) -> Vec<&'static str> {
    numbered_capabilities()
        .filter(|(capability, _)| set.contains(*capability))
        .map(|(_, name)| name)
        .collect()
}

/// Returns the environment with a `HOME` that is not empty. Without one, `libcontainer` calls the C library,
/// which loads modules of the image before the container's limits are in place.
fn environment<'a>(entries: impl Iterator<Item = &'a String>, ids: &UserIds) -> Vec<String> {
    let (homes, mut env): (Vec<String>, Vec<String>) = entries
        .cloned()
        .partition(|entry| entry == "HOME" || entry.starts_with("HOME="));
    let own = homes
        .into_iter()
        .next_back()
        .filter(|entry| entry.len() > "HOME=".len());
    env.push(own.unwrap_or_else(|| format!("HOME={}", ids.home)));
    env
}

/// Returns the spec. The caller is in the container's network namespace, and in the IPC namespace of its group.
pub(crate) fn container(
    definition: &Definition,
    root: &Path,
    late: &[LateMount],
    ids: &UserIds,
) -> Value {
    let mut namespaces = vec![json!({ "type": "mount" }), json!({ "type": "uts" })];
    let host = &definition.host;
    namespaces.extend((!host.shares_pid).then(|| json!({ "type": "pid" })));
    if definition.ipc_group.is_some() {
        let path = format!("/proc/{}/ns/ipc", std::process::id());
        namespaces.push(json!({ "type": "ipc", "path": path }));
    } else if !host.shares_ipc {
        namespaces.push(json!({ "type": "ipc" }));
    }
    if definition.network != Network::Host {
        // By path, although the process is in it already: commands join only what the spec lists.
        let path = format!("/proc/{}/ns/net", std::process::id());
        namespaces.push(json!({ "type": "network", "path": path }));
    }
    if cgroup::is_unified() {
        namespaces.push(json!({ "type": "cgroup" }));
    }
    let mut spec = json!({
        "ociVersion": "1.0.2",
        "root": { "path": root, "readonly": definition.read_only },
        "hostname": definition.hostname,
        "process": {
            "terminal": definition.terminal,
            "user": user(ids),
            "args": definition.args,
            "env": environment(definition.env.iter(), ids),
            "cwd": workdir(&definition.workdir),
            "capabilities": sets(granted(definition), setup_capabilities(definition)),
            "noNewPrivileges": !definition.allows_new_privileges,
            "oomScoreAdj": definition.oom_score_adj,
            "rlimits": definition.rlimits.iter().map(rlimit).collect::<Vec<_>>(),
        },
        "mounts": mounts(late),
        "linux": {
            "cgroupsPath": format!("/{}/{}", cgroup::PARENT, definition.id),
            "namespaces": namespaces,
            "resources": resources(&Controllers::of_host().enforceable(definition.limits)),
            "sysctl": sysctls::of_other_namespaces(definition),
            "maskedPaths": MASKED,
            "readonlyPaths": read_only_paths(),
        },
    });
    open_host(&mut spec, host, late);
    spec
}

/// Returns the process of a command in a container, from the container's own process.
pub(crate) fn command(command: &Command, definition: &Definition, ids: &UserIds) -> Value {
    let env = definition.env.iter().chain(&command.env);
    let workdir_of = command.workdir.as_ref().unwrap_or(&definition.workdir);
    let rights = if command.is_privileged {
        sets(present(), CapabilitySet::empty())
    } else {
        sets(granted(definition), setup_capabilities(definition))
    };
    let mut process = json!({
        "terminal": command.terminal.is_some(),
        "user": user(ids),
        "args": command.args,
        "env": environment(env, ids),
        "cwd": workdir(workdir_of),
        "capabilities": rights,
        "oomScoreAdj": definition.oom_score_adj,
        "rlimits": definition.rlimits.iter().map(rlimit).collect::<Vec<_>>(),
    });
    // `libcontainer` checks whether the field is there, not what it says.
    if !command.is_privileged && !definition.allows_new_privileges {
        process["noNewPrivileges"] = json!(true);
    }
    process
}

fn user(ids: &UserIds) -> Value {
    json!({ "uid": ids.user, "gid": ids.group, "additionalGids": ids.others })
}

pub(crate) fn workdir(path: &str) -> &str {
    if path.is_empty() { "/" } else { path }
}

fn rlimit(limit: &Rlimit) -> Value {
    let value = |value: i64| u64::try_from(value).unwrap_or(u64::MAX);
    let name = format!("RLIMIT_{}", limit.name.to_uppercase());
    json!({ "type": name, "soft": value(limit.soft), "hard": value(limit.hard) })
}

fn resources(limits: &Limits) -> Value {
    let mut resources = json!({ "devices": devices() });
    if limits.memory_bytes > 0 {
        let memory = limits.memory_bytes;
        // No additional swap: a container over its limit is killed instead of slowing down the host.
        resources["memory"] = if counts_swap() {
            json!({ "limit": memory, "swap": memory })
        } else {
            json!({ "limit": memory })
        };
    }
    if limits.processes > 0 {
        resources["pids"] = json!({ "limit": limits.processes });
    }
    if limits.nano_cpus > 0 {
        let quota = (limits.nano_cpus / (1_000_000_000 / CPU_PERIOD)).max(1000);
        resources["cpu"] = json!({ "quota": quota, "period": CPU_PERIOD });
    }
    resources
}

/// Returns whether cgroup v1 limits swap. On v2, [`cgroup::forbid_swap`] sets the limit.
fn counts_swap() -> bool {
    Path::new("/sys/fs/cgroup/memory/memory.memsw.limit_in_bytes").exists()
}

/// Everything is forbidden first. Nodes may be made, but not opened.
fn devices() -> Vec<Value> {
    let mut rules = vec![
        json!({ "allow": false, "access": "rwm" }),
        json!({ "allow": true, "type": "c", "access": "m" }),
        json!({ "allow": true, "type": "b", "access": "m" }),
    ];
    rules.extend(DEVICES.map(|(major, minor)| {
        let mut rule = json!({ "allow": true, "type": "c", "major": major, "access": "rwm" });
        if let Some(minor) = minor {
            rule["minor"] = json!(minor);
        }
        rule
    }));
    rules
}

fn special(target: &str, kind: &str, options: &[&str]) -> Value {
    json!({ "destination": target, "type": kind, "source": kind, "options": options })
}

/// A bind mount in `/dev`, `/proc` or `/sys`, which has to follow the mounts of these directories.
#[derive(Debug)]
pub(crate) struct LateMount {
    pub(crate) source: PathBuf,
    pub(crate) target: PathBuf,
    pub(crate) propagation: String,
    pub(crate) read_only: bool,
}

fn mounts(late: &[LateMount]) -> Vec<Value> {
    let mut mounts = vec![
        special("/proc", "proc", &["nosuid", "noexec", "nodev"]),
        special(
            "/dev",
            "tmpfs",
            &["nosuid", "strictatime", "mode=755", "size=65536k"],
        ),
        special(
            "/dev/pts",
            "devpts",
            &[
                "nosuid",
                "noexec",
                "newinstance",
                "ptmxmode=0666",
                "mode=0620",
                "gid=5",
            ],
        ),
        special("/sys", "sysfs", &["nosuid", "noexec", "nodev", "ro"]),
    ];
    let options = ["nosuid", "noexec", "nodev", "ro"];
    mounts.push(special(cgroup::ROOT, "cgroup", &options));
    mounts.push(special(
        "/dev/mqueue",
        "mqueue",
        &["nosuid", "noexec", "nodev"],
    ));
    if !late
        .iter()
        .any(|mount| mount.target == Path::new("/dev/shm"))
    {
        let options = ["nosuid", "noexec", "nodev", "mode=1777", "size=65536k"];
        mounts.push(special("/dev/shm", "tmpfs", &options));
    }
    mounts.extend(late.iter().map(|mount| {
        let access = if mount.read_only { "rro" } else { "rw" };
        let options = ["rbind", &mount.propagation, access];
        json!({
            "destination": mount.target,
            "type": "bind",
            "source": mount.source,
            "options": options,
        })
    }));
    mounts
}

/// Adds the host's devices to a spec, and takes away the restrictions that the container is free of.
fn open_host(spec: &mut Value, host: &crate::HostAccess, late: &[LateMount]) {
    let linux = &mut spec["linux"];
    if host.shows_system_paths {
        linux["maskedPaths"] = json!([]);
        linux["readonlyPaths"] = json!([]);
    }
    let mut rules = devices();
    let mut nodes = Vec::new();
    for device in &host.devices {
        let kind = if device.is_block { "b" } else { "c" };
        let major = device.major;
        let minor = device.minor;
        rules.push(json!({ "allow": true, "type": kind, "major": major, "minor": minor, "access": device.access }));
        // Below a bind mount, the file is there already.
        if !late
            .iter()
            .any(|mount| device.path.starts_with(&mount.target))
        {
            nodes.push(json!({
                "path": device.path, "type": kind, "major": major, "minor": minor,
                "fileMode": device.mode, "uid": device.uid, "gid": device.gid,
            }));
        }
    }
    linux["devices"] = nodes.into();
    linux["resources"]["devices"] = if host.is_privileged {
        json!([{ "allow": true, "access": "rwm" }])
    } else {
        rules.into()
    };
    for mount in spec["mounts"].as_array_mut().into_iter().flatten() {
        if host.is_privileged && (mount["type"] == "sysfs" || mount["type"] == "cgroup") {
            mount["options"] = json!(["nosuid", "noexec", "nodev"]);
        } else if host.shares_ipc && mount["type"] == "tmpfs" && mount["destination"] == "/dev/shm"
        {
            *mount = json!({ "destination": "/dev/shm", "type": "bind", "source": "/dev/shm", "options": ["rbind"] });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_holds_what_its_restrictions_need_and_drops_only_what_it_was_not_granted() {
        let mut definition = Definition::default();
        assert_eq!(setup_capabilities(&definition), CapabilitySet::empty());

        definition.host.has_apparmor = true;
        assert_eq!(names(setup_capabilities(&definition)), ["CAP_MAC_OVERRIDE"]);

        definition.allows_new_privileges = true;
        assert_eq!(
            names(setup_capabilities(&definition)),
            ["CAP_SYS_ADMIN", "CAP_MAC_OVERRIDE"]
        );

        definition.capabilities = vec!["CAP_MAC_OVERRIDE".to_owned()];
        assert_eq!(names(setup_capabilities(&definition)), ["CAP_SYS_ADMIN"]);
    }
}
