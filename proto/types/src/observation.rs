//! What a node measures of its host and of the paths to other nodes. The leader keeps it in memory.
//!
//! Both values travel as JSON. Fields may be added, but never changed or removed.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{
    endpoint::Protocol,
    id::{NodeId, ServiceId, TaskId},
    log_sink::{LogSinkOrders, LogSinkReport},
};

/// The leader's settings for a node's measurements and limits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MonitorOrders {
    /// The nodes to probe, with their addresses.
    pub peers: BTreeMap<NodeId, String>,
    /// The memory that all tasks of the node may use together.
    pub task_memory_bytes: Option<u64>,
    /// See [`crate::cluster::ClusterSpec::outage_max`].
    pub outage_max: Option<Duration>,
    pub log_sink: Option<LogSinkOrders>,
}

impl MonitorOrders {
    /// In a cluster of five nodes, each one probes all others.
    pub const PEERS_MAX: usize = 4;
}

/// The values are coarse, so they rarely change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeObservation {
    /// The recent peak of each service's largest task in bytes, without the page cache.
    pub memory_peaks: BTreeMap<ServiceId, u64>,
    pub memory_shortage: Option<MemoryShortage>,
    pub full_disks: Vec<FullDisk>,
    pub failed_disks: Vec<FailedDisk>,
    /// Tasks whose current step on this node has missed its deadline. For a running task, that is its health check.
    pub stalled_tasks: BTreeSet<TaskId>,
    pub exposed_ports: BTreeSet<ExposedPort>,
    pub unreachable: BTreeMap<NodeId, TrafficPath>,
    /// The peers that have been reached, or are unreachable. Nothing is known yet of the others.
    pub probed: BTreeSet<NodeId>,
    pub log_sink: LogSinkReport,
}

/// A port in host mode that is open at all addresses, although a firewall of the host denies it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ExposedPort {
    pub service: ServiceId,
    pub port: u16,
    pub protocol: Protocol,
    /// Name of the firewall.
    pub firewall: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemoryShortage {
    /// The tasks use nearly all of [`MonitorOrders::task_memory_bytes`], or more.
    Tasks,
    /// Little is available, and processes stall while the kernel reclaims memory.
    Pressure,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FullDisk {
    pub path: String,
    pub used_percent: u64,
    /// The inodes run out before the space does.
    pub is_of_inodes: bool,
    /// With their bytes, the largest first.
    pub users: Vec<(DiskUser, u64)>,
    /// The volumes that have former data there, with its bytes, the largest first.
    #[serde(default)]
    pub former_data: Vec<(String, u64)>,
}

/// A disk on which a trial write fails for another reason than a lack of space.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedDisk {
    pub path: String,
    pub fault: DiskFault,
    /// The daemon or the engine keeps its files there.
    pub stops_node: bool,
    /// The names of the volumes on it.
    pub volumes: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskFault {
    ReadOnly,
    /// The file system reports errors of the device, or damage.
    Errors,
    Hangs,
}

impl fmt::Display for FailedDisk {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fault = match self.fault {
            DiskFault::ReadOnly => "has become read-only",
            DiskFault::Errors => "fails writes with I/O errors",
            DiskFault::Hangs => "does not respond",
        };
        write!(out, "the disk of {} {fault}", self.path)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DiskUser {
    /// The writable layers and the logs of its containers.
    Service(String),
    Volume(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TrafficPath {
    /// The advertised address, which also carries published ports and routes.
    NodePort,
    EncryptedNetworks,
    PlainNetworks,
}

impl NodeObservation {
    /// A disk that is only nearly full is no reason to give up the spread of a service.
    #[must_use]
    pub fn is_strained(&self) -> bool {
        self.memory_shortage.is_some() || self.full_disks.iter().any(|disk| disk.used_percent >= 97)
    }
}
