//! The runtime spec of a container, with the defaults of Docker Engine.
//!
//! The builders of `oci-spec` fill unset fields with defaults of their own, such as capabilities, rlimits and mounts.
//! None of these may reach a container, so every field that has such a default is set or cleared here.

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use libcontainer::oci_spec::{
    OciSpecError,
    runtime::{
        Capabilities, Capability, Linux, LinuxBuilder, LinuxCapabilities, LinuxCapabilitiesBuilder,
        LinuxCpu, LinuxDevice, LinuxDeviceBuilder, LinuxDeviceCgroup, LinuxDeviceType, LinuxMemory,
        LinuxNamespace, LinuxNamespaceType, LinuxPids, LinuxResources, Mount, PosixRlimit,
        PosixRlimitBuilder, PosixRlimitType, Process, ProcessBuilder, RootBuilder, Spec,
        SpecBuilder, User, UserBuilder,
    },
};
use rustix::thread::CapabilitySet;

use crate::{
    Command, Definition, DeviceNode, HostAccess, Limits, Network, Rlimit, cgroup, devices::DEVICES,
    host::Controllers, sysctls, users::UserIds,
};

type Result<T> = std::result::Result<T, OciSpecError>;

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

fn sets(granted: CapabilitySet, for_setup: CapabilitySet) -> Result<LinuxCapabilities> {
    let bounding = oci_capabilities(granted & present())?;
    let held = oci_capabilities((granted | for_setup) & present())?;
    LinuxCapabilitiesBuilder::default()
        .bounding(bounding)
        .permitted(held.clone())
        .effective(held)
        .inheritable(Capabilities::new())
        .ambient(Capabilities::new())
        .build()
}

fn oci_capabilities(set: CapabilitySet) -> Result<Capabilities> {
    names(set)
        .into_iter()
        .map(|name| {
            name.trim_start_matches("CAP_")
                .parse::<Capability>()
                .map_err(|_| OciSpecError::Other(format!("there is no capability {name}")))
        })
        .collect()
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
) -> Result<Spec> {
    let root = RootBuilder::default()
        .path(root)
        .readonly(definition.read_only)
        .build()?;
    let process = ProcessBuilder::default()
        .terminal(definition.terminal)
        .user(user(ids)?)
        .args(definition.args.clone())
        .env(environment(definition.env.iter(), ids))
        .cwd(workdir(&definition.workdir))
        .capabilities(sets(granted(definition), setup_capabilities(definition))?)
        .no_new_privileges(!definition.allows_new_privileges)
        .oom_score_adj(definition.oom_score_adj)
        .rlimits(rlimits(definition)?)
        .build()?;
    let mut spec = SpecBuilder::default()
        .version("1.0.2")
        .root(root)
        .hostname(definition.hostname.clone())
        .process(process)
        .mounts(mounts(&definition.host, late))
        .linux(linux(definition, late)?)
        .build()?;
    spec.set_annotations(None);
    Ok(spec)
}

/// Returns the process of a command in a container, from the container's own process.
pub(crate) fn command(
    command: &Command,
    definition: &Definition,
    ids: &UserIds,
) -> Result<Process> {
    let env = definition.env.iter().chain(&command.env);
    let directory = command.workdir.as_ref().unwrap_or(&definition.workdir);
    let capabilities = if command.is_privileged {
        sets(present(), CapabilitySet::empty())?
    } else {
        sets(granted(definition), setup_capabilities(definition))?
    };
    let mut process = ProcessBuilder::default()
        .terminal(command.terminal.is_some())
        .user(user(ids)?)
        .args(command.args.clone())
        .env(environment(env, ids))
        .cwd(workdir(directory))
        .capabilities(capabilities)
        .oom_score_adj(definition.oom_score_adj)
        .rlimits(rlimits(definition)?)
        .build()?;
    // `libcontainer` checks whether the field is there, not what it says.
    let forbids_new_privileges = !command.is_privileged && !definition.allows_new_privileges;
    process.set_no_new_privileges(forbids_new_privileges.then_some(true));
    Ok(process)
}

fn user(ids: &UserIds) -> Result<User> {
    UserBuilder::default()
        .uid(ids.user)
        .gid(ids.group)
        .additional_gids(ids.others.clone())
        .build()
}

pub(crate) fn workdir(path: &str) -> &str {
    if path.is_empty() { "/" } else { path }
}

fn rlimits(definition: &Definition) -> Result<Vec<PosixRlimit>> {
    definition.rlimits.iter().map(rlimit).collect()
}

fn rlimit(limit: &Rlimit) -> Result<PosixRlimit> {
    let resource = format!("RLIMIT_{}", limit.name.to_uppercase())
        .parse::<PosixRlimitType>()
        .map_err(|_| OciSpecError::Other(format!("there is no ulimit {}", limit.name)))?;
    // A negative value means no limit.
    PosixRlimitBuilder::default()
        .typ(resource)
        .soft(u64::try_from(limit.soft).unwrap_or(u64::MAX))
        .hard(u64::try_from(limit.hard).unwrap_or(u64::MAX))
        .build()
}

fn linux(definition: &Definition, late: &[LateMount]) -> Result<Linux> {
    let host = &definition.host;
    let limits = Controllers::of_host().enforceable(definition.limits);
    let mut linux = LinuxBuilder::default()
        .cgroups_path(format!("/{}/{}", cgroup::PARENT, definition.id))
        .namespaces(namespaces(definition))
        .resources(resources(&limits, host)?)
        .devices(device_nodes(host, late)?)
        .sysctl(sysctls::of_other_namespaces(definition))
        .masked_paths(MASKED.map(str::to_owned).to_vec())
        .readonly_paths(read_only_paths())
        .build()?;
    if host.shows_system_paths {
        linux.set_masked_paths(Some(Vec::new()));
        linux.set_readonly_paths(Some(Vec::new()));
    }
    Ok(linux)
}

fn namespaces(definition: &Definition) -> Vec<LinuxNamespace> {
    let mut namespaces = vec![
        new_namespace(LinuxNamespaceType::Mount),
        new_namespace(LinuxNamespaceType::Uts),
    ];
    if !definition.host.shares_pid {
        namespaces.push(new_namespace(LinuxNamespaceType::Pid));
    }
    if definition.ipc_group.is_some() {
        namespaces.push(current_namespace(LinuxNamespaceType::Ipc, "ipc"));
    } else if !definition.host.shares_ipc {
        namespaces.push(new_namespace(LinuxNamespaceType::Ipc));
    }
    if definition.network != Network::Host {
        // By path, although the process is in it already: commands join only what the spec lists.
        namespaces.push(current_namespace(LinuxNamespaceType::Network, "net"));
    }
    if cgroup::is_unified() {
        namespaces.push(new_namespace(LinuxNamespaceType::Cgroup));
    }
    namespaces
}

fn new_namespace(kind: LinuxNamespaceType) -> LinuxNamespace {
    let mut namespace = LinuxNamespace::default();
    namespace.set_typ(kind);
    namespace
}

/// Returns a namespace of this process. `file` is its name in `/proc/PID/ns`.
fn current_namespace(kind: LinuxNamespaceType, file: &str) -> LinuxNamespace {
    let path = format!("/proc/{}/ns/{file}", std::process::id());
    let mut namespace = new_namespace(kind);
    namespace.set_path(Some(PathBuf::from(path)));
    namespace
}

fn resources(limits: &Limits, host: &HostAccess) -> Result<LinuxResources> {
    let mut resources = LinuxResources::default();
    resources.set_devices(Some(device_rules(host)));
    if limits.memory_bytes > 0 {
        let bytes = signed(limits.memory_bytes)?;
        let mut memory = LinuxMemory::default();
        memory.set_limit(Some(bytes));
        // No additional swap: a container over its limit is killed instead of slowing down the host.
        memory.set_swap(counts_swap().then_some(bytes));
        resources.set_memory(Some(memory));
    }
    if limits.processes > 0 {
        let mut pids = LinuxPids::default();
        pids.set_limit(signed(limits.processes)?);
        resources.set_pids(Some(pids));
    }
    if limits.nano_cpus > 0 {
        let quota = (limits.nano_cpus / (1_000_000_000 / CPU_PERIOD)).max(1000);
        let mut cpu = LinuxCpu::default();
        cpu.set_quota(Some(signed(quota)?));
        cpu.set_period(Some(CPU_PERIOD));
        resources.set_cpu(Some(cpu));
    }
    Ok(resources)
}

fn signed(limit: u64) -> Result<i64> {
    i64::try_from(limit).map_err(|_| OciSpecError::Other(format!("the limit {limit} is too large")))
}

/// Returns whether cgroup v1 limits swap. On v2, [`cgroup::forbid_swap`] sets the limit.
fn counts_swap() -> bool {
    Path::new("/sys/fs/cgroup/memory/memory.memsw.limit_in_bytes").exists()
}

/// Returns the rules of the devices controller. Without privileges, a container may create every node, but open only
/// [`DEVICES`] and the devices that it was given.
fn device_rules(host: &HostAccess) -> Vec<LinuxDeviceCgroup> {
    if host.is_privileged {
        return vec![allow(None, "rwm")];
    }
    let mut deny_all = LinuxDeviceCgroup::default();
    deny_all.set_allow(false);
    deny_all.set_access(Some("rwm".to_owned()));
    let mut rules = vec![
        deny_all,
        allow(Some(LinuxDeviceType::C), "m"),
        allow(Some(LinuxDeviceType::B), "m"),
    ];
    for (major, minor) in DEVICES {
        let mut rule = allow(Some(LinuxDeviceType::C), "rwm");
        rule.set_major(Some(major));
        rule.set_minor(minor);
        rules.push(rule);
    }
    for device in &host.devices {
        let mut rule = allow(Some(device_type(device)), &device.access);
        rule.set_major(Some(i64::from(device.major)));
        rule.set_minor(Some(i64::from(device.minor)));
        rules.push(rule);
    }
    rules
}

/// Returns a rule that allows access to all devices of a type. `None` stands for all types.
fn allow(kind: Option<LinuxDeviceType>, access: &str) -> LinuxDeviceCgroup {
    let mut rule = LinuxDeviceCgroup::default();
    rule.set_allow(true);
    rule.set_typ(kind);
    rule.set_access(Some(access.to_owned()));
    rule
}

fn device_type(device: &DeviceNode) -> LinuxDeviceType {
    if device.is_block {
        LinuxDeviceType::B
    } else {
        LinuxDeviceType::C
    }
}

/// Returns the nodes to create for the host's devices.
fn device_nodes(host: &HostAccess, late: &[LateMount]) -> Result<Vec<LinuxDevice>> {
    let mut nodes = Vec::new();
    for device in &host.devices {
        // Below a bind mount, the file is there already.
        if late
            .iter()
            .any(|mount| device.path.starts_with(&mount.target))
        {
            continue;
        }
        let node = LinuxDeviceBuilder::default()
            .path(device.path.clone())
            .typ(device_type(device))
            .major(i64::from(device.major))
            .minor(i64::from(device.minor))
            .file_mode(device.mode)
            .uid(device.uid)
            .gid(device.gid)
            .build()?;
        nodes.push(node);
    }
    Ok(nodes)
}

/// A bind mount in `/dev`, `/proc` or `/sys`, which has to follow the mounts of these directories.
#[derive(Debug)]
pub(crate) struct LateMount {
    pub(crate) source: PathBuf,
    pub(crate) target: PathBuf,
    pub(crate) propagation: String,
    pub(crate) read_only: bool,
}

fn mounts(host: &HostAccess, late: &[LateMount]) -> Vec<Mount> {
    let sys_options: &[&str] = if host.is_privileged {
        &["nosuid", "noexec", "nodev"]
    } else {
        &["nosuid", "noexec", "nodev", "ro"]
    };
    let dev_options = ["nosuid", "strictatime", "mode=755", "size=65536k"];
    let pts_options = [
        "nosuid",
        "noexec",
        "newinstance",
        "ptmxmode=0666",
        "mode=0620",
        "gid=5",
    ];
    let mut mounts = vec![
        special("/proc", "proc", &["nosuid", "noexec", "nodev"]),
        special("/dev", "tmpfs", &dev_options),
        special("/dev/pts", "devpts", &pts_options),
        special("/sys", "sysfs", sys_options),
        special(cgroup::ROOT, "cgroup", sys_options),
        special("/dev/mqueue", "mqueue", &["nosuid", "noexec", "nodev"]),
    ];
    let shm = Path::new("/dev/shm");
    if !late.iter().any(|mount| mount.target == shm) {
        if host.shares_ipc {
            mounts.push(oci_mount(shm, "bind", shm, &["rbind"]));
        } else {
            let options = ["nosuid", "noexec", "nodev", "mode=1777", "size=65536k"];
            mounts.push(special("/dev/shm", "tmpfs", &options));
        }
    }
    for mount in late {
        let access = if mount.read_only { "rro" } else { "rw" };
        let options = ["rbind", mount.propagation.as_str(), access];
        mounts.push(oci_mount(&mount.target, "bind", &mount.source, &options));
    }
    mounts
}

/// Returns the mount of a file system that has no device.
fn special(target: &str, kind: &str, options: &[&str]) -> Mount {
    oci_mount(Path::new(target), kind, Path::new(kind), options)
}

fn oci_mount(target: &Path, kind: &str, source: &Path, options: &[&str]) -> Mount {
    let options = options.iter().copied().map(str::to_owned).collect();
    let mut mount = Mount::default();
    mount.set_destination(target.to_owned());
    mount.set_typ(Some(kind.to_owned()));
    mount.set_source(Some(source.to_owned()));
    mount.set_options(Some(options));
    mount
}
