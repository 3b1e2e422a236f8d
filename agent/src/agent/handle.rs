//! The daemon's handle to its agent.

use std::{collections::BTreeSet, path::PathBuf, sync::Arc};

use futures_util::future::BoxFuture;
use muster_network::DesiredView;
use muster_types::{
    id::NodeId,
    network::NodeNetwork,
    node::{NodeDescription, NodeOrders},
};
use tokio::{
    net::TcpStream,
    sync::{mpsc, oneshot, watch},
};

use crate::{
    containers::Containers,
    executor::ExecutorError,
    ingress,
    networks::Networks,
    roster::Leave,
    session::known_managers::{KnownManagers, LeftBehind, ManagerHints},
    shutdown::{HostShutdown, ShutdownResult},
    usage::limits::ParentCgroups,
};

#[derive(Debug, thiserror::Error)]
pub enum RemoveError {
    #[error("the agent is not running; start the daemon and try again")]
    NotRunning,
    #[error(
        "containers of this node could not be removed; make sure that the engine runs and try again"
    )]
    Executor(#[source] ExecutorError),
}

/// Passes a connection from another node to the network process of this agent directory.
pub fn pass_to_network_process(directory: &std::path::Path, stream: &TcpStream) {
    if let Err(error) = muster_network::pass(directory, stream) {
        tracing::debug!(%error, "a connection for networks was dropped");
    }
}

/// Handle to the agent. It is cheap to clone and works while the agent runs.
#[derive(Clone, Debug)]
pub struct Handle {
    pub(crate) dir: PathBuf,
    pub(crate) ingress: ingress::Handle,
    pub(crate) containers: Containers,
    pub(super) leaves: mpsc::Sender<Leave>,
    pub(super) orders: watch::Receiver<Option<NodeOrders>>,
    pub(super) managers: watch::Receiver<Vec<String>>,
    pub(super) removed: watch::Receiver<BTreeSet<NodeId>>,
    pub(super) session_problem: watch::Receiver<Option<String>>,
    pub(crate) description: watch::Receiver<NodeDescription>,
    pub(super) calls: ManagerHints,
    pub(super) original: watch::Receiver<Option<String>>,
    pub(super) networks: Networks,
    pub(super) shutdown: HostShutdown,
    pub(crate) parents: Arc<ParentCgroups>,
}

impl Handle {
    /// Gives the agent what only the daemon has. Call it before the agent runs.
    pub fn provide(
        &self,
        images: Arc<dyn crate::ClusterImageLoader>,
        idle_program: fn() -> &'static [u8],
    ) {
        self.containers.executor.provide_idle_program(idle_program);
        drop(
            self.containers
                .cleanup
                .provisions()
                .daemon
                .set(crate::provisions::DaemonServices {
                    dir: self.dir.clone(),
                    images,
                    idle_program,
                }),
        );
    }

    /// Returns the description that the node last reported.
    #[must_use]
    pub fn description(&self) -> NodeDescription {
        self.description.borrow().clone()
    }

    pub(super) fn new(
        dir: PathBuf,
        (ingress, containers): (ingress::Handle, Containers),
        (leaves, session_problem, description): (
            mpsc::Sender<Leave>,
            watch::Receiver<Option<String>>,
            watch::Receiver<NodeDescription>,
        ),
        (managers, networks): (&KnownManagers, Networks),
        shutdown: HostShutdown,
        parents: Arc<ParentCgroups>,
    ) -> Self {
        Self {
            dir,
            ingress,
            containers,
            leaves,
            session_problem,
            description,
            orders: managers.orders.subscribe(),
            managers: managers.managers.subscribe(),
            removed: managers.removed.subscribe(),
            calls: managers.calls.clone(),
            original: managers.original.subscribe(),
            networks,
            shutdown,
            parents,
        }
    }

    #[must_use]
    pub fn ingress(&self) -> ingress::Handle {
        self.ingress.clone()
    }

    /// Returns the service for calls about this node's containers.
    #[must_use]
    pub fn containers(&self) -> Containers {
        self.containers.clone()
    }

    /// Passes a connection from another node to the process that carries this node's networks. The
    /// connection closes if this node has no networks.
    pub fn accept_network(&self, stream: &TcpStream) {
        pass_to_network_process(&self.dir, stream);
    }

    /// Returns the networks of this node, as the managers last described them.
    #[must_use]
    pub fn networks(&self) -> watch::Receiver<DesiredView> {
        self.networks.wanted()
    }

    /// Returns why this host cannot attach containers to the network yet.
    #[must_use]
    pub fn obstacle(&self, network: &NodeNetwork) -> Option<String> {
        self.networks.obstacle(network)
    }

    /// Has the networks checked, because a container was attached.
    pub fn recheck_networks(&self) {
        self.networks.recheck();
    }

    /// Returns the managers' orders for this node, such as its role. `None` until a manager has
    /// spoken to this agent.
    #[must_use]
    pub fn orders(&self) -> watch::Receiver<Option<NodeOrders>> {
        self.orders.clone()
    }

    /// Returns the addresses of the managers, `host:port` each, as last announced, even if that was
    /// before this daemon started. Empty if they were never announced.
    #[must_use]
    pub fn managers(&self) -> watch::Receiver<Vec<String>> {
        self.managers.clone()
    }

    /// Returns the last known reason why this node has no session with a manager. `None` while it
    /// has one or is waiting for the first one.
    #[must_use]
    pub fn session_problem(&self) -> Option<String> {
        self.session_problem.borrow().clone()
    }

    /// Returns whether a manager has welcomed this agent, and the session has not ended since.
    #[must_use]
    pub fn has_session(&self) -> bool {
        self.orders.borrow().is_some() && self.session_problem.borrow().is_none()
    }

    /// Returns the address of the host of which this one is a clone, once a manager has found that. The agent then
    /// opens no more sessions.
    #[must_use]
    pub fn original(&self) -> watch::Receiver<Option<String>> {
        self.original.clone()
    }

    /// Handles a call at this node's port, in which a manager announces the managers' addresses,
    /// `host:port` each. The agent tries them in addition to the known addresses, for as long as it
    /// has no session.
    pub fn called(&self, incarnation: u64, managers: Vec<String>) -> Result<(), LeftBehind> {
        self.calls.take(incarnation, managers)
    }

    /// Returns the nodes that the managers have removed, as last announced, even if that was before
    /// this daemon started.
    #[must_use]
    pub fn removed(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.removed.clone()
    }

    #[must_use]
    pub fn is_shutting_down(&self) -> bool {
        self.shutdown.state.begun.is_cancelled()
    }

    /// Stops this node's tasks for the shutdown of its host. This agent starts no task afterwards.
    pub fn prepare_shutdown(&self) -> BoxFuture<'_, ShutdownResult> {
        Box::pin(self.shutdown.run())
    }

    /// Stops and removes every container of this node and forgets every task. The agent then
    /// accepts nothing more, and the caller must stop it next.
    pub async fn remove_everything(&self) -> Result<u32, RemoveError> {
        let (sender, response) = oneshot::channel();
        self.leaves
            .send(sender)
            .await
            .map_err(|_gone| RemoveError::NotRunning)?;
        response
            .await
            .map_err(|_gone| RemoveError::NotRunning)?
            .map_err(RemoveError::Executor)
            .inspect(|_| self.parents.release())
    }
}
