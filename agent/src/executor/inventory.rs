//! Containers and volumes of an engine that has no API of its own, for users of this host.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
    pin::Pin,
    time::Duration,
};

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use muster_types::{endpoint::Protocol, health::HealthCheck, mount::VolumeOptions};
use tokio::io::AsyncWrite;

use super::{ContainerId, ContainerState, Result, images::PruneResult};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerDetails {
    pub id: ContainerId,
    pub name: String,
    pub labels: BTreeMap<String, String>,
    /// As the service names it.
    pub image: String,
    /// Digest of the image's configuration. Empty if the container is simulated.
    pub image_id: String,
    pub args: Vec<String>,
    /// Entries are `KEY=value`.
    pub env: Vec<String>,
    pub workdir: String,
    pub user: String,
    pub hostname: String,
    pub has_terminal: bool,
    pub takes_input: bool,
    /// Milliseconds since the Unix epoch.
    pub created_ms: u64,
    pub started_ms: Option<u64>,
    pub exited_ms: Option<u64>,
    pub state: ContainerState,
    /// Zero for a simulated container, which has no process.
    pub process: u32,
    /// Zero means no limit.
    pub memory_bytes: u64,
    pub nano_cpus: u64,
    pub mounts: Vec<MountDetails>,
    /// Without the host's own network.
    pub interfaces: Vec<InterfaceDetails>,
    pub ports: Vec<PortDetails>,
    pub health: Option<HealthDetails>,
}

/// The state of a container's health check, which the agent runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthDetails {
    pub check: HealthCheck,
    pub status: HealthStatus,
    /// Failed probes in a row, and the output of the last of them.
    pub failures: u32,
    pub output: String,
    pub probed_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HealthStatus {
    Starting,
    Healthy,
    Unhealthy,
}

impl HealthStatus {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
        }
    }
}

/// Something that happened to a container, in Docker's terms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerEvent {
    pub action: String,
    pub container: ContainerId,
    /// Time since the Unix epoch.
    pub at: Duration,
    pub attributes: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MountKind {
    Bind,
    Volume,
    Tmpfs,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountDetails {
    pub kind: MountKind,
    /// Name of a volume. Empty if it belongs to this container alone.
    pub name: String,
    pub source: PathBuf,
    pub target: String,
    pub read_only: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InterfaceDetails {
    pub network: String,
    /// Empty for the node's own bridge.
    pub network_id: String,
    pub address: Ipv4Addr,
    pub prefix: u8,
    pub gateway: Option<Ipv4Addr>,
    pub ethernet: [u8; 6],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PortDetails {
    pub host_ip: Option<IpAddr>,
    pub published: u16,
    pub target: u16,
    pub protocol: Protocol,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeDetails {
    pub name: String,
    pub dir: PathBuf,
    pub created_ms: u64,
    pub labels: BTreeMap<String, String>,
    /// Names of the driver's options. Their values can be passwords.
    pub options: Vec<String>,
    pub is_used: bool,
    pub size_bytes: Option<u64>,
}

/// A container's standard input. The container's own end stays open when this one is closed.
pub type Input = Pin<Box<dyn AsyncWrite + Send>>;

#[async_trait]
pub trait Inventory: Send + Sync {
    /// Returns the containers of this node, running or not.
    async fn containers(&self) -> Result<Vec<ContainerDetails>>;

    /// Records the state of a container's health check.
    fn set_health(&self, container: &ContainerId, health: HealthDetails);

    /// Returns the recent events, and a stream of all later ones. The stream closes if its reader falls behind.
    fn events(&self) -> (Vec<ContainerEvent>, BoxStream<'static, ContainerEvent>);

    async fn volumes(&self, with_sizes: bool) -> Result<Vec<VolumeDetails>>;

    /// Changes nothing if the volume exists.
    async fn create_volume(&self, name: &str, options: VolumeOptions) -> Result<()>;

    /// Removes a volume that no container uses, and returns the size of its files.
    async fn remove_volume(&self, name: &str) -> Result<u64>;

    /// Prunes among these images only. Without `all`, those with a tag of their own stay.
    async fn remove_images(&self, ids: BTreeSet<String>, all: bool) -> Result<PruneResult>;

    /// Returns the id of an image, and its configuration as JSON. `image` is a name or an id.
    async fn image(&self, image: &str) -> Result<(String, Vec<u8>)>;

    /// Sends a signal to the first process of a running container.
    async fn signal(&self, container: &ContainerId, number: i32) -> Result<()>;

    /// Opens the standard input of a running container.
    async fn input(&self, container: &ContainerId) -> Result<Input>;
}
