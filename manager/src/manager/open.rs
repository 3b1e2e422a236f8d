//! Opens a manager on its directory, or creates a cluster of one manager.

use std::{collections::BTreeMap, sync::Arc};

use muster_core::{command::Command, rejection::Rejection, state::CommandOutcome};
use muster_types::{
    id::ClusterId,
    node::{NodeSpec, Role},
};
use openraft::error::{InitializeError, RaftError};
use tokio::{
    sync::{Semaphore, mpsc},
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;

use super::{Manager, Start};
use crate::storage::audit::AuditLog;
use crate::{
    ca::bootstrap::Bootstrap,
    dispatcher::{reports, route_table::RouteTables, sessions::Sessions},
    events::History,
    failure::Failure,
    handle::{Config, Handle},
    leader::{self, root_rotation},
    leases::Leases,
    membership::{attempts::Attempts, leaderless::LastCheck},
    platform::{Platform, clock::Clock, disk::IfMissing},
    raft::{
        self, Peer, Raft, election,
        inbox::{Inbox, Invited, SnapshotInstalls},
        last_contact::LastContact,
        leadership,
        members::Members,
        network::Network,
        peer_authorization::PeerAuthorization,
        proposer::{self, Proposer},
        read_index::{self, ReadIndex},
        recent::CachedLog,
        shared::SharedState,
        state_clock::StateClock,
        state_machine::StateMachine,
    },
    raft_group::{self, Succession, disk_watch},
    replica::{ProposeError, Replica},
    storage::{self, OpenedStorage, compaction, log::AppendedBytes, snapshots::Snapshots},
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
    pub async fn open(config: Config, platform: Platform, begin: Start) -> Result<Self, OpenError> {
        platform
            .clone()
            .run(Self::open_within(config, platform, begin))
            .await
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
        let settings = raft::config(
            config.cluster_id.to_string(),
            platform.disk.snapshot_every(),
        );
        let manager = start(config, platform, settings, opened).await?;
        match manager.settle(begin).await {
            Ok(()) => Ok(manager),
            Err(why) => {
                let failure = manager.failure.clone();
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
                if !self
                    .raft
                    .is_initialized()
                    .await
                    .map_err(|why| OpenError::Failed(why.to_string().into()))?
                {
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
        match self.raft.initialize(BTreeMap::from([(*raft_id, me)])).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(why @ RaftError::APIError(InitializeError::NotInMembers(_))) => {
                Err(OpenError::Failed(why.to_string().into()))
            }
            Err(RaftError::Fatal(why)) => Err(OpenError::Failed(why.to_string().into())),
        }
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

/// Everything that replicates this manager's copy of the log.
struct Replication {
    raft: Raft,
    network: Network,
    shared: Arc<SharedState>,
    snapshots: Arc<Snapshots>,
    history: History,
    audit: AuditLog,
    peers: PeerAuthorization,
    contact: LastContact,
    invited: Invited,
    failure: Failure,
    appended: AppendedBytes,
}

async fn replicate(
    config: &Config,
    platform: &Platform,
    settings: Arc<openraft::Config>,
    opened: OpenedStorage,
) -> Result<Replication, OpenError> {
    let failure = opened.log.failure().clone();
    let appended = opened.log.appended();
    let snapshots = opened.snapshots;
    let transport = platform.transport.clone();
    let dir = platform.disk.history(&storage::dir(&config.data_dir));
    // It is outside of the manager's directory, which a recovery and a demotion remove.
    let audit = dir.as_ref().map(|_| {
        AuditLog::open(
            config
                .data_dir
                .join("audit")
                .join(config.cluster_id.to_string()),
        )
    });
    let audit = audit
        .transpose()
        .map_err(|why| OpenError::Failed(why.to_string().into()))?
        .unwrap_or_default();
    let history = History::open(dir).map_err(|why| OpenError::Failed(why.to_string().into()))?;
    let mut machine = StateMachine::new(snapshots.clone(), history.clone(), failure.clone());
    machine.attribution.log = audit.clone();
    machine.attach_key(config.cluster_key.clone());
    let shared = machine.shared();
    let peers = PeerAuthorization::new(config.cluster_id, config.raft_id, shared.clone());
    let contact = LastContact::new(platform.slowdown.clone());
    let invited = Invited::default();
    let network = Network {
        peers: peers.clone(),
        transport,
        snapshots: snapshots.clone(),
        contact: contact.clone(),
        invited: invited.clone(),
    };
    let raft = Raft::new(
        config.raft_id,
        settings,
        network.clone(),
        CachedLog::new(opened.log),
        machine,
    )
    .await
    .map_err(|fatal| {
        OpenError::Failed(failure.get().unwrap_or_else(|| fatal.to_string().into()))
    })?;
    Ok(Replication {
        raft,
        network,
        shared,
        snapshots,
        history,
        audit,
        peers,
        contact,
        invited,
        failure,
        appended,
    })
}

pub(super) async fn start(
    config: Config,
    platform: Platform,
    settings: Arc<openraft::Config>,
    opened: OpenedStorage,
) -> Result<Manager, OpenError> {
    let store = opened.log.weak_store();
    let Replication {
        raft,
        network,
        shared,
        snapshots,
        history,
        audit,
        peers,
        contact,
        invited,
        failure,
        appended,
    } = replicate(&config, &platform, settings, opened).await?;
    let clock: Arc<dyn Clock> = Arc::new(StateClock::new(platform.clock.clone(), shared.clone()));
    let stop = CancellationToken::new();
    let mut tasks = JoinSet::new();
    let (disk_space, disk_watcher) =
        disk_watch::new(platform.disk.clone(), config.data_dir.clone(), store);
    let (leading, leadership, quorum_contact) =
        leadership::new(raft.clone(), contact.clone(), config.election_timeout);
    let (proposals, queue) = mpsc::channel(proposer::QUEUED_MAX);
    let (read_index, readers) = mpsc::channel(read_index::WAITING_MAX);
    let replica = Replica::new(
        shared.clone(),
        proposals,
        read_index,
        leadership.clone(),
        failure.clone(),
        disk_space.clone(),
    );
    let reading = ReadIndex {
        raft: raft.clone(),
        leadership: leadership.clone(),
        failure: failure.clone(),
        queue: readers,
    };
    let leases = Leases::new(platform.clock.clone(), platform.slowdown.clone());
    let (reports, batching) = reports::new(replica.clone());
    let in_flight = Arc::new(Semaphore::new(proposer::IN_FLIGHT_MAX));
    let members = Members::new(raft.clone(), network, config.election_timeout);
    let succession = Succession {
        members: members.clone(),
        proposals: in_flight.clone(),
    };
    let proposer = Proposer {
        raft: raft.clone(),
        clock: clock.clone(),
        queue,
        leadership,
        failure: failure.clone(),
        in_flight,
    };
    let following = raft_group::Service {
        members: members.clone(),
        replica: replica.clone(),
        succession: succession.clone(),
    };
    let discovery = crate::leader::discovery::Discovery {
        members: members.clone(),
        replica: replica.clone(),
        leases: leases.clone(),
    };
    let leader = leader::Service::new(
        replica.clone(),
        leases.clone(),
        clock,
        platform.random.clone(),
    );
    tasks.spawn(platform.run(leading.run(stop.clone())));
    tasks.spawn(platform.run(compaction::run(
        raft.clone(),
        appended,
        snapshots.clone(),
        stop.clone(),
    )));
    let election = election::Service {
        timeout: config.election_timeout,
        shared,
        raft: raft.clone(),
        members: members.clone(),
        contact: contact.clone(),
        disk_space: disk_space.clone(),
        random: platform.random.clone(),
    };
    tasks.spawn(platform.run(election.run(stop.clone())));
    tasks.spawn(platform.run(proposer.run(stop.clone())));
    tasks.spawn(platform.run(reading.run(stop.clone())));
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
    tasks.spawn(platform.run(leader.run(stop.clone())));
    tasks.spawn(platform.run(following.run(stop.clone())));
    tasks.spawn(platform.run(discovery.run(stop.clone())));
    tasks.spawn(platform.run(disk_watcher.run(succession.clone(), stop.clone())));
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
    let dismissed = peers.dismissed();
    let inbox = Inbox {
        peers,
        raft: raft.clone(),
        snapshots,
        contact,
        invited,
        disk_space,
        installing: SnapshotInstalls::default(),
        quorum_contact: quorum_contact.clone(),
    };
    let handle = Handle {
        config,
        platform,
        inbox,
        members,
        succession,
        replica,
        quorum_contact,
        leases,
        reports,
        sessions,
        route_tables,
        node_copies: Arc::default(),
        attempts: Attempts::default(),
        last_check: LastCheck::default(),
        history,
        audit,
        deployments,
        operations,
        latest: Arc::default(),
        access: Arc::default(),
        run_leases: Arc::default(),
        manager_changes: Arc::new(Semaphore::new(1)),
        streams: Streams::default(),
    };
    tasks.spawn(handle.platform.run(loops_of(handle.clone(), stop.clone())));
    Ok(Manager {
        handle,
        raft,
        tasks,
        stop,
        failure,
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
