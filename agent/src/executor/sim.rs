//! An executor whose containers exist only in memory, for tests, also of large clusters. It is
//! never the default.
//!
//! Entries in the environment of a container script its behaviour; see [`script`].
//!
//! A container that takes longer to stop than its grace period is killed and exits with 137. Images
//! whose names begin with `missing` do not exist. A container with an invalid entry is rejected so
//! that a misspelt script does not go unnoticed. The simulation uses tokio's clock, which a test
//! can sleep. [`Sim::set_engine`] makes the engine unavailable and available again, and can stop
//! the running containers as well.

mod command;
mod container;
mod inventory;
mod logs;
mod script;

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use async_trait::async_trait;
use container::Container;
use futures_util::stream::BoxStream;
use muster_types::{
    assignment::Assignment,
    id::TaskId,
    lock::MutexExt,
    node::EngineHealth,
    pin::{ImagePin, Resolution, ResolveError},
    registry::{CredentialsError, RegistryCredentials},
    resources::{NANO_CPUS_PER_CORE, Resources},
};
use script::Script;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{
    ContainerId, ContainerState, CredentialSource, EngineDescription, ExecOutput, Executor,
    ExecutorError, Exit, FoundContainer, Identity, LogItem, LogOptions, PreparedContainer, Result,
    command::{AttachedCommand, CommandSpec},
    inventory::Inventory,
};

/// Resources of a simulated host, large enough that unrelated tests never reach the limits.
const CORES: u64 = 64;
const MEMORY_BYTES: u64 = 256 << 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EngineState {
    Up,
    /// The engine does not respond, but its containers keep running.
    Away,
    /// The engine has stopped its containers and does not respond.
    Stopped,
}

#[derive(Debug)]
pub struct Sim {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    identity: Identity,
    engine: watch::Sender<EngineState>,
    containers: Mutex<BTreeMap<ContainerId, Container>>,
    /// Counts changes of all containers, to wake callers that wait for an exit.
    changed: watch::Sender<u64>,
    starts: Mutex<Vec<TaskId>>,
}

impl Inner {
    fn containers(&self) -> MutexGuard<'_, BTreeMap<ContainerId, Container>> {
        self.containers.locked()
    }

    fn up(&self) -> Result<()> {
        match *self.engine.borrow() {
            EngineState::Up => Ok(()),
            EngineState::Away | EngineState::Stopped => Err(ExecutorError::Unavailable(
                "the simulated engine is away".to_owned(),
            )),
        }
    }

    fn with<T>(&self, id: &ContainerId, work: impl FnOnce(&mut Container) -> T) -> Result<T> {
        self.up()?;
        let result = self
            .containers()
            .get_mut(id)
            .map(work)
            .ok_or(ExecutorError::Gone);
        self.changed.send_modify(|count| *count += 1);
        result
    }

    fn read<T>(&self, id: &ContainerId, work: impl FnOnce(&Container) -> T) -> Result<T> {
        self.up()?;
        self.containers()
            .get(id)
            .map(work)
            .ok_or(ExecutorError::Gone)
    }

    async fn wait(&self, id: &ContainerId) -> Result<Exit> {
        let mut changed = self.changed.subscribe();
        let mut engine = self.engine.subscribe();
        loop {
            let exits_at = match self.read(id, |c| (c.state(Instant::now()), c.exits_at()))? {
                (ContainerState::Exited(exit), _) => return Ok(exit),
                (ContainerState::Created, _) => {
                    return Err(ExecutorError::Failed(
                        "the container was never started".to_owned(),
                    ));
                }
                (ContainerState::Running { .. }, exits_at) => exits_at,
            };
            let end = async {
                match exits_at {
                    Some(at) => tokio::time::sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = end => {}
                _ = changed.changed() => {}
                _ = engine.changed() => {}
            }
        }
    }
}

impl Sim {
    #[must_use]
    pub fn new(identity: Identity) -> Self {
        Self {
            inner: Arc::new(Inner {
                identity,
                engine: watch::Sender::new(EngineState::Up),
                containers: Mutex::default(),
                changed: watch::Sender::new(0),
                starts: Mutex::default(),
            }),
        }
    }

    /// Changes the state of the engine. All calls fail as unavailable unless the engine is up,
    /// including calls that are already waiting.
    pub fn set_engine(&self, engine: EngineState) {
        if engine == EngineState::Stopped {
            let now = Instant::now();
            self.inner
                .containers()
                .values_mut()
                .for_each(|container| container.stop_with_engine(now));
        }
        self.inner.engine.send_replace(engine);
    }

    /// Returns the tasks whose containers were started, in the order of the starts. A task appears
    /// once for each start.
    #[must_use]
    pub fn starts(&self) -> Vec<TaskId> {
        self.inner.starts.locked().clone()
    }
}

fn millis(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

#[async_trait]
impl Executor for Sim {
    async fn describe(&self) -> EngineDescription {
        EngineDescription {
            name: "sim",
            version: env!("CARGO_PKG_VERSION").to_owned(),
            os: std::env::consts::OS.to_owned(),
            arch: std::env::consts::ARCH.to_owned(),
            resources: Resources {
                nano_cpus: CORES * NANO_CPUS_PER_CORE,
                memory_bytes: MEMORY_BYTES,
            },
            labels: BTreeMap::new(),
            health: match self.inner.up() {
                Ok(()) => EngineHealth::Ok,
                Err(error) => EngineHealth::Unavailable(error.into_reason()),
            },
            problems: Vec::new(),
        }
    }

    fn inventory(&self) -> Option<&dyn Inventory> {
        Some(self)
    }

    async fn resolve(
        &self,
        image: &str,
        _credentials: Option<&RegistryCredentials>,
    ) -> std::result::Result<Resolution, ResolveError> {
        self.inner
            .up()
            .map_err(|error| ResolveError::Unknown(error.to_string()))?;
        found(image).map_err(|error| ResolveError::Missing(error.to_string()))?;
        Ok(ImagePin::LocalId(format!("sha256:{:064x}", crc32fast::hash(image.as_bytes()))).into())
    }

    async fn check_login(
        &self,
        _credentials: &RegistryCredentials,
    ) -> std::result::Result<Option<String>, CredentialsError> {
        let why = "this host simulates its containers and queries no registry";
        Err(CredentialsError::Unknown(why.to_owned()))
    }

    async fn fetch(
        &self,
        assignment: &Assignment,
        _credentials: &dyn CredentialSource,
        progress: &(dyn Fn(String) + Send + Sync),
    ) -> Result<()> {
        self.inner.up()?;
        let script = Script::parse(&assignment.template.spec.container.env)
            .map_err(ExecutorError::Rejected)?;
        if script.fetch_ms > 0 {
            progress("fetching a simulated image".to_owned());
            sleep(millis(script.fetch_ms)).await;
        }
        self.inner.up()
    }

    async fn prepare(
        &self,
        assignment: &Assignment,
        progress: &(dyn Fn(String) + Send + Sync),
    ) -> Result<PreparedContainer> {
        self.inner.up()?;
        let spec = &assignment.template.spec.container;
        found(&spec.image)?;
        let script = Script::parse(&spec.env).map_err(ExecutorError::Rejected)?;
        progress("preparing a simulated container".to_owned());
        // The container exists before the response is sent, as in a real engine. A caller that is
        // cancelled midway leaves the container behind.
        let rest = millis(script.prepare_ms) / 2;
        sleep(rest).await;
        if let Some(why) = &script.prepare_error {
            return Err(ExecutorError::Rejected(why.clone()));
        }
        self.inner.up()?;
        let container = ContainerId(format!("sim-{}", assignment.task_id));
        self.inner
            .containers()
            .entry(container.clone())
            .or_insert_with(|| Container::new(assignment, script));
        sleep(rest).await;
        self.inner.up()?;
        Ok(PreparedContainer {
            container,
            image_health: None,
            anonymous_volumes: Vec::new(),
        })
    }

    async fn start(&self, id: &ContainerId) -> Result<Option<IpAddr>> {
        let script = self.inner.read(id, |container| container.script.clone())?;
        // As in `prepare`, the effect precedes the response: the container runs, and the response may
        // be lost.
        let rest = millis(script.start_ms) / 2;
        sleep(rest).await;
        if let Some(why) = script.start_error {
            return Err(ExecutorError::Rejected(why));
        }
        if let Some(why) = script.start_failure {
            return Err(ExecutorError::Failed(why));
        }
        let started = self.inner.with(id, |container| {
            container.start(Instant::now()).then_some(container.task_id)
        })?;
        if let Some(task) = started {
            self.inner.starts.locked().push(task);
        }
        sleep(rest).await;
        self.inner.up()?;
        Ok(script.address)
    }

    async fn inspect(&self, id: &ContainerId) -> Result<ContainerState> {
        self.inner
            .read(id, |container| container.state(Instant::now()))
    }

    async fn wait(&self, id: &ContainerId) -> Result<Exit> {
        self.inner.wait(id).await
    }

    async fn stop(&self, id: &ContainerId, grace: Duration) -> Result<()> {
        match self
            .inner
            .with(id, |container| container.stop(Instant::now(), grace))?
        {
            ContainerState::Created => Ok(()),
            ContainerState::Running { .. } | ContainerState::Exited(_) => {
                self.inner.wait(id).await.map(drop)
            }
        }
    }

    async fn remove(&self, id: &ContainerId) -> Result<()> {
        self.inner.up()?;
        self.inner.containers().remove(id);
        self.inner.changed.send_modify(|count| *count += 1);
        Ok(())
    }

    async fn list(&self) -> Result<Vec<FoundContainer>> {
        self.inner.up()?;
        let now = Instant::now();
        let found = |(id, container): (&ContainerId, &Container)| FoundContainer {
            container: id.clone(),
            task_id: container.task_id,
            fence: container.fence,
            state: container.state(now),
            isolation_grace: container.isolation_grace,
        };
        Ok(self.inner.containers().iter().map(found).collect())
    }

    async fn exec(
        &self,
        id: &ContainerId,
        argv: &[String],
        timeout: Duration,
    ) -> Result<ExecOutput> {
        if self
            .inner
            .read(id, |container| container.hangs(Instant::now()))?
        {
            sleep(timeout).await;
            return Err(ExecutorError::Failed(format!(
                "{} hangs as scripted",
                argv.join(" ")
            )));
        }
        let healthy = self
            .inner
            .read(id, |container| container.is_healthy(Instant::now()))?;
        let word = if healthy { "passes" } else { "fails" };
        Ok(ExecOutput {
            code: i64::from(!healthy),
            text: format!("{} {word} as scripted", argv.join(" ")),
        })
    }

    async fn attach(&self, id: &ContainerId, command: CommandSpec) -> Result<AttachedCommand> {
        let said = self.exec(id, &command.argv, Duration::MAX).await?;
        Ok(command::exited(said, &command))
    }

    async fn process(&self, id: &ContainerId) -> Result<u32> {
        self.inner.read(id, |_| ())?;
        Err(ExecutorError::Failed(
            "a simulated container has no process".to_owned(),
        ))
    }

    fn logs(&self, id: &ContainerId, options: LogOptions) -> BoxStream<'static, Result<LogItem>> {
        logs::read(&self.inner, id.clone(), &options)
    }
}

fn found(image: &str) -> Result<()> {
    if image.starts_with("missing") {
        return Err(ExecutorError::Rejected(format!(
            "image {image} is not found"
        )));
    }
    Ok(())
}
