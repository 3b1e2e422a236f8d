//! The agent as a whole: its parts, and the order in which they start and stop. The parts know each
//! other only through the connections made here.
//!
//! Stopping the agent leaves every container as it is. The next agent over the same directory adopts
//! them.

mod handle;

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::future::BoxFuture;
use muster_types::route::table::SecretString;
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
    description::NodeDescriber,
    dial::Dial,
    executor::{Executor, FoundContainer, Identity},
    fence::{FenceFiles, FenceKeeper},
    files::Files,
    ingress::{self, Ingress},
    isolation::{Isolation, sentinel::Sentinel, stamp::LeaseStamp},
    log_sink::{LogShipper, SinkContext, SinkProgress},
    monitor::HostMonitor,
    networks::{self, NetworkList, Networks},
    roster::{self, Roster},
    route_table::{NodeRoutes, StoredRouteTable},
    routes::IngressList,
    session::{
        Sessions,
        known_managers::{KnownManagers, StoredManagers},
    },
    shutdown::HostShutdown,
    store::{
        self, Record, StoreError,
        kept::{self, PersistedValue, ValueWriter},
    },
    task::Context,
    volumes::{StandbyHost, Standbys, VolumeJobs},
};

/// Maximum number of changes of assignments that wait for the roster. The session merges further
/// ones, which costs the roster less than each of them would.
const DELTAS_MAX: usize = 4;

/// Files in the agent's directory.
const KNOWN_FILE: &str = "managers.json";
pub(crate) const ROUTES_FILE: &str = "ingress.json";
const ROUTE_TABLE_FILE: &str = "routes.json";
const NETWORKS_FILE: &str = "networks.json";
const IMAGES_FILE: &str = "images.json";
const LOG_SINK_FILE: &str = "log-sink.json";
const LOG_BUFFER_DIR: &str = "log-sink";

#[derive(Debug)]
pub struct Config {
    pub identity: Identity,
    /// The node's private key. It protects the keys of the routes on disk.
    pub node_key: SecretString,
    pub data_dir: PathBuf,
    /// Directory for the markers of volumes on paths and devices. It outlives memberships, as their data does.
    pub host_volumes_dir: PathBuf,
    /// Addresses as `host:port`. These managers name others.
    pub managers: Vec<String>,
    /// Connects to managers and other nodes.
    pub dial: Arc<dyn Dial>,
    pub executor: Arc<dyn Executor>,
    /// Command for the process that stops tasks which must not run in isolation, if this process
    /// cannot. `None` if nothing that the executor runs outlasts this process.
    pub guard: Option<muster_process::Command>,
    /// Command for the process that carries this node's networks. `None` if its containers are
    /// simulated.
    pub network: Option<muster_process::Command>,
    /// Directory in memory for secrets and configs. See [`crate::files_dir`].
    pub files: PathBuf,
    pub api_sockets: ApiSockets,
    /// IP addresses on which published ports are opened.
    pub ingress_ips: Vec<IpAddr>,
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
/// this directory. For callers that run no agent. Empty if the addresses were never written or cannot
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
    writers: StoreWriters,
    network_process: Option<muster_network::Client>,
    network_support: networks::NetworkSupport,
    sentinel: Sentinel,
    fence_keeper: FenceKeeper,
    describer: NodeDescriber,
    monitor: HostMonitor,
    log_shipper: LogShipper,
    census: watch::Sender<Option<Arc<Vec<FoundContainer>>>>,
    sessions: Sessions,
    roster: Roster,
}

/// The parts that write the agent's files.
#[derive(Debug)]
struct StoreWriters {
    tasks: store::Writer,
    known: ValueWriter<StoredManagers>,
    routes: ValueWriter<IngressList>,
    route_table: ValueWriter<StoredRouteTable>,
    networks: ValueWriter<NetworkList>,
    images: ValueWriter<ImageLedger>,
    log_sink: ValueWriter<SinkProgress>,
}

/// Data from an earlier agent over the same directory.
struct RestoredState {
    store: store::Store,
    records: Vec<Record>,
    known: PersistedValue<StoredManagers>,
    routes: PersistedValue<IngressList>,
    route_table: PersistedValue<StoredRouteTable>,
    networks: PersistedValue<NetworkList>,
    images: PersistedValue<ImageLedger>,
    log_sink: PersistedValue<SinkProgress>,
    fence: FenceFiles,
    writers: StoreWriters,
    /// Expiry of the node's lease, as time since boot. `None` if it is unknown or from another boot of
    /// the host.
    until: Option<Duration>,
}

impl RestoredState {
    async fn read(data_dir: PathBuf) -> Result<Self, OpenError> {
        let read = move || {
            let (store, writer, records) = store::open(&data_dir)?;
            let (known, known_keeper) = kept::open(&data_dir, KNOWN_FILE)?;
            let (routes, routes_keeper) = kept::open(&data_dir, ROUTES_FILE)?;
            let (route_table, route_table_keeper) = kept::open(&data_dir, ROUTE_TABLE_FILE)?;
            let (networks, networks_keeper) = kept::open(&data_dir, NETWORKS_FILE)?;
            let (images, images_keeper) = kept::open(&data_dir, IMAGES_FILE)?;
            let (log_sink, log_sink_keeper) = kept::open(&data_dir, LOG_SINK_FILE)?;
            let boot_id = clock::boot_id();
            let until = LeaseStamp::read(&data_dir)
                .filter(|stamp| stamp.boot_id == boot_id)
                .map(|stamp| stamp.until);
            Ok(Self {
                store,
                records,
                known,
                routes,
                route_table,
                networks,
                images,
                log_sink,
                fence: FenceFiles::open(&data_dir)?,
                writers: StoreWriters {
                    log_sink: log_sink_keeper,
                    tasks: writer,
                    known: known_keeper,
                    routes: routes_keeper,
                    route_table: route_table_keeper,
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
    pub fn open(config: Config) -> BoxFuture<'static, Result<Self, OpenError>> {
        Box::pin(Self::open_with_clock(config, Arc::new(SystemClock)))
    }

    /// Opens the agent with the given clock, which sets the times in statuses. For tests.
    pub async fn open_with_clock(config: Config, clock: Arc<dyn Clock>) -> Result<Self, OpenError> {
        let stored = RestoredState::read(config.data_dir.clone()).await?;
        config.executor.recall(Record::containers(&stored.records));
        let routes = stored.routes;
        let kept_networks = stored.networks;
        let known_managers = KnownManagers::new(stored.known);
        let ingress = Ingress::open(ingress::Config {
            node: config.identity.node_id,
            dial: config.dial.clone(),
            ips: config.ingress_ips.clone(),
            removed_nodes: known_managers.removed.subscribe(),
            process: config.ingress_process,
        })
        .await;
        // The earlier ports stay open until a manager has spoken.
        ingress.handle().set(routes.get().into_services());
        let (census, census_seen) = watch::channel(None);
        let (store_problem, store_problem_seen) = watch::channel(None);
        let (deltas, deltas_in) = mpsc::channel(DELTAS_MAX);
        let (leaves, leaves_in) = mpsc::channel(1);
        let (session_problem, session_problem_seen) = watch::channel(None);
        let mut network_support = networks::NetworkSupport::begin(config.network.is_none()).await;
        let (networks, network_process) = Networks::open(
            config.identity.node_id,
            kept_networks.get(),
            config.network,
            &config.data_dir,
        );
        network_support.follow(networks.wanted());
        let mut describer = NodeDescriber::begin(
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
            (
                networks.clone(),
                files,
                config.api_sockets,
                stored.images,
                config.host_volumes_dir,
            ),
        );
        stored.fence.restore(&context.fence);
        let fence_keeper = FenceKeeper {
            fence: context.fence.clone(),
            files: stored.fence,
            executor: config.executor.clone(),
            directory: context.directory.clone(),
            freezes: context.volumes.freezes.clone(),
            dial: config.dial.clone(),
            guard: config.guard.clone(),
        };
        describer.missing_paths = context.volumes.missing.clone();
        let handle = Handle::new(
            config.data_dir.clone(),
            (ingress.handle(), Containers::new(&context, &known_managers)),
            (leaves, session_problem_seen, describer.watch()),
            (&known_managers, networks),
            HostShutdown {
                state: context.shutdown.clone(),
                executor: config.executor.clone(),
                ingress: context.ingress.clone(),
                routes: routes.clone(),
            },
            context.parents.clone(),
        );
        let monitor = HostMonitor {
            volumes: context.volumes.clone(),
            confinement: context.confinement.clone(),
            link: describer.monitor.clone(),
            deadlines: context.deadlines.clone(),
            agent: handle.clone(),
            executor: config.executor.clone(),
            directory: context.directory.clone(),
            networks: context.networks.clone(),
            dial: config.dial.clone(),
        };
        context.directory.sink_readers.expect_setting();
        let log_shipper = LogShipper {
            link: monitor.link.clone(),
            context: SinkContext {
                executor: config.executor.clone(),
                directory: context.directory.clone(),
                clock: context.clock.clone(),
                host: handle.description().hostname,
            },
            buffer_dir: config.data_dir.join(LOG_BUFFER_DIR),
            stored: stored.log_sink,
        };
        let sessions = Sessions {
            monitor: monitor.link.clone(),
            grace: Default::default(),
            routes: NodeRoutes::restore(ingress.handle(), stored.route_table, config.node_key),
            volume_jobs: VolumeJobs::new(
                context.volumes.clone(),
                context.cleanup.clone(),
                config.dial.clone(),
                config.data_dir.clone(),
            ),
            standbys: Standbys::open(StandbyHost {
                node: config.identity.node_id,
                volumes: context.volumes.clone(),
                images: context.cleanup.clone(),
                fence: context.fence.clone(),
                dial: config.dial.clone(),
                agent_dir: config.data_dir.clone(),
            }),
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
            session_problem,
            isolation: isolation.clone(),
            fence: context.fence.clone(),
            files: context.files.clone(),
            volumes: context.volumes.clone(),
            shutdown: context.shutdown.clone(),
        };
        let roster = Roster::new(
            Arc::new(context),
            stored.records,
            routes,
            kept_networks,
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
            fence_keeper,
            describer,
            monitor,
            log_shipper,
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
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), RunError>> {
        Box::pin(self.run_parts(shutdown))
    }

    async fn run_parts(self, shutdown: CancellationToken) -> Result<(), RunError> {
        let stop = shutdown.child_token();
        let mut parts = JoinSet::new();
        parts.spawn(self.fence_keeper.run(stop.clone()));
        parts.spawn(self.ingress.run(stop.clone()));
        let host_shutdown = self.handle.shutdown.state.begun.clone();
        parts.spawn(self.describer.run(stop.clone(), host_shutdown));
        parts.spawn(roster::take_census(
            self.executor.clone(),
            self.census,
            stop.clone(),
        ));
        parts.spawn(self.monitor.run(stop.clone()));
        parts.spawn(self.log_shipper.run(self.writers.log_sink, stop.clone()));
        parts.spawn(self.sessions.standbys.clone().run(stop.clone()));
        parts.spawn(self.sessions.run(stop.clone()));
        parts.spawn(self.writers.known.run(stop.clone()));
        parts.spawn(self.writers.routes.run(stop.clone()));
        parts.spawn(self.writers.route_table.run(stop.clone()));
        parts.spawn(self.writers.networks.run(stop.clone()));
        parts.spawn(self.writers.images.run(stop.clone()));
        parts.spawn(self.handle.containers.cleanup.clone().run(stop.clone()));
        parts.spawn(self.network_support.run(stop.clone()));
        if let Some(process) = self.network_process {
            let executor = self.executor;
            let wanted = process.wanted.clone();
            parts.spawn(networks::clean_up(executor, wanted, stop.clone()));
            parts.spawn(process.run(stop.clone()));
        }
        parts.spawn(self.sentinel.run(stop.clone()));
        // The writer exits when the last task that could still write something has exited.
        parts.spawn(self.writers.tasks.run());
        let mut broken = None;
        {
            let mut roster = std::pin::pin!(self.roster.run(stop.clone()));
            loop {
                tokio::select! {
                    exited = &mut roster => {
                        broken = broken.or(exited.err().map(|error| RunError(error.into())));
                        break;
                    }
                    Some(exited) = parts.join_next() => {
                        note(&mut broken, exited, &stop);
                    }
                }
            }
        }
        stop.cancel();
        while let Some(exited) = parts.join_next().await {
            note(&mut broken, exited, &stop);
        }
        broken.map_or(Ok(()), Err)
    }
}

/// Stops all parts if one of them panicked.
fn note(broken: &mut Option<RunError>, exited: Result<(), JoinError>, stop: &CancellationToken) {
    if let Err(error) = exited {
        stop.cancel();
        broken.get_or_insert_with(|| RunError(error.into()));
    }
}
