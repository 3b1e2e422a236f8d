//! Opens a manager on its directory, or creates a cluster of one manager.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use muster_core::{command::Command, rejection::Rejection, state::CommandOutcome};
use muster_raft::{
    consensus::{self, Peer, Settings},
    platform::{Platform, disk::IfMissing},
    replica::ProposeError,
    replication::{Replication, ReplicationConfig},
    storage::{self, OpenedStorage},
};
use muster_types::{
    id::ClusterId,
    node::{NodeSpec, Role},
};
use tokio::{sync::Semaphore, task::JoinSet};
use tokio_util::sync::CancellationToken;

use super::{Manager, Start};
use crate::{
    bootstrap::Bootstrap,
    dispatcher::{reports, route_table::RouteTables, sessions::Sessions},
    handle::{Config, Handle},
    leader::{self, root_rotation},
    leases::Leases,
    membership::{attempts::Attempts, leaderless::LastCheck},
    streams::Streams,
};

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Storage(#[from] storage::OpenError),
    #[error(
        "the directory belongs to cluster {found}, this node to {expected}; choose another \
         directory with --data-dir, or leave that cluster first"
    )]
    OtherCluster {
        expected: ClusterId,
        found: ClusterId,
    },
    #[error("the cluster could not be created; run `muster init` again")]
    Bootstrap(#[source] ProposeError),
    #[error("the creation of the cluster was interrupted; run `muster init` again")]
    Unfinished,
    #[error("the manager could not start: {0}")]
    Failed(Arc<str>),
}

/// Raft id of the manager that bootstraps the cluster. No other manager creates a group.
const FIRST_RAFT_ID: u64 = 1;

impl Manager {
    /// Starts this manager on its directory, which is created or read as `begin` requires.
    pub fn open(
        config: Config,
        platform: Platform,
        begin: Start,
    ) -> BoxFuture<'static, Result<Self, OpenError>> {
        let opening = Self::open_within(config, platform.clone(), begin);
        Box::pin(platform.run(opening))
    }

    async fn open_within(
        config: Config,
        platform: Platform,
        begin: Start,
    ) -> Result<Self, OpenError> {
        let dir = storage::dir(&config.data_dir);
        let missing = match &begin {
            Start::Again => IfMissing::Fail,
            Start::Cluster(_) | Start::Member => IfMissing::Create,
        };
        let disk = platform.disk.clone();
        let opened = platform
            .disk
            .run(move || Ok(storage::open(&disk, &dir, missing)))
            .await;
        let opened = opened.map_err(|why| OpenError::Failed(why.to_string().into()))??;
        let settings = consensus::config(
            config.cluster_id.to_string(),
            platform.disk.snapshot_every(),
        );
        let manager = start(config, platform, settings, opened).await?;
        match manager.settle(begin).await {
            Ok(()) => Ok(manager),
            Err(why) => {
                let failure = manager.replication.failure.clone();
                manager.close().await;
                Err(failure.get().map_or(why, OpenError::Failed))
            }
        }
    }

    pub(super) async fn settle(&self, begin: Start) -> Result<(), OpenError> {
        match begin {
            Start::Cluster(bootstrap) => {
                self.initialise().await?;
                self.create_cluster(bootstrap).await?;
            }
            // A manager that other managers admitted waits for them, after a restart too.
            Start::Again if self.handle.config.raft_id != FIRST_RAFT_ID => {}
            Start::Again => {
                let is_initialized = self.replication.is_initialized().await;
                if !is_initialized.map_err(OpenError::Failed)? {
                    return Err(OpenError::Unfinished);
                }
            }
            Start::Member => {}
        }
        let expected = self.handle.config.cluster_id;
        match self
            .handle
            .replica
            .read(|state| state.cluster().map(|cluster| cluster.id))
        {
            Some(found) if found != expected => Err(OpenError::OtherCluster { expected, found }),
            // None: the entry that creates the cluster is in the log, but not known to be committed
            // yet.
            Some(_) | None => Ok(()),
        }
    }

    /// Makes this manager the only voter. Does nothing if it is a voter already.
    async fn initialise(&self) -> Result<(), OpenError> {
        let Config {
            raft_id,
            node_id,
            advertise_addr,
            ..
        } = &self.handle.config;
        let me = Peer {
            node_id: *node_id,
            address: advertise_addr.clone(),
        };
        self.replication
            .initialize(*raft_id, me)
            .await
            .map_err(OpenError::Failed)
    }

    async fn create_cluster(&self, bootstrap: Bootstrap) -> Result<(), OpenError> {
        let Config {
            cluster_id,
            node_id,
            advertise_addr,
            ..
        } = &self.handle.config;
        let command = Command::CreateCluster {
            id: *cluster_id,
            spec: bootstrap.spec,
            node_id: *node_id,
            node: NodeSpec {
                role: Role::Manager,
                ..NodeSpec::default()
            },
            address: advertise_addr.clone(),
            trust: bootstrap.trust,
        };
        match self.handle.replica.propose(command).await {
            Ok(
                CommandOutcome::Done { .. }
                | CommandOutcome::Partly { .. }
                | CommandOutcome::Rejected(Rejection::ClusterExists),
            ) => Ok(()),
            Ok(CommandOutcome::Rejected(why)) => Err(OpenError::Failed(why.to_string().into())),
            Err(why) => Err(OpenError::Bootstrap(why)),
        }
    }
}

pub(super) async fn start(
    config: Config,
    platform: Platform,
    settings: Arc<Settings>,
    opened: OpenedStorage,
) -> Result<Manager, OpenError> {
    let stop = CancellationToken::new();
    let mut tasks = JoinSet::new();
    let replication_config = ReplicationConfig {
        data_dir: config.data_dir.clone(),
        cluster_id: config.cluster_id,
        raft_id: config.raft_id,
        cluster_key: config.cluster_key.clone(),
        election_timeout: config.election_timeout,
        settings,
    };
    let replication = Replication::start(replication_config, &platform, opened, &mut tasks, &stop)
        .await
        .map_err(OpenError::Failed)?;
    let replica = replication.replica.clone();
    let leases = Leases::new(platform.clock.clone(), platform.slowdown.clone());
    let (reports, batching) = reports::new(replica.clone());
    let discovery = leader::discovery::Discovery {
        members: replication.members.clone(),
        replica: replica.clone(),
        leases: leases.clone(),
    };
    let leader = leader::Service::new(
        replica.clone(),
        leases.clone(),
        replication.clock.clone(),
        platform.random.clone(),
    );
    tasks.spawn(platform.run(batching.run(stop.clone())));
    tasks.spawn(platform.run(root_rotation::run(replica.clone(), stop.clone())));
    let sessions = Sessions::default();
    let image_volumes = leader::image_volumes::run(replica.clone(), sessions.clone(), stop.clone());
    tasks.spawn(platform.run(image_volumes));
    tasks.spawn(platform.run(leader::volumes::run(
        replica.clone(),
        sessions.clone(),
        stop.clone(),
    )));
    let deployer = leader::stacks::Deployer {
        replica: replica.clone(),
        leases: leases.clone(),
        sessions: sessions.clone(),
        platform: platform.clone(),
        wake: Arc::default(),
    };
    let deployments = Arc::clone(&deployer.wake);
    tasks.spawn(platform.run(deployer.run(stop.clone())));
    let runner = leader::operations::OperationRunner {
        replica: replica.clone(),
        leases: leases.clone(),
        sessions: sessions.clone(),
        platform: platform.clone(),
        host: Arc::clone(&config.preflight),
        cluster_key: config.cluster_key.clone(),
        wake: Arc::default(),
    };
    let operations = Arc::clone(&runner.wake);
    tasks.spawn(platform.run(runner.run(stop.clone())));
    let standbys = leader::standbys::StandbyKeeper {
        replica: replica.clone(),
        leases: leases.clone(),
        sessions: sessions.clone(),
        platform: platform.clone(),
        clock: replication.clock.clone(),
        operations: Arc::clone(&operations),
    };
    tasks.spawn(platform.run(standbys.run(stop.clone())));
    tasks.spawn(platform.run(leader.run(stop.clone())));
    tasks.spawn(platform.run(discovery.run(stop.clone())));
    let route_tables = Arc::new(RouteTables::new(config.cluster_key.clone()));
    let routes = leader::routes::RouteKeeper {
        replica: replica.clone(),
        leases: leases.clone(),
        sessions: sessions.clone(),
        platform: platform.clone(),
        tables: route_tables.clone(),
        account_turn: tokio::sync::Mutex::default(),
        challenge_turn: tokio::sync::Mutex::default(),
        node: config.node_id,
    };
    tasks.spawn(platform.run(routes.run(stop.clone())));
    let dismissed = replication.inbox.peers.dismissed();
    let handle = Handle {
        config,
        platform,
        inbox: replication.inbox.clone(),
        members: replication.members.clone(),
        succession: replication.succession.clone(),
        replica,
        quorum_contact: replication.quorum_contact.clone(),
        leases,
        reports,
        sessions,
        route_tables,
        node_copies: Arc::default(),
        attempts: Attempts::default(),
        last_check: LastCheck::default(),
        history: replication.history.clone(),
        audit: replication.audit.clone(),
        deployments,
        operations,
        latest: Arc::default(),
        access: Arc::default(),
        run_leases: Arc::default(),
        clones: Default::default(),
        manager_changes: Arc::new(Semaphore::new(1)),
        streams: Streams::default(),
    };
    tasks.spawn(handle.platform.run(loops_of(handle.clone(), stop.clone())));
    Ok(Manager {
        handle,
        replication,
        tasks,
        stop,
        dismissed,
    })
}

async fn loops_of(handle: Handle, stop: CancellationToken) {
    let starter = crate::leader::runs::RunStarter {
        replica: handle.replica.clone(),
        leases: handle.leases.clone(),
        platform: handle.platform.clone(),
        clients: Arc::clone(&handle.run_leases),
    };
    tokio::join!(
        starter.run(stop.clone()),
        crate::notifier::run(handle, stop)
    );
}
