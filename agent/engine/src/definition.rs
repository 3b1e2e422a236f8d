//! Everything that a container is made of. The daemon writes it, and the container's shim reads it.
//!
//! Shims of other versions read it too, so new fields need a default that keeps the old behaviour.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
};

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Definition {
    /// Unique on the host. Names the container's directory and cgroup.
    pub id: String,
    /// The daemon's notes. The engine does not read them.
    pub labels: BTreeMap<String, String>,
    /// Parent directory of the layers.
    pub layers_in: PathBuf,
    /// Names of the layers' directories, topmost first.
    pub layers: Vec<String>,

    pub args: Vec<String>,
    /// Entries are `KEY=value`.
    pub env: Vec<String>,
    /// Empty stands for `/`.
    pub workdir: String,
    /// `name`, `uid`, `name:group` or `uid:gid`, as in an image. Empty stands for root.
    pub user: String,
    /// Additional groups, as names or numbers.
    pub groups: Vec<String>,
    pub hostname: String,
    pub terminal: bool,
    pub stdin_open: bool,
    /// The first process is the engine's own, which forwards signals and reaps orphans.
    pub init: bool,
    pub stop_signal: i32,

    pub read_only: bool,
    /// Complete list, such as `CAP_CHOWN`.
    pub capabilities: Vec<String>,
    /// Setuid executables and file capabilities take effect.
    pub allows_new_privileges: bool,
    pub limits: Limits,
    pub rlimits: Vec<Rlimit>,
    pub sysctls: BTreeMap<String, String>,
    pub oom_score_adj: i32,

    pub mounts: Vec<Mount>,
    pub network: Network,
    /// Next hop of the first interface for queries to Docker's DNS address, 127.0.0.11.
    pub dns_gateway: Option<Ipv4Addr>,
    pub ports: Vec<PortReservation>,
    /// Content of the container's `/etc/hosts` and `/etc/resolv.conf`.
    pub hosts: String,
    pub resolv_conf: String,
    /// Directory of those files and of `/etc/hostname`, relative to the container's directory. The container sees this
    /// path in `/proc/self/mountinfo`.
    pub own_files_in: PathBuf,
    pub log: LogLimits,
    /// Containers with the same group share an IPC namespace. Each has its own `/dev/shm`.
    pub ipc_group: Option<String>,
    pub host: HostAccess,
}

/// Zero means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    pub memory_bytes: u64,
    pub nano_cpus: u64,
    pub processes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rlimit {
    /// Such as `nofile`.
    pub name: String,
    /// -1 means no limit.
    pub soft: i64,
    pub hard: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    pub source: MountSource,
    pub target: String,
    pub read_only: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MountSource {
    Bind {
        path: PathBuf,
        /// A propagation of `mount`, such as `rprivate`.
        propagation: String,
        create: bool,
    },
    /// A directory of the engine. While it is empty, it gets what the image has at the target, if
    /// `copies` is set.
    Volume {
        #[serde(rename = "folder")]
        dir: PathBuf,
        copies: bool,
    },
    /// Another file system, which each shim mounts for its container.
    Device {
        kind: String,
        device: String,
        options: Vec<String>,
        /// The engine's directory of the volume. Containers with the same one share a file system in memory.
        #[serde(default)]
        volume: Option<PathBuf>,
        #[serde(default)]
        copies: bool,
    },
    Tmpfs {
        size_bytes: u64,
        mode: Option<u32>,
        #[serde(default)]
        options: Vec<String>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Network {
    /// The host's own network.
    Host,
    /// A network namespace with these interfaces, `eth0` first.
    Own(Vec<Interface>),
    /// The network namespace of the running container with this id.
    Shared(String),
}

impl Default for Network {
    fn default() -> Self {
        Network::Own(Vec::new())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interface {
    /// Existing bridge of the host.
    pub bridge: String,
    /// Name of the interface in the bridge, at most 15 bytes.
    pub port: String,
    pub address: Ipv4Addr,
    pub prefix: u8,
    pub ethernet: [u8; 6],
    pub mtu: u32,
    /// Next hop to everything else. Only one interface has it.
    pub gateway: Option<Ipv4Addr>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Protocol {
    Tcp,
    Udp,
}

/// A port of the host that no other process can have while the container runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortReservation {
    pub host_ip: Option<IpAddr>,
    /// Zero lets the kernel choose.
    pub published: u16,
    pub target: u16,
    pub protocol: Protocol,
}

/// Limits of the container's log. Without files, the output is thrown away.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLimits {
    pub file_bytes: u64,
    pub files: u32,
}

impl Default for LogLimits {
    fn default() -> Self {
        Self {
            file_bytes: 10 << 20,
            files: 3,
        }
    }
}

/// What a container has of its host beyond the defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostAccess {
    pub devices: Vec<DeviceNode>,
    /// It may open every device, and write to `/sys`.
    pub is_privileged: bool,
    pub lacks_seccomp: bool,
    /// It runs under [`crate::apparmor::PROFILE`].
    pub has_apparmor: bool,
    pub shows_system_paths: bool,
    pub shares_pid: bool,
    pub shares_ipc: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceNode {
    /// In the container.
    pub path: PathBuf,
    pub is_block: bool,
    pub major: u32,
    pub minor: u32,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Some of the letters `rwm`.
    pub access: String,
}
