//! Figures about this node for monitoring. The daemon asks for them through [`Handle::metrics`].

use muster_types::node::EngineHealth;

use crate::Handle;
pub use crate::{
    ingress::traffic::{PORTS_MAX, PortTraffic},
    task::ContainerCounts,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeMetrics {
    /// The container engine answers.
    pub is_engine_up: bool,
    /// Containers of this node's tasks.
    pub containers: ContainerCounts,
    pub ports: Vec<PortTraffic>,
    /// Published ports that are not open on this host.
    pub closed_ports: usize,
    /// The agent has a session with a manager, or looks for its first one.
    pub is_connected: bool,
}

impl Handle {
    /// Returns the present figures, without asking the engine.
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
            closed_ports: self.ingress.closed_ports().borrow().len(),
            is_connected: self.trouble().is_none(),
        }
    }
}
