//! The daemon as this API sees it.

use std::{fmt, path::PathBuf, sync::Arc};

use async_trait::async_trait;
use muster_core::state::State;
use muster_proto::v1;
use muster_types::{
    id::{NodeId, TaskId},
    node::Role,
    project_containers::ProjectView,
};
use tokio::sync::watch;
use tonic::{Status, transport::Channel};

/// The container engine of this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Engine {
    /// Docker Engine, with the path of its socket.
    Docker(PathBuf),
    /// The engine in Muster's own binary, or a simulated one.
    Embedded,
}

/// This host's part in a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    pub node_id: NodeId,
    /// A host whose manager has not started yet, or has been dismissed, counts as a worker.
    pub role: Role,
    /// Address at which other nodes reach this one: `host:port`.
    pub address: String,
    /// The last known managers. The id is missing if this node has only recorded the address.
    pub managers: Vec<(Option<NodeId>, String)>,
    /// Reason why no manager has a session with this node.
    pub trouble: Option<String>,
}

#[async_trait]
pub trait Daemon: fmt::Debug + Send + Sync + 'static {
    /// Returns a copy of the replicated state, which contains everything that was acknowledged before
    /// this call. Fails with the advice of [`muster_proto::metadata::NO_MANAGER_METADATA`] on a host
    /// without a manager.
    async fn state(&self) -> Result<Arc<State>, Status>;

    /// Returns the nodes with what only the leader knows about them, at least as new as the last
    /// [`Daemon::state`].
    async fn nodes(&self) -> Result<Vec<v1::Node>, Status>;

    /// Fails if the leader would drop settings of a service's spec, because it is older than the previous release.
    async fn check_leader_version(&self) -> Result<(), Status>;

    /// Returns a connection to the services of the local socket.
    fn channel(&self) -> Channel;

    async fn engine(&self) -> Engine;

    /// Returns this host's part in its cluster, without querying other nodes. `None` if it is in no cluster.
    fn membership(&self) -> Option<Membership>;

    /// Returns this node's view of the Compose projects. It is the last known one while no leader responds, and empty
    /// on a host that is in no cluster.
    async fn projects(&self) -> watch::Receiver<Arc<ProjectView>>;

    /// Returns true while this host's manager waits for its unlock key.
    fn is_locked(&self) -> bool;

    /// Records an event for a command that a client has started in the container of a task. Does not wait for
    /// it.
    fn note_exec(&self, task: TaskId, program: &str);

    /// Records in the audit log that the request with this method and path was denied.
    async fn note_denial(&self, request: &str, reason: &str);

    /// Returns this node's metrics in Prometheus' text format. Works without a leader, too.
    async fn metrics(&self) -> String;
}
