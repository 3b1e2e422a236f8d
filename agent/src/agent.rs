//! The agent as a whole: its parts, and the order in which they start and stop. The parts know each
//! other only through the connections made here.
//!
//! Stopping the agent leaves every container as it is. The next agent over the same folder adopts
//! them.

mod handle;

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use tokio::{
    sync::{mpsc, watch},
    task::{JoinError, JoinSet},
};
use tokio_util::sync::CancellationToken;

pub use self::handle::{Handle, RemoveError, pass_to_network_process};
use crate::{
    api_sockets::ApiSockets,
    cleanup::ImageLedger,
    clock::{self, Clock, SystemClock},
    containers::Containers,
    description::Describer,
    dial::Dial,
    executor::{Executor, Found, Identity},
    files::Files,
    ingress::{self, Ingress},
    isolation::{
        Isolation,
        sentinel::{GuardCommand, Sentinel},
        stamp::Stamp,
    },
    networks::{self, NetworkList, Networks},
    roster::{self, Roster},
    routes::IngressList,
    session::{
        Sessions,
        known_managers::{KnownManagers, StoredManagers},
    },
    shutdown::HostShutdown,
    store::{
        self, Record, StoreError,
        kept::{self, Keeper, Kept},
    },
    task::Context,
};

/// Maximum number of changes of assignments that wait for the roster. The session merges further
/// ones, which costs the roster less than each of them would.
const DELTAS_MAX: usize = 4;

/// Files in the agent's folder.
const KNOWN_FILE: &str = "managers.json";
pub(crate) const ROUTES_FILE: &str = "ingress.json";
const NETWORKS_FILE: &str = "networks.json";
const IMAGES_FILE: &str = "images.json";

#[derive(Debug)]
pub struct Config {
    pub identity: Identity,
    pub data_dir: PathBuf,
    /// Addresses as `host:port`. These managers name others.
    pub managers: Vec<String>,
    /// Connects to managers and other nodes.
    pub dial: Arc<dyn Dial>,
    pub executor: Arc<dyn Executor>,
    /// Command for the process that stops tasks which must not run in isolation, if this process
    /// cannot. `None` if nothing that the executor runs outlasts this process.
    pub guard: Option<GuardCommand>,
    /// Command for the process that carries this node's networks. `None` if its containers are
    /// simulated.
    pub network: Option<muster_network::Command>,
    /// Folder in memory for secrets and configs. See [`crate::files_folder`].
    pub files: PathBuf,
    pub api_sockets: ApiSockets,
    /// IP address on which published ports are opened.
    pub ingress_ip: IpAddr,
    /// `None` if the containers are simulated, and exit with this process.
    pub ingress_process: Option<ingress::process::Config>,
    pub hostname: String,
    pub muster_version: String,
    /// Address at which other nodes reach this one, `host:port`. It is reported to the managers.
    pub advertise_addr: String,
}

#[derive(Debug, thiserror::Error)]
#[error("the agent's store cannot be opened: {reason}")]
pub struct OpenError {
    reason: String,
    #[source]
    source: Option<Box<dyn std::error::Error + Send + Sync>>,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "a part of the agent stopped unexpectedly; containers keep running, and a restarted daemon adopts them"
)]
pub struct RunError(#[source] Box<dyn std::error::Error + Send + Sync>);

/// Returns the addresses of the managers, `host:port` each, as last announced to the agent over
/// this folder. For callers that run no agent. Empty if the addresses were never written or cannot
/// be read. Blocking.
#[must_use]
pub fn known_managers(data_dir: &Path) -> Vec<String> {
    match kept::open::<StoredManagers>(data_dir, KNOWN_FILE) {
        Ok((known, _)) => known.get().managers,
        Err(error) => {
            tracing::warn!(%error, "cannot read the last known managers");
            Vec::new()
        }
    }
}

#[derive(Debug)]
pub struct Agent {
    executor: Arc<dyn Executor>,
    handle: Handle,
    ingress: Ingress,
    writers: Writers,
    network_process: Option<muster_network::Client>,
    network_support: networks::Support,
    sentinel: Sentinel,
    describer: Describer,
    census: watch::Sender<Option<Arc<Vec<Found>>>>,
    sessions: Sessions,
    roster: Roster,
}

/// The parts that write the agent's files.
#[derive(Debug)]
struct Writers {
    tasks: store::Writer,
    known: Keeper<StoredManagers>,
    routes: Keeper<IngressList>,
    networks: Keeper<NetworkList>,
    images: Keeper<ImageLedger>,
}

/// Data from an earlier agent over the same folder.
struct Remembered {
    store: store::Store,
    records: Vec<Record>,
    known: Kept<StoredManagers>,
    routes: Kept<IngressList>,
    networks: Kept<NetworkList>,
    images: Kept<ImageLedger>,
    writers: Writers,
    /// End of the node's lease, as time since boot. `None` if it is unknown or from another boot of
    /// the host.
    until: Option<Duration>,
}

impl Remembered {
    async fn read(data_dir: PathBuf) -> Result<Self, OpenError> {
        let read = move || {
            let (store, writer, records) = store::open(&data_dir)?;
            let (known, known_keeper) = kept::open(&data_dir, KNOWN_FILE)?;
            let (routes, routes_keeper) = kept::open(&data_dir, ROUTES_FILE)?;
            let (networks, networks_keeper) = kept::open(&data_dir, NETWORKS_FILE)?;
            let (images, images_keeper) = kept::open(&data_dir, IMAGES_FILE)?;
            let boot_id = clock::boot_id();
            let until = Stamp::read(&data_dir)
                .filter(|stamp| stamp.boot_id == boot_id)
                .map(|stamp| stamp.until);
            Ok(Self {
                store,
                records,
                known,
                routes,
                networks,
                images,
                writers: Writers {
                    tasks: writer,
                    known: known_keeper,
                    routes: routes_keeper,
                    networks: networks_keeper,
                    images: images_keeper,
                },
                until,
            })
        };
        let read: Result<Result<Self, StoreError>, JoinError> =
            tokio::task::spawn_blocking(read).await;
        match read {
            Ok(Ok(remembered)) => Ok(remembered),
            Ok(Err(error)) => {
                let source =
                    std::error::Error::source(&error).map(|cause| cause.to_string().into());
                Err(OpenError {
                    reason: error.to_string(),
                    source,
                })
            }
            Err(error) => Err(OpenError {
                reason: "reading it failed".to_owned(),
                source: Some(error.into()),
            }),
        }
    }
}

impl Agent {
    pub async fn open(config: Config) -> Result<Self, OpenError> {
        Self::open_with_clock(config, Arc::new(SystemClock)).await
    }

    /// Opens the agent with the given clock, which sets the times in statuses. For tests.
    pub async fn open_with_clock(config: Config, clock: Arc<dyn Clock>) -> Result<Self, OpenError> {
        let stored = Remembered::read(config.data_dir.clone()).await?;
        let (routes, kept_networks) = (stored.routes, stored.networks);
        let known_managers = KnownManagers::new(stored.known);
        let ingress = Ingress::open(ingress::Config {
            node: config.identity.node_id,
            dial: config.dial.clone(),
            ip: config.ingress_ip,
            removed_nodes: known_managers.removed.subscribe(),
            process: config.ingress_process,
        })
        .await;
        // The earlier ports stay open until a manager has spoken.
        ingress.handle().set(routes.get().services);
        let (census, census_seen) = watch::channel(None);
        let (store_problem, store_problem_seen) = watch::channel(None);
        let ((deltas, deltas_in), (leaves, leaves_in)) =
            (mpsc::channel(DELTAS_MAX), mpsc::channel(1));
        let (trouble, trouble_seen) = watch::channel(None);
        let mut network_support = networks::Support::begin(config.network.is_none()).await;
        let process = (config.network, config.data_dir.as_path());
        let (networks, network_process) =
            Networks::open(config.identity.node_id, kept_networks.get(), process);
        network_support.follow(networks.wanted());
        let describer = Describer::begin(
            config.executor.clone(),
            config.hostname,
            config.muster_version,
            ingress.handle().closed_ports(),
            store_problem_seen,
            network_support.watch(),
            networks.status(),
        )
        .await;
        let isolation = Isolation::new(clock.clone(), stored.until);
        let files = Files::new(config.files);
        let context = Context::new(
            config.executor.clone(),
            ingress.handle(),
            stored.store,
            clock,
            census_seen,
            isolation.clone(),
            (networks.clone(), files, config.api_sockets, stored.images),
        );
        let handle = Handle::new(
            config.data_dir.clone(),
            (ingress.handle(), Containers::new(&context, &known_managers)),
            (leaves, trouble_seen, describer.watch()),
            (&known_managers, networks),
            HostShutdown {
                state: context.shutdown.clone(),
                executor: config.executor.clone(),
                ingress: context.ingress.clone(),
                routes: routes.clone(),
            },
        );
        let sessions = Sessions {
            identity: config.identity,
            managers: config.managers,
            advertise_addr: config.advertise_addr,
            dial: config.dial,
            outbox: context.outbox.clone(),
            directory: context.directory.clone(),
            executor: config.executor.clone(),
            description: describer.watch(),
            closed_ports: ingress.handle().closed_ports(),
            deltas,
            known_managers,
            trouble,
            isolation: isolation.clone(),
            files: context.files.clone(),
            volumes: context.volumes.clone(),
            shutdown: context.shutdown.clone(),
        };
        let roster = Roster::new(
            Arc::new(context),
            stored.records,
            (routes, kept_networks),
            store_problem,
            deltas_in,
            leaves_in,
        );
        Ok(Self {
            executor: config.executor,
            handle,
            ingress,
            writers: stored.writers,
            network_process,
            network_support,
            sentinel: Sentinel {
                isolation,
                data_dir: config.data_dir,
                guard: config.guard,
            },
            describer,
            census,
            sessions,
            roster,
        })
    }

    #[must_use]
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Runs until `shutdown`. Containers keep running.
    pub async fn run(self, shutdown: CancellationToken) -> Result<(), RunError> {
        let stop = shutdown.child_token();
        let mut parts = JoinSet::new();
        parts.spawn(self.ingress.run(stop.clone()));
        let host_shutdown = self.handle.shutdown.state.begun.clone();
        parts.spawn(self.describer.run(stop.clone(), host_shutdown));
        parts.spawn(roster::take_census(
            self.executor.clone(),
            self.census,
            stop.clone(),
        ));
        parts.spawn(self.sessions.run(stop.clone()));
        parts.spawn(self.writers.known.run(stop.clone()));
        parts.spawn(self.writers.routes.run(stop.clone()));
        parts.spawn(self.writers.networks.run(stop.clone()));
        parts.spawn(self.writers.images.run(stop.clone()));
        parts.spawn(self.handle.containers.cleanup.clone().run(stop.clone()));
        parts.spawn(self.network_support.run(stop.clone()));
        if let Some(process) = self.network_process {
            let (executor, wanted) = (self.executor, process.wanted.clone());
            parts.spawn(networks::clean_up(executor, wanted, stop.clone()));
            parts.spawn(process.run(stop.clone()));
        }
        parts.spawn(self.sentinel.run(stop.clone()));
        // The writer ends when the last task that could still write something has ended.
        parts.spawn(self.writers.tasks.run());
        let mut broken = None;
        {
            let mut roster = std::pin::pin!(self.roster.run(stop.clone()));
            loop {
                tokio::select! {
                    ended = &mut roster => {
                        broken = broken.or(ended.err().map(|error| RunError(error.into())));
                        break;
                    }
                    Some(ended) = parts.join_next() => {
                        note(&mut broken, ended, &stop);
                    }
                }
            }
        }
        stop.cancel();
        while let Some(ended) = parts.join_next().await {
            note(&mut broken, ended, &stop);
        }
        broken.map_or(Ok(()), Err)
    }
}

/// Stops all parts if one of them panicked.
fn note(broken: &mut Option<RunError>, ended: Result<(), JoinError>, stop: &CancellationToken) {
    if let Err(error) = ended {
        stop.cancel();
        broken.get_or_insert_with(|| RunError(error.into()));
    }
}
