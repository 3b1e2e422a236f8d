//! The parts of a running manager, as its RPCs and the daemon use them. [`crate::manager`] creates and
//! owns them.

pub(crate) mod access;
mod leaderless;
pub(crate) mod managers;

use std::{
    convert::Infallible,
    path::PathBuf,
    sync::{Arc, Mutex},
};

use futures_util::future::BoxFuture;
use muster_ca::{ClusterKey, SealError, registry_credentials, unlock};
use muster_core::state::State;
use muster_proto::{unlock_key::UnlockKey, v1::dispatcher_server::DispatcherServer};
use muster_raft::{
    consensus::{
        inbox::Inbox, leadership::QuorumContact, members::Members, peer_authorization::Dismissal,
    },
    events::History,
    group::{HandOverError, Succession},
    platform::{Platform, connect::Connect},
    replica::{DEADLINE, ProposeError, Replica},
};
use muster_types::{
    election_timeout::ElectionTimeout,
    id::{ClusterId, NodeId},
    lock::MutexExt,
    registry::{Registry, RegistryCredentials},
    route::table::RouteTable,
    version::RaftId,
};
use tokio::{
    sync::{Semaphore, watch},
    time::timeout,
};
use tonic::Status;

use crate::{
    dispatcher::{
        Dispatcher,
        clones::KnownClones,
        reports::ReportBatcher,
        route_table::RouteTables,
        sessions::{ClosedPorts, Sessions},
    },
    leases::Leases,
    membership::{attempts::Attempts, leaderless::LastCheck},
    node_copies::NodeCopies,
    preflight::Preflight,
    status,
    streams::Streams,
};

#[derive(Clone, Debug)]
pub struct Config {
    /// The daemon's directory. The manager only uses `manager/` in it.
    pub data_dir: PathBuf,
    pub cluster_id: ClusterId,
    pub node_id: NodeId,
    /// This manager's id in the Raft group. The id is never used again once the manager's store is
    /// lost.
    pub raft_id: u64,
    /// Address at which the other managers and nodes reach this node: `host:port`.
    pub advertise_addr: String,
    /// Decrypts the secrets in the state.
    pub cluster_key: ClusterKey,
    pub preflight: Arc<dyn Preflight>,
    pub election_timeout: ElectionTimeout,
}

/// Everything that the services of this manager need.
#[derive(Clone, Debug)]
pub struct Handle {
    pub(crate) run_leases: crate::leader::runs::RunLeases,
    pub(crate) config: Config,
    pub(crate) platform: Platform,
    pub(crate) inbox: Inbox,
    pub(crate) members: Members,
    pub(crate) succession: Succession,
    pub(crate) replica: Replica,
    pub(crate) quorum_contact: QuorumContact,
    pub(crate) leases: Leases,
    pub(crate) reports: ReportBatcher,
    pub(crate) sessions: Sessions,
    pub(crate) clones: KnownClones,
    pub(crate) route_tables: Arc<RouteTables>,
    pub(crate) node_copies: Arc<NodeCopies>,
    pub(crate) attempts: Attempts,
    pub(crate) last_check: LastCheck,
    pub(crate) history: History,
    pub(crate) audit: muster_raft::storage::audit::AuditLog,
    pub(crate) access: Arc<access::AccessMemory>,
    /// Wakes the loop that carries out deployments.
    pub(crate) deployments: Arc<tokio::sync::Notify>,
    /// The same for moves, backups and restores.
    pub(crate) operations: Arc<tokio::sync::Notify>,
    /// The copy of the state that was made last. Copies share their rows.
    pub(crate) latest: Arc<Mutex<Option<Arc<State>>>>,
    /// One permit so that managers are removed and locked one after another.
    pub(crate) manager_changes: Arc<Semaphore>,
    /// Closed before the replica when the manager stops, because open streams would hold up the
    /// server.
    pub(crate) streams: Streams,
}

impl Handle {
    /// Copies the usage and the last log lines of the other nodes.
    pub fn copy_nodes(self, connect: Arc<dyn Connect>) -> BoxFuture<'static, Infallible> {
        Box::pin(async move {
            let connect = self.platform.slowdown.adapt(connect);
            self.node_copies
                .keep(&self.replica, self.config.node_id, connect)
                .await
        })
    }

    /// Returns a copy of the state that has every change acknowledged before the call.
    pub async fn state(&self) -> Result<Arc<State>, Status> {
        let read = self.replica.barrier().await;
        read.map_err(|error| status::unproposed(&error))?;
        Ok(self.copy())
    }

    /// Returns the latest copy again if nothing has changed since. Clients that wait poll several times a second.
    fn copy(&self) -> Arc<State> {
        let mut latest = self.latest.locked();
        self.replica.read(|state| match &*latest {
            Some(copy) if copy.applied() == state.applied() => Arc::clone(copy),
            _ => Arc::clone(latest.insert(Arc::new(state.clone()))),
        })
    }

    /// Like [`Handle::state`], for a manager that does not lead. `index` is the applied index of the leader,
    /// which the caller has requested.
    pub async fn state_at(&self, index: u64) -> Result<Arc<State>, Status> {
        self.applied(index).await?;
        Ok(self.copy())
    }

    /// Returns once this manager has applied the command with this index.
    pub(crate) async fn applied(&self, index: u64) -> Result<(), Status> {
        let mut applied = self.replica.changes();
        // The state counts commands. The log has other entries too, and several commands in one entry.
        let reached = async {
            while self.replica.read(|state| state.applied().index) < index {
                applied.changed().await?;
            }
            Ok::<_, watch::error::RecvError>(())
        };
        match timeout(DEADLINE, reached).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_closed)) => Err(status::unproposed(&ProposeError::Stopping)),
            Err(_elapsed) => Err(status::unproposed(&ProposeError::NoLeader)),
        }
    }

    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    #[must_use]
    pub fn raft_id(&self) -> RaftId {
        RaftId(self.config.raft_id)
    }

    /// Returns the reason why this node is no longer a manager, once another manager has reported
    /// it.
    #[must_use]
    pub fn dismissed(&self) -> watch::Receiver<Option<Dismissal>> {
        self.inbox.peers.dismissed()
    }

    /// Returns the receiver of the other managers' Raft messages.
    #[must_use]
    pub fn inbox(&self) -> &Inbox {
        &self.inbox
    }

    /// Returns the members of the managers' Raft group.
    #[must_use]
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Transfers leadership to another manager, and returns once that manager leads. Call this
    /// before this manager stops, while the others still reach it.
    pub fn hand_over(&self) -> BoxFuture<'_, Result<(), HandOverError>> {
        Box::pin(self.succession.hand_over())
    }

    /// Returns the cluster's credentials for the registry of an image.
    pub fn login_for(&self, image: &str) -> Result<Option<RegistryCredentials>, SealError> {
        let registry = Registry::of_image(image);
        let stored = self
            .replica
            .read(|state: &State| registry_credentials::candidates(state, &registry, []).pop());
        stored
            .map(|stored| registry_credentials::open(&self.config.cluster_key, &stored))
            .transpose()
    }

    /// Returns the key that unlocks this manager after a start. `None` if it starts without one.
    pub fn unlock_key(&self) -> Result<Option<UnlockKey>, SealError> {
        let key = &self.config.cluster_key;
        self.replica.read(|state| unlock::of(state, key))
    }

    #[must_use]
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    #[must_use]
    pub fn leases(&self) -> &Leases {
        &self.leases
    }

    /// Returns once a majority has confirmed that no manager but this one led at that moment. Never
    /// returns if another one did.
    pub async fn led_at(&self, moment: tokio::time::Instant) {
        self.quorum_contact.clone().since(moment).await;
    }

    /// Returns the published ports that the nodes could not open. Empty on a manager that does not
    /// lead.
    pub(crate) fn closed_ports(&self) -> ClosedPorts {
        self.sessions.closed_ports().borrow().clone()
    }

    #[must_use]
    pub fn route_table(&self, state: &State) -> Arc<RouteTable> {
        self.route_tables.of(state)
    }

    /// Returns the service for the nodes, to be served under mutual TLS.
    #[must_use]
    pub fn dispatcher(&self) -> DispatcherServer<Dispatcher> {
        let dispatcher = Dispatcher {
            advertise_addr: self.config.advertise_addr.clone(),
            cluster_key: self.config.cluster_key.clone(),
            clock: self.platform.clock.clone(),
            replica: self.replica.clone(),
            members: self.members.clone(),
            quorum_contact: self.quorum_contact.clone(),
            leases: self.leases.clone(),
            reports: self.reports.clone(),
            sessions: self.sessions.clone(),
            route_tables: self.route_tables.clone(),
            views: Arc::default(),
            streams: self.streams.clone(),
        };
        dispatcher.into_server()
    }

    #[must_use]
    pub fn reports(&self) -> &ReportBatcher {
        &self.reports
    }
}
