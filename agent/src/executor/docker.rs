//! An executor that uses the API of Docker Engine, version 1.41 and newer (Engine 20.10 and newer).
//!
//! The agent calls this module, which connects only to the engine's socket. It sees only containers
//! with the labels of this cluster and this node, so several daemons can share an engine. Between
//! calls it keeps only the last description and the ids of its containers. The next call therefore
//! reaches an engine that has restarted or has just come up.

mod apparmor;
mod attach;
mod auth;
mod client;
pub(crate) mod compose;
mod containerd;
mod create;
mod describe;
mod failure;
mod foreign;
mod image;
mod images;
mod inspect;
mod ipc;
mod launch;
mod log_limit;
mod logs;
mod lookup;
mod migrate;
mod networks;
mod origin;
mod output;
mod own_rules;
mod ownership;
mod read_back;
mod reference;
mod removal;
mod run;
mod volumes;

use std::{
    collections::{BTreeSet, HashMap},
    net::IpAddr,
    path::PathBuf,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use bollard::{
    Docker as Client,
    models::ContainerInspectResponse,
    query_parameters::{
        InspectContainerOptions, KillContainerOptions, ListContainersOptions, StopContainerOptions,
        WaitContainerOptions,
    },
};
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use muster_types::{
    assignment::Assignment,
    id::NetworkId,
    network::AssignedNetwork,
    node::EngineHealth,
    pin::{Resolution, ResolveError},
    registry::{CredentialsError, RegistryCredentials},
    resources::Resources,
};
use tokio::{
    sync::{RwLock, Semaphore},
    time::timeout,
};

pub use client::connect;

use super::RegistryAccess;
use crate::executor::{
    Connection, ContainerId, ContainerState, CredentialSource, EngineDescription, ExecOutput,
    Executor, ExecutorError, Exit, FoundContainer, Identity, LogItem, LogOptions,
    PreparedContainer, Result, UnmanagedContainer,
    command::{AttachedCommand, CommandSpec},
    labels,
};
use own_rules::OwnRules;
use ownership::OwnContainers;
use run::EngineRun;

/// Maximum time for one response. An engine that is busy with many containers is slow to create and
/// start them.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

/// Maximum time for a response that describes the engine. Heartbeats wait for the description.
const DESCRIBE_MAX: Duration = Duration::from_secs(2);

/// Time that the engine may take to stop a container after its grace period.
const STOP_MARGIN: Duration = Duration::from_secs(60);

/// Exit code of a container that the kernel killed for lack of memory: 128 + SIGKILL.
const EXIT_SIGKILL: i32 = 137;

/// Maximum delay between the engine's report that a container has exited and its report of the
/// out-of-memory kill.
const OOM_WORD_MAX: Duration = Duration::from_millis(500);

#[derive(Clone, Debug)]
pub struct Options {
    /// The engine's socket, usually [`Docker::SOCKET`].
    pub socket: PathBuf,
    pub identity: Identity,
    /// Directory for the record of containers, and for files that the engine mounts into them.
    pub dir: PathBuf,
    /// Directory in memory with the secrets and configs of tasks.
    pub files: PathBuf,
}

#[derive(Debug)]
pub struct Docker {
    options: Options,
    described: Mutex<EngineDescription>,
    /// `None` leaves the choice to the engine.
    cgroup_parent: Mutex<Option<String>>,
    own_rules: OwnRules,
    own_containers: OwnContainers,
    /// Each creation holds a read lock until the engine has responded. The write lock therefore
    /// waits for all creations that have begun. Their containers then either exist or never will.
    creating: Arc<RwLock<()>>,
    pulls: Semaphore,
    /// Held while networks are created. The engine reserves the subnet before the network can be inspected, so a second
    /// creation would fail as if another network were in its way.
    making_networks: tokio::sync::Mutex<()>,
    /// Held while a holder of an IPC namespace gets a member, or may be removed.
    ipc_holders: tokio::sync::Mutex<()>,
    /// The engine reads its settings for logs only at its start.
    default_log: tokio::sync::Mutex<Option<(EngineRun, bollard::models::HostConfigLogConfig)>>,
    idle_program: OnceLock<fn() -> &'static [u8]>,
}

/// Maximum number of concurrent image pulls. The engine downloads three layers at a time, however
/// many pulls it is given.
const PULLS_MAX: usize = 4;

impl Docker {
    pub const SOCKET: &str = "/var/run/docker.sock";

    const NAME: &str = "docker";

    /// Creates the executor without connecting, so the engine may come up later.
    #[must_use]
    pub fn connect(options: Options) -> Self {
        let described = EngineDescription {
            name: Self::NAME,
            version: String::new(),
            os: std::env::consts::OS.to_owned(),
            arch: std::env::consts::ARCH.to_owned(),
            resources: Resources::default(),
            labels: Default::default(),
            health: EngineHealth::Unavailable("not queried yet".to_owned()),
            problems: Vec::new(),
        };
        Self {
            own_containers: OwnContainers::new(&options.dir),
            options,
            described: Mutex::new(described),
            cgroup_parent: Mutex::default(),
            own_rules: OwnRules::default(),
            creating: Arc::default(),
            pulls: Semaphore::new(PULLS_MAX),
            making_networks: tokio::sync::Mutex::default(),
            ipc_holders: tokio::sync::Mutex::default(),
            default_log: tokio::sync::Mutex::default(),
            idle_program: OnceLock::new(),
        }
    }

    async fn client(&self) -> Result<Client> {
        client::connect(&self.options.socket, RESPONSE_TIMEOUT).await
    }

    async fn inspected(&self, container: &str) -> Result<ContainerInspectResponse> {
        inspected(&self.client().await?, container).await
    }
}

async fn inspected(client: &Client, container: &str) -> Result<ContainerInspectResponse> {
    client
        .inspect_container(container, None::<InspectContainerOptions>)
        .await
        .map_err(failure::of_container)
}

/// Converts a response of the engine. `present` is the current run of that engine.
fn state_of(found: ContainerInspectResponse, present: &EngineRun) -> ContainerState {
    let networks = found
        .network_settings
        .and_then(|settings| settings.networks);
    let labels = found.config.and_then(|config| config.labels);
    let by_engine = present.has_followed(&EngineRun::of(networks.as_ref(), labels.as_ref()));
    match inspect::state(found.state.unwrap_or_default(), inspect::address(networks)) {
        ContainerState::Exited(exit) => ContainerState::Exited(Exit { by_engine, ..exit }),
        state @ (ContainerState::Created | ContainerState::Running { .. }) => state,
    }
}

#[async_trait]
impl Executor for Docker {
    async fn describe(&self) -> EngineDescription {
        self.query_description().await
    }

    fn volumes(&self) -> Option<&dyn crate::executor::volumes::VolumeStore> {
        Some(self)
    }

    fn images(&self) -> Option<&dyn crate::executor::images::ImageStore> {
        Some(self)
    }

    async fn resolve(
        &self,
        image: &str,
        login: Option<&RegistryCredentials>,
    ) -> std::result::Result<Resolution, ResolveError> {
        let client = self
            .client()
            .await
            .map_err(|error| ResolveError::Unknown(error.to_string()))?;
        image::resolve(&client, image, login).await
    }

    async fn check_login(
        &self,
        login: &RegistryCredentials,
    ) -> std::result::Result<Option<String>, CredentialsError> {
        auth::check(&self.options.socket, login).await
    }

    async fn fetch(
        &self,
        assignment: &Assignment,
        credentials: &dyn CredentialSource,
        progress: &(dyn Fn(String) + Send + Sync),
    ) -> Result<()> {
        let client = self.client().await?;
        let spec = &assignment.template.spec.container;
        if image::held(&client, spec).await?.is_some() {
            return Ok(());
        }
        let _pull = self
            .pulls
            .acquire()
            .await
            .map_err(|_closed| ExecutorError::Failed("stopping".to_owned()))?;
        let credentials = credentials.load().await;
        image::ensure(
            &client,
            spec,
            &RegistryAccess::attempts(&credentials),
            progress,
        )
        .await
        .map(drop)
    }

    async fn prepare(
        &self,
        assignment: &Assignment,
        progress: &(dyn Fn(String) + Send + Sync),
    ) -> Result<PreparedContainer> {
        self.create_container(assignment, progress).await
    }

    async fn start(&self, container: &ContainerId) -> Result<Option<IpAddr>> {
        self.start_container(container).await
    }

    async fn inspect(&self, container: &ContainerId) -> Result<ContainerState> {
        let client = self.client().await?;
        let found = inspected(&client, &container.0).await?;
        Ok(state_of(found, &EngineRun::present(&client).await?))
    }

    async fn wait(&self, container: &ContainerId) -> Result<Exit> {
        let client = self.client().await?;
        let mut exits =
            std::pin::pin!(client.wait_container(&container.0, None::<WaitContainerOptions>));
        let code = match exits.next().await {
            Some(Ok(exited)) => exited.status_code,
            // The client turns every exit code except 0 into an error.
            Some(Err(bollard::errors::Error::DockerContainerWaitError { code, .. })) => code,
            Some(Err(error)) => return Err(failure::of_container(error)),
            None => {
                return Err(ExecutorError::Unavailable(
                    "Docker Engine closed the connection".to_owned(),
                ));
            }
        };
        let code = i32::try_from(code).unwrap_or(-1);
        let found = match inspected(&client, &container.0).await {
            // The container was removed after its exit, for example by a clean-up of stopped
            // containers. SIGKILL is excluded because a forced removal kills the container first.
            Err(ExecutorError::Gone) if code != EXIT_SIGKILL => return Ok(Exit::new(code)),
            found => found?,
        };
        let limited = found
            .host_config
            .as_ref()
            .and_then(|config| config.memory)
            .is_some_and(|bytes| bytes > 0);
        match state_of(found, &EngineRun::present(&client).await?) {
            ContainerState::Exited(mut exit) => {
                if limited && exit.code == EXIT_SIGKILL && !exit.oom_killed {
                    exit.oom_killed = self.was_oom_killed(container).await?;
                }
                Ok(exit)
            }
            ContainerState::Created => Err(ExecutorError::Failed(
                "the container was never started".to_owned(),
            )),
            ContainerState::Running { .. } => Err(ExecutorError::Failed(
                "the container was started again by somebody else".to_owned(),
            )),
        }
    }

    async fn stop(&self, container: &ContainerId, grace: Duration) -> Result<()> {
        let grace_seconds = grace.as_millis().div_ceil(1000);
        let options = StopContainerOptions {
            t: Some(i32::try_from(grace_seconds).unwrap_or(i32::MAX)),
            signal: None,
        };
        let client = self
            .client()
            .await?
            .with_timeout(grace.saturating_add(STOP_MARGIN));
        let mut stopped = std::pin::pin!(client.stop_container(&container.0, Some(options)));
        if grace.subsec_nanos() > 0 {
            // The engine accepts only whole seconds, but a task that must not outlast its node's
            // lease may have less time left.
            if let Ok(stopped) = timeout(grace, &mut stopped).await {
                return stopped.map_err(failure::of_container);
            }
            let kill = KillContainerOptions {
                signal: "SIGKILL".to_owned(),
            };
            match client.kill_container(&container.0, Some(kill)).await {
                Err(error) if !failure::is_conflict(&error) && !failure::is_not_found(&error) => {
                    return Err(failure::of_container(error));
                }
                // The container has already exited.
                Ok(()) | Err(_) => {}
            }
        }
        stopped.await.map_err(failure::of_container)
    }

    async fn check_confinement(&self, assignment: &Assignment) -> Result<()> {
        networks::check_confinement(assignment, self.client().await?.client_version())
    }

    async fn remove(&self, container: &ContainerId) -> Result<()> {
        let client = self.client().await?;
        removal::remove(&client, container).await?;
        self.own_containers.remove(&container.0);
        if let Err(error) = self.remove_unused_ipc_holders(&client).await {
            tracing::warn!(%error, "cannot remove an idle container; the next removal tries again");
        }
        Ok(())
    }

    fn provide_idle_program(&self, program: fn() -> &'static [u8]) {
        self.idle_program.get_or_init(|| program);
    }

    async fn keep_networks(
        &self,
        networks: &BTreeSet<NetworkId>,
        connected: &BTreeSet<Connection>,
    ) -> Result<()> {
        let client = self.client().await?;
        networks::keep(&client, &self.options.identity, networks, connected).await
    }

    async fn foreign(&self, container: &str) -> Result<UnmanagedContainer> {
        self.inspect_unmanaged(container).await
    }

    async fn connect(&self, container: &str, network: &AssignedNetwork) -> Result<()> {
        self.join(container, network).await
    }

    async fn disconnect(&self, container: &str, network: NetworkId) -> Result<()> {
        self.part(container, network).await
    }

    fn recall(&self, containers: BTreeSet<ContainerId>) {
        self.own_containers.recalled.set(containers);
    }

    async fn list(&self) -> Result<Vec<FoundContainer>> {
        let Identity {
            cluster_id,
            node_id,
        } = self.options.identity;
        let labels = vec![
            format!("{}={cluster_id}", labels::CLUSTER),
            format!("{}={node_id}", labels::NODE),
        ];
        let options = ListContainersOptions {
            all: true,
            filters: Some(HashMap::from([("label".to_owned(), labels)])),
            ..ListContainersOptions::default()
        };
        drop(self.creating.write().await);
        // Read before the listing, which lacks containers that are created after it.
        let mut recorded = self.own_containers.all();
        let client = self.client().await?;
        let run = EngineRun::present(&client).await?;
        let summaries = client
            .list_containers(Some(options))
            .await
            .map_err(failure::of_engine)?;
        let renamed = self.own_containers.recalled.renamed_among(&summaries);
        let mut containers = Vec::with_capacity(summaries.len());
        for summary in summaries {
            let id = summary.id.as_deref().unwrap_or_default();
            if !recorded.remove(id) {
                if !ownership::is_listed_as_task(&summary) && !renamed.contains(id) {
                    continue;
                }
                self.own_containers.insert(id);
            }
            containers.extend(self.found(&client, &run, summary).await?);
        }
        for gone in recorded {
            self.own_containers.remove(&gone);
        }
        Ok(containers)
    }

    async fn exec(
        &self,
        container: &ContainerId,
        argv: &[String],
        timeout: Duration,
    ) -> Result<ExecOutput> {
        output::exec(&self.client().await?, container, argv, timeout).await
    }

    async fn network_owner(&self, container: &ContainerId) -> Result<Option<ContainerId>> {
        let config = self.inspected(&container.0).await?.host_config;
        let mode = config
            .and_then(|config| config.network_mode)
            .unwrap_or_default();
        Ok(mode
            .strip_prefix(create::SHARED_NETWORK)
            .map(|owner| ContainerId(owner.to_owned())))
    }

    async fn image_entrypoint(&self, container: &ContainerId) -> Result<Vec<String>> {
        let id = self.inspected(&container.0).await?.image;
        image::entrypoint(&self.client().await?, &id.unwrap_or_default()).await
    }

    async fn image_arguments(&self, container: &ContainerId) -> Result<Vec<String>> {
        let id = self.inspected(&container.0).await?.image;
        image::arguments(&self.client().await?, &id.unwrap_or_default()).await
    }

    async fn attach(
        &self,
        container: &ContainerId,
        command: CommandSpec,
    ) -> Result<AttachedCommand> {
        let client = self.client().await?;
        attach::attach(&self.options.socket, client, container, command).await
    }

    async fn written_bytes(&self, container: &ContainerId) -> Result<u64> {
        let client = self.client().await?;
        let options = InspectContainerOptions { size: true };
        let found = client.inspect_container(&container.0, Some(options)).await;
        let found = found.map_err(failure::of_container)?;
        let logs = found
            .log_path
            .and_then(|log| crate::volumes::measure(PathBuf::from(log).parent()?, 1_000));
        Ok(found.size_rw.unwrap_or(0).max(0).cast_unsigned() + logs.map_or(0, |size| size.bytes))
    }

    async fn process(&self, container: &ContainerId) -> Result<u32> {
        attach::process(self.inspected(&container.0).await?)
    }

    async fn lossy_log_directory(&self) -> Option<PathBuf> {
        containerd::data_root(self.client().await.ok()?.info().await.ok()?)
    }

    async fn log_file(&self, container: &ContainerId) -> Result<Option<PathBuf>> {
        let found = self.inspected(&container.0).await?;
        Ok(found.log_path.map(PathBuf::from))
    }

    fn logs(
        &self,
        container: &ContainerId,
        options: LogOptions,
    ) -> BoxStream<'static, Result<LogItem>> {
        let socket = self.options.socket.clone();
        let container = container.clone();
        let items = async move {
            match client::connect(&socket, RESPONSE_TIMEOUT).await {
                Ok(client) => logs::logs(client, container, options).boxed(),
                Err(error) => stream::once(std::future::ready(Err(error))).boxed(),
            }
        };
        stream::once(items).flatten().boxed()
    }
}

#[cfg(test)]
mod tests;
