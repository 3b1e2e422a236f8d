//! The interface to container engines. [`Executor`] is implemented by the embedded engine, by Docker
//! Engine and by a simulation.
//!
//! Calls can be repeated: a call for a state that already holds succeeds. An executor never touches
//! a container that does not carry this node's labels, except to connect it to a network when a user
//! requests this.

pub mod command;
pub mod docker;
pub mod embedded;
pub mod images;
pub mod inventory;
mod labels;
mod lines;
mod resolv_conf;
pub mod sim;
pub mod volumes;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use muster_types::{
    assignment::Assignment,
    container::HOSTNAME_BYTES_MAX,
    health::HealthCheck,
    id::{ClusterId, NetworkId, NodeId, TaskId},
    isolation::OnIsolation,
    network::{AssignedNetwork, ForeignContainer},
    node::EngineHealth,
    pin::{Resolution, ResolveError},
    registry::{CredentialsError, Registry, RegistryCredentials},
    resources::Resources,
    version::Fence,
};

use self::command::{AttachedCommand, CommandSpec};

/// The cluster and the node that own the containers. An executor labels the containers that it
/// creates with this identity and sees no others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub cluster_id: ClusterId,
    pub node_id: NodeId,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EngineDescription {
    pub name: &'static str,
    pub version: String,
    pub os: String,
    pub arch: String,
    pub resources: Resources,
    pub labels: BTreeMap<String, String>,
    pub health: EngineHealth,
    /// Missing features and known bugs of an engine that still takes tasks. Each entry is a
    /// sentence that also names the remedy.
    pub problems: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ContainerId(pub String);

impl fmt::Display for ContainerId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

/// The exit status of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exit {
    pub code: i32,
    /// The kernel killed at least one process of the container for lack of memory. The engine does
    /// not say which one.
    pub oom_killed: bool,
    /// The engine's error message, if it reports one.
    pub error: Option<String>,
    /// The engine stopped or restarted after the container had started. This stops the container,
    /// whatever its exit code.
    pub by_engine: bool,
}

impl Exit {
    #[must_use]
    pub fn new(code: i32) -> Self {
        Self {
            code,
            oom_killed: false,
            error: None,
            by_engine: false,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ContainerState {
    Created,
    Running { address: Option<IpAddr> },
    Exited(Exit),
}

/// A container of this node, found by its labels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundContainer {
    pub container: ContainerId,
    pub task_id: TaskId,
    pub fence: Fence,
    pub state: ContainerState,
    /// Stop grace period of a task that must not run while the node cannot reach the managers. None
    /// for other tasks.
    pub isolation_grace: Option<Duration>,
}

/// Returns the stop grace period of a task that must not run in isolation, and None for other
/// tasks.
pub(crate) fn isolation_grace(assignment: &Assignment) -> Option<Duration> {
    let spec = &assignment.template.spec;
    match spec.on_isolation {
        OnIsolation::Stop => Some(spec.container.stop_grace_period),
        OnIsolation::Keep => None,
    }
}

/// Rejects assignments that an engine would reject without naming the cause.
pub(crate) fn check(assignment: &Assignment) -> Result<()> {
    let hostname = assignment
        .template
        .spec
        .container
        .hostname
        .as_deref()
        .unwrap_or_default();
    if hostname.len() <= HOSTNAME_BYTES_MAX {
        return Ok(());
    }
    // The manager checks host names when a service is created, but does not know the values that
    // placeholders get on this node.
    Err(ExecutorError::Rejected(format!(
        "the host name {hostname} is longer than {HOSTNAME_BYTES_MAX} characters; shorten it with \
         `muster service update --hostname NAME SERVICE`, or hostname in the Compose file"
    )))
}

/// Returns the environment of the container's process: the entries of the spec and the fence of
/// this attempt at the slot. The fence grows with every attempt, so a store that remembers the
/// highest fence can reject writes of an earlier attempt.
pub(crate) fn environment(assignment: &Assignment) -> Vec<String> {
    let mut env = assignment.template.spec.container.env.clone();
    env.push(format!("MUSTER_SLOT_FENCE={}", assignment.fence));
    env
}

/// A container that was started without Muster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnmanagedContainer {
    /// Without aliases.
    pub container: ForeignContainer,
    /// The container's first process, while it runs.
    pub process: Option<i32>,
    /// Addresses that the engine gives to the container in networks of clusters.
    pub addresses: BTreeMap<NetworkId, Ipv4Addr>,
    /// The container is in a network in which the engine resolves names.
    pub has_engine_names: bool,
    /// The paths at which it has volumes, with or without a name.
    pub volume_targets: Vec<String>,
    /// Reason why the container cannot join a network, with the next step.
    pub rejection: Option<String>,
}

/// A network and the engine's id of a container that was started without Muster.
pub type Connection = (NetworkId, String);

fn no_foreign() -> ExecutorError {
    ExecutorError::Rejected(
        "this host simulates its containers; run the daemon with Docker Engine".to_owned(),
    )
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreparedContainer {
    pub container: ContainerId,
    /// The image's own health check, for services that leave the check to the image.
    pub image_health: Option<HealthCheck>,
    /// Directories that the image declares as volumes, and that the spec mounts nothing at.
    pub anonymous_volumes: Vec<String>,
}

/// Returns those of the image's volumes that the spec mounts nothing at.
fn anonymous_volumes(assignment: &Assignment, declared: &[String]) -> Vec<String> {
    let container = &assignment.template.spec.container;
    declared
        .iter()
        .filter(|target| !container.has_target(target))
        .cloned()
        .collect()
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExecOutput {
    pub code: i64,
    /// Standard output and standard error in the order of arrival, truncated to
    /// [`muster_types::task::Evidence::TEXT_BYTES_MAX`].
    pub text: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogOptions {
    pub follow: bool,
    pub tail: Option<u32>,
    /// Milliseconds since the Unix epoch.
    pub since: Option<u64>,
}

/// A log line. The executor limits its length.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogRecord {
    pub stderr: bool,
    pub text: Vec<u8>,
    /// The engine's timestamp, RFC 3339 in UTC. All timestamps of one engine have the same length
    /// so that sorting them as text sorts them by time.
    pub timestamp: String,
    /// Timestamp of the previous line, if a rotation has removed it unread. Only the embedded engine knows this.
    pub missed_until: Option<String>,
}

/// An item of a log stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogItem {
    Line(LogRecord),
    /// All lines from before the log was opened have been sent. Only followed logs contain this
    /// item.
    CaughtUp,
}

#[derive(Debug, thiserror::Error)]
pub enum ExecutorError {
    /// The task can never run here as specified. For example, the image does not exist, or it lacks
    /// the command.
    #[error("{0}")]
    Rejected(String),
    /// The engine does not respond, so the state of the container is unknown. A retry may succeed.
    #[error("engine unavailable: {0}")]
    Unavailable(String),
    #[error("no such container")]
    Gone,
    /// The engine responded with an error that a retry may avoid.
    #[error("{0}")]
    Failed(String),
}

impl ExecutorError {
    /// Returns the message without the words "engine unavailable", for callers that already say so.
    #[must_use]
    pub fn into_reason(self) -> String {
        match self {
            ExecutorError::Unavailable(why) => why,
            ExecutorError::Rejected(_) | ExecutorError::Gone | ExecutorError::Failed(_) => {
                self.to_string()
            }
        }
    }
}

pub type Result<T> = std::result::Result<T, ExecutorError>;

/// Source of the credentials for the registry of a task's image. It is called only if the image has to be
/// pulled.
#[async_trait]
pub trait CredentialSource: fmt::Debug + Send + Sync {
    /// Returns the credentials for the image, in the order in which to try them. The error says why they
    /// are unknown.
    async fn load(&self) -> std::result::Result<Vec<RegistryCredentials>, String>;
}

/// The credentials for one request to a registry.
#[derive(Clone, Copy, Debug)]
enum RegistryAccess<'a> {
    Anonymous,
    As(&'a RegistryCredentials),
    /// The credentials are not known here. The message says why.
    Unknown(&'a str),
}

impl<'a> RegistryAccess<'a> {
    /// Returns the attempts of a pull. The last one has no credentials, because a public image must not fail
    /// for an expired token.
    fn attempts(
        credentials: &'a std::result::Result<Vec<RegistryCredentials>, String>,
    ) -> Vec<Self> {
        match credentials {
            Ok(credentials) => credentials
                .iter()
                .map(RegistryAccess::As)
                .chain([RegistryAccess::Anonymous])
                .collect(),
            Err(why) => vec![RegistryAccess::Unknown(why)],
        }
    }

    fn login(self) -> Option<&'a RegistryCredentials> {
        match self {
            RegistryAccess::As(login) => Some(login),
            RegistryAccess::Anonymous | RegistryAccess::Unknown(_) => None,
        }
    }

    /// Converts the rejection of a registry. Registries also reject images that they do not have.
    fn denied(self, image: &str, said: &str) -> ExecutorError {
        let registry = Registry::of_image(image);
        let next = match self {
            RegistryAccess::Anonymous => {
                format!(
                    "log in with `muster registry login {registry}`, and check the image's name"
                )
            }
            RegistryAccess::As(login) => format!(
                "check the image's name and the rights of {}, or log in again with \
                 `muster registry login {registry}`",
                login.user()
            ),
            RegistryAccess::Unknown(why) => {
                return ExecutorError::Failed(format!(
                    "image {image} could not be pulled: {said}; the credentials for {registry} \
                     are unknown here, because {why}"
                ));
            }
        };
        ExecutorError::Rejected(format!("image {image} cannot be pulled: {said}; {next}"))
    }
}

#[async_trait]
pub trait Executor: fmt::Debug + Send + Sync + 'static {
    /// Describes the engine. Never fails: an engine that does not respond is described as
    /// unavailable.
    async fn describe(&self) -> EngineDescription;

    /// Returns the engine's images. `None` if the engine has none.
    fn images(&self) -> Option<&dyn images::ImageStore> {
        None
    }

    /// Returns the engine's named volumes. `None` if its containers are simulated.
    fn volumes(&self) -> Option<&dyn volumes::VolumeStore> {
        None
    }

    /// Returns the engine's containers and volumes. `None` if the engine shows them itself.
    fn inventory(&self) -> Option<&dyn inventory::Inventory> {
        None
    }

    /// Returns the image that the tag currently stands for. `login` is for the image's registry.
    async fn resolve(
        &self,
        image: &str,
        login: Option<&RegistryCredentials>,
    ) -> std::result::Result<Resolution, ResolveError>;

    /// Checks whether the registry accepts the credentials. Returns the token that some registries issue
    /// in place of the password.
    async fn check_login(
        &self,
        login: &RegistryCredentials,
    ) -> std::result::Result<Option<String>, CredentialsError>;

    /// Pulls the image if this host does not have it, however long that takes. `progress` receives
    /// short status messages.
    async fn fetch(
        &self,
        assignment: &Assignment,
        credentials: &dyn CredentialSource,
        progress: &(dyn Fn(String) + Send + Sync),
    ) -> Result<()>;

    /// Creates the container, or finds the one that an earlier call created. Pulls the image without
    /// credentials if it was not fetched. `progress` receives short status messages.
    async fn prepare(
        &self,
        assignment: &Assignment,
        progress: &(dyn Fn(String) + Send + Sync),
    ) -> Result<PreparedContainer>;

    /// Fails if the host's rules for confined tasks would not apply to the task's container.
    async fn check_confinement(&self, _assignment: &Assignment) -> Result<()> {
        Ok(())
    }

    /// Starts the container. Returns once its process runs, with the address at which this host
    /// reaches it. After any error except [`ExecutorError::Unavailable`] the process has not run.
    async fn start(&self, container: &ContainerId) -> Result<Option<IpAddr>>;

    async fn inspect(&self, container: &ContainerId) -> Result<ContainerState>;

    /// Returns when the container has exited. Fails with [`ExecutorError::Unavailable`] if the
    /// engine goes away in the meantime, and with [`ExecutorError::Failed`] if the container was
    /// never started.
    async fn wait(&self, container: &ContainerId) -> Result<Exit>;

    /// Sends the stop signal, then SIGKILL after `grace`. Returns when the container is not
    /// running, also if it was never started.
    async fn stop(&self, container: &ContainerId, grace: Duration) -> Result<()>;

    /// Removes the container. Kills it first if it is still running.
    async fn remove(&self, container: &ContainerId) -> Result<()>;

    /// Disconnects the containers that [`Executor::connect`] has connected, except for `_connected`, and
    /// removes what the executor has made for networks of this cluster other than `_networks`. Fails
    /// while other containers use such a network.
    async fn keep_networks(
        &self,
        _networks: &BTreeSet<NetworkId>,
        _connected: &BTreeSet<Connection>,
    ) -> Result<()> {
        Ok(())
    }

    /// Removes what the executor has made on this host for the node, which leaves its cluster. All of its
    /// containers are gone.
    async fn leave(&self) -> Result<()> {
        Ok(())
    }

    /// Describes a container of this host, which may be nobody's task.
    async fn foreign(&self, _container: &str) -> Result<UnmanagedContainer> {
        Err(no_foreign())
    }

    /// Connects a container that was started without Muster to a network, whose bridge must exist.
    async fn connect(&self, _container: &str, _network: &AssignedNetwork) -> Result<()> {
        Err(no_foreign())
    }

    async fn disconnect(&self, _container: &str, _network: NetworkId) -> Result<()> {
        Err(no_foreign())
    }

    /// Gives the executor a static program that waits for ever if its argument is `idle`.
    fn provide_idle_program(&self, _program: fn() -> &'static [u8]) {}

    /// Names the containers that the agent's store has for its tasks. Call it before the first [`Self::list`].
    fn recall(&self, _containers: BTreeSet<ContainerId>) {}

    /// Lists all containers of this node, running or not. The list includes containers whose
    /// preparation was cancelled before this call.
    async fn list(&self) -> Result<Vec<FoundContainer>>;

    /// Runs a command in the container. One that the image lacks has an exit code, and one that takes too long is
    /// [`ExecutorError::Failed`]. Fails with [`ExecutorError::Unavailable`] if the engine could not run the command.
    async fn exec(
        &self,
        container: &ContainerId,
        argv: &[String],
        timeout: Duration,
    ) -> Result<ExecOutput>;

    /// Returns the container whose network this one shares.
    async fn network_owner(&self, _container: &ContainerId) -> Result<Option<ContainerId>> {
        Ok(None)
    }

    async fn image_entrypoint(&self, _container: &ContainerId) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// Returns the `CMD` of the container's image.
    async fn image_arguments(&self, _container: &ContainerId) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// Starts a command in the container for a user or another client.
    async fn attach(
        &self,
        container: &ContainerId,
        command: CommandSpec,
    ) -> Result<AttachedCommand>;

    /// Returns the size of the container's writable layer and of its log. This can take long.
    async fn written_bytes(&self, _container: &ContainerId) -> Result<u64> {
        Ok(0)
    }

    /// Returns a directory on the disk of the logs, if the engine does not report lines that it fails to write.
    async fn lossy_log_directory(&self) -> Option<std::path::PathBuf> {
        None
    }

    /// Returns a file of this host that changes with the container's log.
    async fn log_file(&self, _container: &ContainerId) -> Result<Option<std::path::PathBuf>> {
        Ok(None)
    }

    /// Returns the id of the container's first process on this host.
    async fn process(&self, container: &ContainerId) -> Result<u32>;

    /// Fails with [`ExecutorError::Rejected`] if the container keeps no log.
    fn logs(
        &self,
        container: &ContainerId,
        options: LogOptions,
    ) -> BoxStream<'static, Result<LogItem>>;
}
