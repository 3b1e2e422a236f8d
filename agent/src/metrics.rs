//! Metrics about this node for monitoring. The daemon reads them through [`Handle::metrics`].

use muster_types::node::EngineHealth;

use crate::Handle;
pub use crate::{
    ingress::traffic::{PORTS_MAX, PortTraffic},
    task::ContainerCounts,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeMetrics {
    /// The container engine responds.
    pub is_engine_up: bool,
    /// Containers of this node's tasks.
    pub containers: ContainerCounts,
    pub ports: Vec<PortTraffic>,
    pub routes: muster_types::route::report::RouteReport,
    /// Published ports that are not open on this host.
    pub closed_ports: usize,
    /// The agent has a session with a manager, or waits for its first one.
    pub is_connected: bool,
}

impl Handle {
    /// Returns the current metrics, without querying the engine.
    #[must_use]
    pub fn metrics(&self) -> NodeMetrics {
        let is_engine_up = match self.description.borrow().engine_health {
            EngineHealth::Ok => true,
            EngineHealth::Unavailable(_) => false,
        };
        NodeMetrics {
            is_engine_up,
            containers: self.containers.counts(),
            ports: self.ingress.traffic(),
            routes: self.ingress.route_report(),
            closed_ports: self.ingress.closed_ports().borrow().len(),
            is_connected: self.session_problem().is_none(),
        }
    }
}
