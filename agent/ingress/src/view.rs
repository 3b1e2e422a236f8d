//! The values that the daemon and a proxy exchange. Each holds the whole state of its sender.
//!
//! The ingress process of an earlier version keeps serving its connections after an upgrade. Fields may
//! therefore be added, but never changed or removed.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    os::fd::OwnedFd,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use muster_types::{
    access::MANAGERS_SERVICE,
    assignment::IngressService,
    endpoint::Protocol,
    id::{NodeId, ServiceId, TaskId},
    route::{report::RouteReport, table::RouteTable},
};
use serde::{Deserialize, Serialize};

use super::{port::Port, traffic::PortTraffic};

/// Identifies a listening socket by its address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SocketName {
    Published(Protocol, SocketAddr),
    /// The port at which other nodes reach this one.
    NodePort(SocketAddr),
    /// One of the daemon's Unix sockets.
    Unix(PathBuf),
}

/// Listening sockets, all of them non-blocking.
pub type Sockets = BTreeMap<SocketName, Arc<OwnedFd>>;

/// Returns whether both maps have the same descriptors.
pub(super) fn are_same(one: &Sockets, other: &Sockets) -> bool {
    one.keys().eq(other.keys())
        && (one.values().zip(other.values())).all(|(one, other)| Arc::ptr_eq(one, other))
}

/// A task of this node that accepts connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LocalBackend {
    pub(super) service_id: ServiceId,
    pub(super) address: IpAddr,
    /// The task is in a network of a project, whose members may trust each other's addresses.
    #[serde(default)]
    pub(super) is_in_project_network: bool,
}

/// The backends of this node's published ports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct View {
    /// The managers' list.
    pub(super) services: Arc<Vec<IngressService>>,
    /// It can be large, so only its changes are sent.
    #[serde(skip)]
    pub(super) routes: Arc<RouteTable>,
    pub(super) offers: BTreeMap<TaskId, LocalBackend>,
    pub(super) unhealthy: BTreeSet<TaskId>,
    /// A task stays in this set until no proxy has a connection to it.
    pub(super) draining: BTreeSet<TaskId>,
    /// Hops from these nodes are rejected.
    pub(super) removed_nodes: BTreeSet<NodeId>,
    /// The host shuts down. Its ports close, and so do HTTP connections between two requests.
    pub(super) is_closing: bool,
    /// The host's shutdown has begun.
    pub(super) is_leaving: bool,
    /// Set while the node reaches none of the nodes that it probes. It has the services that share a network with one
    /// whose ready tasks are all on other nodes.
    pub(super) stranded: Option<BTreeSet<ServiceId>>,
    /// `None` until a leader has sent it.
    pub(super) outage_max: Option<Duration>,
}

impl View {
    /// Returns why load balancers should avoid this node. A service without any task does not count, or all nodes would
    /// leave at once.
    pub(super) fn obstacle(&self) -> Option<&'static str> {
        let is_remote = |service: &IngressService| {
            service.service_id != MANAGERS_SERVICE
                && self.routes.services.contains_key(&service.service_id)
                && !service.backends.is_empty()
                && (self
                    .stranded
                    .iter()
                    .any(|all| all.contains(&service.service_id))
                    || !service
                        .backends
                        .iter()
                        .any(|one| self.offers.contains_key(&one.task_id)))
        };
        if self.is_leaving {
            Some("this node is shutting down\n")
        } else if self.stranded.is_some() && self.services.iter().any(is_remote) {
            Some("this node cannot reach the tasks of other nodes\n")
        } else {
            None
        }
    }
}

/// The input of a proxy. A proxy without sockets only serves the connections that it has.
#[derive(Clone, Debug, Default)]
pub(super) struct ProxyOrder {
    pub(super) view: Arc<View>,
    pub(super) sockets: Arc<Sockets>,
}

/// The state of a proxy after it has applied an order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Status {
    /// Published ports whose sockets the proxy has open.
    pub(super) ports: BTreeSet<Port>,
    /// Tasks that are out of rotation, each with the number of its connections.
    pub(super) draining: BTreeMap<TaskId, usize>,
    pub(super) traffic: Vec<PortTraffic>,
    pub(super) routes: RouteReport,
    /// The reason why tasks do not see the addresses of their clients.
    pub(super) clients_problem: Option<String>,
    /// The proxy has no sockets and no connections.
    pub(super) is_idle: bool,
}
