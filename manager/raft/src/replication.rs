//! Starts and stops everything that replicates this manager's copy of the log.
//!
//! The functions here return boxed futures and are not generic. The body of an `async fn` is compiled in the crate
//! that polls it, so each caller would otherwise compile openraft again.

use std::{collections::BTreeMap, fmt, path::PathBuf, sync::Arc};

use futures_util::future::BoxFuture;
use muster_ca::ClusterKey;
use muster_types::{election_timeout::ElectionTimeout, id::ClusterId};
use openraft::error::{InitializeError, RaftError};
use tokio::{
    sync::{Semaphore, mpsc},
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;

use crate::{
    consensus::{
        Metrics, Peer, Raft, Settings, election,
        inbox::{Inbox, Invited, SnapshotInstalls},
        last_contact::LastContact,
        leadership::{self, QuorumContact},
        members::Members,
        network::Network,
        peer_authorization::PeerAuthorization,
        proposer::{self, Proposer},
        read_index::{self, ReadIndex},
        recent::CachedLog,
        state_clock::StateClock,
        state_machine::StateMachine,
    },
    events::History,
    failure::Failure,
    group::{self, Succession, disk_watch},
    platform::{Platform, clock::Clock},
    replica::Replica,
    storage::{self, OpenedStorage, audit::AuditLog, compaction},
};

#[derive(Clone, Debug)]
pub struct ReplicationConfig {
    /// The daemon's directory.
    pub data_dir: PathBuf,
    pub cluster_id: ClusterId,
    pub raft_id: u64,
    /// The state machine selects the key that encrypts, as the state says.
    pub cluster_key: ClusterKey,
    pub election_timeout: ElectionTimeout,
    pub settings: Arc<Settings>,
}

/// The running Raft node of a manager, and the handles to its parts.
pub struct Replication {
    /// Outside of this crate, only tests use openraft's own handle.
    pub raft: Raft,
    pub replica: Replica,
    pub inbox: Inbox,
    pub members: Members,
    pub succession: Succession,
    pub quorum_contact: QuorumContact,
    pub history: History,
    pub audit: AuditLog,
    /// The clock that stamps commands.
    pub clock: Arc<dyn Clock>,
    pub failure: Failure,
}

impl fmt::Debug for Replication {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Replication")
            .field("replica", &self.replica)
            .finish_non_exhaustive()
    }
}

impl Replication {
    /// Starts Raft on the opened store. The loops around it are spawned into `tasks`, and run until `stop`. The error
    /// is a message for the user.
    pub fn start<'a>(
        config: ReplicationConfig,
        platform: &'a Platform,
        opened: OpenedStorage,
        tasks: &'a mut JoinSet<()>,
        stop: &'a CancellationToken,
    ) -> BoxFuture<'a, Result<Self, Arc<str>>> {
        Box::pin(start(config, platform, opened, tasks, stop))
    }

    /// Returns whether this manager has ever been part of a group.
    pub fn is_initialized(&self) -> BoxFuture<'_, Result<bool, Arc<str>>> {
        Box::pin(async move { self.raft.is_initialized().await.map_err(message) })
    }

    /// Makes this manager the only voter. Does nothing if it is a voter already.
    pub fn initialize(&self, raft_id: u64, me: Peer) -> BoxFuture<'_, Result<(), Arc<str>>> {
        Box::pin(async move {
            match self.raft.initialize(BTreeMap::from([(raft_id, me)])).await {
                Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
                Err(why @ RaftError::APIError(InitializeError::NotInMembers(_))) => {
                    Err(message(why))
                }
                Err(RaftError::Fatal(why)) => Err(message(why)),
            }
        })
    }

    /// Waits until Raft has stopped by itself, and returns the reason.
    pub fn exited(&self) -> BoxFuture<'static, String> {
        let mut metrics = self.raft.metrics();
        Box::pin(async move {
            let last = metrics.wait_for(|now| now.running_state.is_err()).await;
            match last.as_deref() {
                Ok(Metrics {
                    running_state: Err(fatal),
                    ..
                }) => fatal.to_string(),
                Ok(_) | Err(_) => "its Raft task has exited".to_owned(),
            }
        })
    }

    /// Stops Raft, which closes the log. The tasks of [`Replication::start`] must have exited before.
    pub fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Err(why) = self.raft.shutdown().await {
                tracing::error!(error = %why, "the Raft task failed");
            }
            self.inbox.installing.close().await;
            self.history.close().await;
            self.audit.sync().await;
        })
    }
}

fn message(error: impl fmt::Display) -> Arc<str> {
    error.to_string().into()
}

/// Opens the history of events and the audit log. A disk without a directory for the history has neither.
fn open_records(
    config: &ReplicationConfig,
    platform: &Platform,
) -> Result<(History, AuditLog), Arc<str>> {
    let history_dir = platform.disk.history(&storage::dir(&config.data_dir));
    let audit = if history_dir.is_some() {
        // It is outside of the manager's directory, which a recovery and a demotion remove.
        let audit_dir = config
            .data_dir
            .join("audit")
            .join(config.cluster_id.to_string());
        AuditLog::open(audit_dir).map_err(message)?
    } else {
        AuditLog::default()
    };
    let history = History::open(history_dir).map_err(message)?;
    Ok((history, audit))
}

async fn start(
    config: ReplicationConfig,
    platform: &Platform,
    opened: OpenedStorage,
    tasks: &mut JoinSet<()>,
    stop: &CancellationToken,
) -> Result<Replication, Arc<str>> {
    let OpenedStorage { log, snapshots } = opened;
    let store = log.weak_store();
    let failure = log.failure().clone();
    let appended = log.appended();
    let (history, audit) = open_records(&config, platform)?;
    let mut machine = StateMachine::new(snapshots.clone(), history.clone(), failure.clone());
    machine.attribution.log = audit.clone();
    machine.attach_key(config.cluster_key);
    let shared = machine.shared();
    let peers = PeerAuthorization::new(config.cluster_id, config.raft_id, shared.clone());
    let contact = LastContact::new(platform.slowdown.clone());
    let invited = Invited::default();
    let network = Network {
        peers: peers.clone(),
        transport: platform.transport.clone(),
        snapshots: snapshots.clone(),
        contact: contact.clone(),
        invited: invited.clone(),
    };
    let raft = Raft::new(
        config.raft_id,
        config.settings,
        network.clone(),
        CachedLog::new(log),
        machine,
    )
    .await
    .map_err(|fatal| failure.get().unwrap_or_else(|| message(fatal)))?;

    let clock: Arc<dyn Clock> = Arc::new(StateClock::new(platform.clock.clone(), shared.clone()));
    let (disk_space, disk_watcher) = disk_watch::new(platform.disk.clone(), config.data_dir, store);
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
        set_back_to: Arc::default(),
    };
    let following = group::Service {
        members: members.clone(),
        replica: replica.clone(),
        succession: succession.clone(),
    };
    let election = election::Service {
        timeout: config.election_timeout,
        shared,
        raft: raft.clone(),
        members: members.clone(),
        contact: contact.clone(),
        disk_space: disk_space.clone(),
        random: platform.random.clone(),
    };
    let compacting = compaction::run(raft.clone(), appended, snapshots.clone(), stop.clone());
    tasks.spawn(platform.run(leading.run(stop.clone())));
    tasks.spawn(platform.run(compacting));
    tasks.spawn(platform.run(election.run(stop.clone())));
    tasks.spawn(platform.run(proposer.run(stop.clone())));
    tasks.spawn(platform.run(reading.run(stop.clone())));
    tasks.spawn(platform.run(following.run(stop.clone())));
    tasks.spawn(platform.run(disk_watcher.run(succession.clone(), stop.clone())));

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
    Ok(Replication {
        raft,
        replica,
        inbox,
        members,
        succession,
        quorum_contact,
        history,
        audit,
        clock,
        failure,
    })
}
