//! An executor that runs containers itself, without Docker Engine.
//!
//! [`muster_engine`] runs the containers and [`muster_images`] has their images. This module turns tasks
//! into containers, and gives those without a network of the cluster a place on the node's own bridge.
//! Containers outlive the daemon. Everything that the next daemon needs to know is in their directories.

mod commands;
mod define;
mod images;
mod inventory;
mod journal;
mod logs;
mod migrate;
mod mounts;
mod outside;
mod privileges;
mod running;
mod volumes;

use std::{
    io,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::{Arc, RwLock},
    time::Duration,
};

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use muster_engine::{Containers, Network, OwnBinary, State};
use muster_images::{Store, UnpackCommand};
use muster_process::OWN_BINARY;
use muster_types::{
    assignment::Assignment,
    network::AssignedNetwork,
    node::EngineHealth,
    pin::{Resolution, ResolveError},
    registry::{CredentialsError, RegistryCredentials},
    resources::{NANO_CPUS_PER_CORE, Resources},
};
use tokio::sync::{OnceCell, Semaphore};

pub use muster_engine::{apparmor, host};
pub use muster_images::{Config as ImageConfig, check_host_roots};

pub use self::images::declarations;
pub(super) use self::images::remote_declarations;
use self::journal::Journal;
use super::{
    ContainerId, ContainerState, CredentialSource, EngineDescription, ExecOutput, Executor,
    ExecutorError, Exit, FoundContainer, Identity, LogItem, LogOptions, PreparedContainer,
    RegistryAccess, Result, UnmanagedContainer,
    command::{AttachedCommand, CommandSpec},
    images::ImageStore,
    inventory::Inventory,
    labels,
};
use outside::ExternalNetwork;
use volumes::Volumes;

/// Maximum number of concurrent image pulls. Each pull fetches several layers at a time.
const PULLS_MAX: usize = 4;

/// Finds out whether this host can run containers with their files in `dir`. The error is a sentence
/// with the remedy.
pub async fn check(dir: &Path) -> std::result::Result<(), String> {
    let containers = Containers::open(dir.join("containers"));
    let containers = containers.map_err(|error| of_disk(error).into_reason())?;
    running::check(Path::new(OWN_BINARY), &containers).await
}

#[derive(Clone, Debug)]
pub struct Options {
    pub identity: Identity,
    /// Directory for images, volumes and containers.
    pub dir: PathBuf,
    /// Directory in memory with the secrets and configs of tasks.
    pub files: PathBuf,
}

/// Cheap to clone.
#[derive(Clone, Debug)]
pub struct EmbeddedExecutor(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    options: Options,
    containers: Containers,
    images: Store,
    volumes: Volumes,
    /// Held to write while a volume is removed, and to read while a container gets its volumes.
    volume_users: RwLock<()>,
    journal: Journal,
    binary: OwnBinary,
    outside: ExternalNetwork,
    pulls: Semaphore,
    /// Set once this host has turned out to be able to run containers.
    ability: OnceCell<()>,
}

impl EmbeddedExecutor {
    /// Opens the engine for the daemon, which takes care of what an earlier one has left. Needs
    /// Tokio's runtime.
    pub fn open(options: Options) -> io::Result<Self> {
        let engine = Self::attach(options)?;
        // The kernel may have the rules of another version.
        if apparmor::is_enabled()
            && let Err(error) = apparmor::replace()
        {
            tracing::warn!(%error, "cannot load the AppArmor profile");
        }
        engine.0.containers.sweep()?;
        engine.0.volumes.sweep()?;
        engine.0.outside.take_over(&engine.0.containers)?;
        engine.0.outside.keep_up();
        for id in engine.0.containers.ids()? {
            if let Ok(Some(definition)) = engine.0.containers.definition(&id) {
                let has_exited = matches!(engine.0.state(&id), Ok(State::Exited(_)));
                engine.0.journal.add(&definition, has_exited);
            }
        }
        Ok(engine)
    }

    /// Opens the engine for another process, which manages containers only.
    pub fn attach(options: Options) -> io::Result<Self> {
        let dir = &options.dir;
        let binary = OwnBinary::protect(dir)?;
        Ok(Self(Arc::new(Inner {
            containers: Containers::open(dir.join("containers"))?,
            images: open_images(dir.join("images"))?,
            volumes: Volumes::open(dir.join("volumes"))?,
            volume_users: RwLock::new(()),
            journal: Journal::new(),
            binary,
            outside: ExternalNetwork::new(options.identity),
            pulls: Semaphore::new(PULLS_MAX),
            ability: OnceCell::new(),
            options,
        })))
    }

    async fn check(&self) -> std::result::Result<(), String> {
        running::check(&self.0.binary.path(), &self.0.containers).await
    }

    /// Does work that blocks, such as the use of files.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Inner) -> T + Send + 'static,
    ) -> Result<T> {
        let inner = Arc::clone(&self.0);
        let done = tokio::task::spawn_blocking(move || work(&inner)).await;
        done.map_err(|error| ExecutorError::Failed(format!("the work was interrupted: {error}")))
    }

    async fn state(&self, container: &ContainerId) -> Result<State> {
        let id = container.0.clone();
        self.blocking(move |inner| inner.state(&id)).await?
    }
}

impl Inner {
    fn state(&self, id: &str) -> Result<State> {
        if !self.containers.dir(id).exists() {
            return Err(ExecutorError::Gone);
        }
        self.containers.state(id).map_err(of_engine)
    }

    /// Returns the container if it belongs to this node.
    fn found(&self, id: &str) -> Result<Option<FoundContainer>> {
        let definition = self.containers.definition(id).map_err(of_disk)?;
        let Some(definition) = definition else {
            return Ok(None);
        };
        let label = |name: &str| definition.labels.get(name);
        let Some((task_id, fence)) = labels::owner(&self.options.identity, label) else {
            return Ok(None);
        };
        let state = match self.state(id) {
            Err(ExecutorError::Gone) => return Ok(None),
            state => state?,
        };
        Ok(Some(FoundContainer {
            container: ContainerId(id.to_owned()),
            task_id,
            fence,
            state: container_state(state, define::address(&definition)),
            isolation_grace: labels::read_isolation_grace(label),
        }))
    }
}

pub(super) fn open_images(dir: PathBuf) -> io::Result<Store> {
    let child = UnpackCommand {
        program: OWN_BINARY.into(),
        args: vec![muster_images::PROCESS.into()],
    };
    Store::open(dir, child)
}

fn of_engine(error: muster_engine::Error) -> ExecutorError {
    match error {
        muster_engine::Error::Rejected(why) => ExecutorError::Rejected(why),
        muster_engine::Error::Failed(why) => ExecutorError::Failed(why),
    }
}

fn of_disk(error: io::Error) -> ExecutorError {
    let message = format!("cannot use the engine's directory: {error}");
    // This is the fault of no task, and no task fails for it.
    if error.kind() == io::ErrorKind::ReadOnlyFilesystem {
        return ExecutorError::Unavailable(message);
    }
    ExecutorError::Failed(message)
}

fn container_state(state: State, address: Option<IpAddr>) -> ContainerState {
    match state {
        State::Created | State::Starting => ContainerState::Created,
        State::Running(_) => ContainerState::Running { address },
        State::Exited(exit) => ContainerState::Exited(exit_of(exit)),
    }
}

fn exit_of(exit: muster_engine::Exit) -> Exit {
    Exit {
        code: exit.code,
        oom_killed: exit.oom_killed,
        error: exit.error,
        // The agent knows which stops it has requested.
        by_engine: exit.lost.is_some() || exit.was_stopped,
    }
}

fn no_foreign() -> ExecutorError {
    ExecutorError::Rejected(
        "this host has no containers but those of services; with Docker Engine \
         (`muster daemon --engine docker`), it can connect others"
            .to_owned(),
    )
}

#[async_trait]
impl Executor for EmbeddedExecutor {
    async fn describe(&self) -> EngineDescription {
        let memory = nix::sys::sysinfo::sysinfo().map_or(0, |host| host.ram_total());
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let health = match self.0.ability.get_or_try_init(|| self.check()).await {
            Ok(()) => EngineHealth::Ok,
            Err(why) => EngineHealth::Unavailable(why),
        };
        EngineDescription {
            name: "embedded",
            version: env!("CARGO_PKG_VERSION").to_owned(),
            os: std::env::consts::OS.to_owned(),
            arch: std::env::consts::ARCH.to_owned(),
            resources: Resources {
                nano_cpus: u64::try_from(cores).unwrap_or(1) * NANO_CPUS_PER_CORE,
                memory_bytes: memory,
            },
            labels: Default::default(),
            health,
            problems: (host::Controllers::of_host().problems().into_iter())
                .chain(self.0.outside.problem())
                .collect(),
        }
    }

    fn volumes(&self) -> Option<&dyn super::volumes::VolumeStore> {
        Some(self)
    }

    fn images(&self) -> Option<&dyn ImageStore> {
        Some(self)
    }

    fn inventory(&self) -> Option<&dyn Inventory> {
        Some(self)
    }

    async fn resolve(
        &self,
        image: &str,
        login: Option<&RegistryCredentials>,
    ) -> std::result::Result<Resolution, ResolveError> {
        images::resolve(&self.0.images, image, login).await
    }

    async fn check_login(
        &self,
        login: &RegistryCredentials,
    ) -> std::result::Result<Option<String>, CredentialsError> {
        images::check_login(&self.0.images, login).await
    }

    async fn fetch(
        &self,
        assignment: &Assignment,
        credentials: &dyn CredentialSource,
        progress: &(dyn Fn(String) + Send + Sync),
    ) -> Result<()> {
        let spec = &assignment.template.spec.container;
        if images::held(&self.0.images, spec).is_some() {
            return Ok(());
        }
        let _pull = self
            .0
            .pulls
            .acquire()
            .await
            .map_err(|_closed| ExecutorError::Failed("stopping".to_owned()))?;
        self.make_space().await?;
        let credentials = credentials.load().await;
        images::pull(
            &self.0.images,
            spec,
            &RegistryAccess::attempts(&credentials),
            progress,
        )
        .await
    }

    async fn prepare(
        &self,
        assignment: &Assignment,
        progress: &(dyn Fn(String) + Send + Sync),
    ) -> Result<PreparedContainer> {
        super::check(assignment)?;
        let spec = &assignment.template.spec.container;
        let image = match images::held(&self.0.images, spec) {
            Some(image) => image,
            None => {
                // The next try fetches it with its credentials.
                let access =
                    RegistryAccess::Unknown("the image was removed after it had been fetched");
                images::pull(&self.0.images, spec, &[access], progress).await?;
                images::held(&self.0.images, spec).ok_or_else(|| images::vanished(spec))?
            }
        };
        let image_health = image.config.healthcheck.as_ref().and_then(images::health);
        progress("creating the container".to_owned());
        let anonymous_volumes = super::anonymous_volumes(assignment, &image.config.volumes);
        self.create(assignment, image).await?;
        Ok(PreparedContainer {
            container: ContainerId(assignment.task_id.to_string()),
            image_health,
            anonymous_volumes,
        })
    }

    async fn start(&self, container: &ContainerId) -> Result<Option<IpAddr>> {
        // The host may have booted since the preparation. A container that needs the profile fails without it.
        if apparmor::is_enabled() {
            drop(self.blocking(|_| apparmor::load()).await?);
        }
        self.run(container).await
    }

    async fn inspect(&self, container: &ContainerId) -> Result<ContainerState> {
        let id = container.0.clone();
        let found = self.blocking(move |inner| inner.found(&id)).await??;
        found.map(|found| found.state).ok_or(ExecutorError::Gone)
    }

    async fn wait(&self, container: &ContainerId) -> Result<Exit> {
        self.wait_for_exit(container).await
    }

    async fn stop(&self, container: &ContainerId, grace: Duration) -> Result<()> {
        self.halt(container, grace).await
    }

    async fn remove(&self, container: &ContainerId) -> Result<()> {
        let id = container.0.clone();
        let removed = self.blocking(move |inner| inner.containers.remove(&id));
        removed.await?.map_err(of_engine)?;
        self.0.outside.release(&container.0).await;
        self.0.journal.removed(&container.0);
        Ok(())
    }

    async fn leave(&self) -> Result<()> {
        muster_engine::remove_parent();
        self.0.outside.remove().await
    }

    async fn foreign(&self, _container: &str) -> Result<UnmanagedContainer> {
        Err(no_foreign())
    }

    async fn connect(&self, _container: &str, _network: &AssignedNetwork) -> Result<()> {
        Err(no_foreign())
    }

    async fn list(&self) -> Result<Vec<FoundContainer>> {
        let listed = self.blocking(|inner| {
            let ids = inner.containers.ids().map_err(of_disk)?;
            let found = ids.iter().map(|id| inner.found(id));
            found.filter_map(Result::transpose).collect()
        });
        listed.await?
    }

    async fn exec(
        &self,
        container: &ContainerId,
        argv: &[String],
        timeout: Duration,
    ) -> Result<ExecOutput> {
        self.output_of(container, argv, timeout).await
    }

    async fn network_owner(&self, container: &ContainerId) -> Result<Option<ContainerId>> {
        let id = container.0.clone();
        let read = self.blocking(move |inner| inner.containers.definition(&id));
        Ok(
            match read
                .await?
                .map_err(of_disk)?
                .ok_or(ExecutorError::Gone)?
                .network
            {
                Network::Shared(owner) => Some(ContainerId(owner)),
                Network::Host | Network::Own(_) => None,
            },
        )
    }

    async fn image_entrypoint(&self, container: &ContainerId) -> Result<Vec<String>> {
        let id = container.0.clone();
        let read = self.blocking(move |inner| {
            let definition = inner.containers.definition(&id).map_err(of_disk)?;
            let image =
                definition.and_then(|found| inner.images.find(found.labels.get(define::IMAGE)?));
            Ok(image.ok_or(ExecutorError::Gone)?.config.entrypoint)
        });
        read.await?
    }

    async fn image_arguments(&self, container: &ContainerId) -> Result<Vec<String>> {
        let id = container.0.clone();
        let read = self.blocking(move |inner| {
            let definition = inner.containers.definition(&id).map_err(of_disk)?;
            let image =
                definition.and_then(|found| inner.images.find(found.labels.get(define::IMAGE)?));
            Ok(image.ok_or(ExecutorError::Gone)?.config.cmd)
        });
        read.await?
    }

    async fn attach(
        &self,
        container: &ContainerId,
        command: CommandSpec,
    ) -> Result<AttachedCommand> {
        self.command(container, command, None).await
    }

    async fn written_bytes(&self, container: &ContainerId) -> Result<u64> {
        // Its root is mounted only in the container's own namespace.
        let dir = self.0.containers.dir(&container.0);
        self.blocking(move |_| {
            crate::volumes::measure(&dir, usize::MAX).map_or(0, |size| size.allocated_bytes)
        })
        .await
    }

    async fn process(&self, container: &ContainerId) -> Result<u32> {
        match self.state(container).await? {
            State::Running(started) => Ok(started.process),
            State::Created | State::Starting | State::Exited(_) => Err(ExecutorError::Failed(
                "the container does not run".to_owned(),
            )),
        }
    }

    async fn log_file(&self, container: &ContainerId) -> Result<Option<std::path::PathBuf>> {
        Ok(Some(muster_engine::newest_log(
            &self.0.containers.dir(&container.0),
        )))
    }

    fn logs(
        &self,
        container: &ContainerId,
        options: LogOptions,
    ) -> BoxStream<'static, Result<LogItem>> {
        logs::logs(self.clone(), container.clone(), options)
    }
}
