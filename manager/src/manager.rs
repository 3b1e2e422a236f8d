//! A manager as the daemon uses it: open it, hand its handle to the services, and run it until told
//! to stop.
//!
//! Opening starts the tasks. `run` owns them and waits for them. A manager that cannot write, or
//! that meets an entry that it does not understand, stops by itself and reports the reason.

mod leaderless;
mod open;

use std::{
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
};

use muster_core::state::State;
use muster_proto::unlock_key::UnlockKey;
use muster_types::{
    id::{ClusterId, NodeId},
    registry::{Login, Registry},
    version::RaftId,
};
use tokio::{
    sync::{Semaphore, watch},
    task::JoinSet,
    time::timeout,
};
use tokio_util::sync::CancellationToken;
use tonic::Status;

pub use self::open::OpenError;
use crate::{
    api::{leaderless::LastLook, status, streams::Streams},
    ca::{ClusterKey, SealError, bootstrap::Bootstrap, logins, unlock},
    dispatcher::{
        reports::ReportBatcher,
        sessions::{ClosedPorts, Sessions},
    },
    events::History,
    failure::Failure,
    leader::leases::Leases,
    membership::attempts::Attempts,
    platform::{Platform, preflight::Preflight},
    raft::{
        Metrics, Raft,
        group::{HandOverError, Succession},
        inbox::Inbox,
        leadership::QuorumContact,
        members::Members,
        peer_authorization::Dismissal,
    },
    replica::{DEADLINE, ProposeError, Replica},
};

#[derive(Clone, Debug)]
pub struct Config {
    /// The daemon's folder. The manager only uses `manager/` in it.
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
}

/// Starting point of a manager.
#[derive(Clone, Debug)]
pub enum Start {
    /// The contents of its folder.
    Again,
    /// A new cluster with this manager alone. A repetition after a crash completes the first
    /// attempt.
    Cluster(Bootstrap),
    /// An empty store, unless the manager has started this way before. The leader adds the manager
    /// to the group and sends it everything.
    Member,
}

/// Everything that the services of this manager need.
#[derive(Clone, Debug)]
pub struct Handle {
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
    pub(crate) attempts: Attempts,
    pub(crate) last_look: LastLook,
    pub(crate) history: History,
    /// The copy of the state that was made last. Copies share their rows.
    pub(crate) latest: Arc<Mutex<Option<Arc<State>>>>,
    /// One permit, so that managers are removed and locked one after another.
    pub(crate) manager_changes: Arc<Semaphore>,
    /// Closed before the replica when the manager stops, because open streams would hold up the
    /// server.
    pub(crate) streams: Streams,
}

impl Handle {
    /// Returns a copy of the state that has every change acknowledged before the call.
    pub async fn state(&self) -> Result<Arc<State>, Status> {
        let read = self.replica.barrier().await;
        read.map_err(|error| status::unproposed(&error))?;
        Ok(self.copy())
    }

    /// Returns the latest copy again if nothing has changed since. Clients that wait ask several times a second.
    fn copy(&self) -> Arc<State> {
        let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        self.replica.read(|state| match &*latest {
            Some(copy) if copy.applied() == state.applied() => Arc::clone(copy),
            _ => Arc::clone(latest.insert(Arc::new(state.clone()))),
        })
    }

    /// Like [`Handle::state`], for a manager that does not lead. `index` is the applied index of the leader,
    /// which the caller has asked for.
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
}

#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error("this manager has stopped: {0}")]
    Failed(Arc<str>),
    /// This node is no longer a manager. The node itself may go on.
    #[error(transparent)]
    Dismissed(Dismissal),
}

pub struct Manager {
    handle: Handle,
    raft: Raft,
    tasks: JoinSet<()>,
    stop: CancellationToken,
    failure: Failure,
    dismissed: watch::Receiver<Option<Dismissal>>,
}

impl std::fmt::Debug for Manager {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Manager")
            .field("handle", &self.handle)
            .finish_non_exhaustive()
    }
}

impl Manager {
    #[must_use]
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Returns after a clean stop, or with the reason why this manager cannot continue.
    pub async fn run(mut self, shutdown: CancellationToken) -> Result<(), RunError> {
        let metrics = self.raft.metrics();
        let failed = tokio::select! {
            () = shutdown.cancelled() => None,
            why = dismissal(&mut self.dismissed) => {
                self.close().await;
                return Err(RunError::Dismissed(why));
            }
            // The tasks never end by themselves, except by a panic.
            Some(ended) = self.tasks.join_next() => {
                Some(ended.err().map_or_else(|| "one of its tasks has ended".to_owned(), |why| why.to_string()))
            }
            why = raft_ended(metrics) => Some(why),
        };
        let failure = self.failure.clone();
        self.close().await;
        match (failed, failure.get()) {
            (None, None) => Ok(()),
            (_, Some(why)) => Err(RunError::Failed(why)),
            (Some(why), None) => Err(RunError::Failed(why.into())),
        }
    }

    /// Stops all sources of proposals first, from the outside in, and then Raft itself, which
    /// closes the log.
    async fn close(mut self) {
        self.handle.streams.close().await;
        self.stop.cancel();
        while self.tasks.join_next().await.is_some() {}
        if let Err(why) = self.raft.shutdown().await {
            tracing::error!(error = %why, "the Raft task failed");
        }
        self.handle.inbox.installing.close().await;
        self.handle.history.close().await;
    }
}

async fn dismissal(dismissed: &mut watch::Receiver<Option<Dismissal>>) -> Dismissal {
    let why = dismissed
        .wait_for(Option::is_some)
        .await
        .ok()
        .and_then(|why| *why);
    match why {
        Some(why) => why,
        None => std::future::pending().await,
    }
}

/// Waits until Raft has stopped by itself, and returns the reason.
async fn raft_ended(mut metrics: watch::Receiver<Metrics>) -> String {
    match metrics
        .wait_for(|now| now.running_state.is_err())
        .await
        .as_deref()
    {
        Ok(Metrics {
            running_state: Err(fatal),
            ..
        }) => fatal.to_string(),
        Ok(_) | Err(_) => "its Raft task has ended".to_owned(),
    }
}

impl Handle {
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
    pub async fn hand_over(&self) -> Result<(), HandOverError> {
        self.succession.hand_over().await
    }

    /// Returns the cluster's login for the registry of an image.
    pub fn login_for(&self, image: &str) -> Result<Option<Login>, SealError> {
        let registry = Registry::of_image(image);
        let stored = self
            .replica
            .read(|state: &State| logins::candidates(state, &registry, []).pop());
        stored
            .map(|stored| logins::open(&self.config.cluster_key, &stored))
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
    pub fn reports(&self) -> &ReportBatcher {
        &self.reports
    }
}

#[cfg(test)]
mod tests;
