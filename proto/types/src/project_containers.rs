//! The tasks of Compose projects as the containers that Compose would have made.
//!
//! Docker's API of each node shows its projects from a [`ProjectView`], which the leader computes. The containers in
//! the engine keep Muster's names and labels, so Docker Compose itself never takes them for its own.
//!
//! What the view needs from a Compose file is in labels of the service, so a change of it replaces no task.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::Ipv4Addr,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{
    container::api_container_id,
    endpoint::{PortConfig, Protocol},
    id::{NetworkId, NodeId, TaskId},
    network::Subnet,
    service::ServiceSpec,
    time::Timestamp,
};

/// Label with a service's key in the Compose file. It is set only if the service's name does not end with the key.
pub const SERVICE_KEY_LABEL: &str = "muster.service_key";
/// Label with a service's `container_name`.
pub const CONTAINER_NAME_LABEL: &str = "muster.container_name";
/// Label with the ports below a service's `expose`.
pub const EXPOSE_LABEL: &str = "muster.expose";
/// Label with the ports that a service's image exposes. A deployment sets it.
pub const IMAGE_PORTS_LABEL: &str = "muster.image_ports";
/// Label of a service whose image has a health check. A deployment sets it.
pub const IMAGE_HEALTH_LABEL: &str = "muster.image_health";

/// Maximum number of port ranges in a label. That many always fit into its value.
const LABEL_RANGES_MAX: usize = 256;

/// Ports of a container, from `first` to `last` inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortRange {
    pub protocol: Protocol,
    pub first: u16,
    pub last: u16,
}

impl PortRange {
    /// Parses `80`, `53/udp` or `8000-8010/tcp`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (numbers, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let protocol = match protocol.to_ascii_lowercase().as_str() {
            "tcp" => Protocol::Tcp,
            "udp" => Protocol::Udp,
            _ => return None,
        };
        let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
        let range = Self {
            protocol,
            first: first.parse().ok()?,
            last: last.parse().ok()?,
        };
        (1..=range.last).contains(&range.first).then_some(range)
    }

    /// Returns the value of a label with these ports, or `None` if there are no ports.
    #[must_use]
    pub fn label(ranges: Vec<Self>) -> Option<String> {
        let lowest = merged(ranges).into_iter().take(LABEL_RANGES_MAX);
        let words: Vec<String> = lowest.map(|range| range.to_string()).collect();
        (!words.is_empty()).then(|| words.join(","))
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last {
            write!(out, "{}/{}", self.first, self.protocol)
        } else {
            write!(out, "{}-{}/{}", self.first, self.last, self.protocol)
        }
    }
}

/// Sorts the ranges, and joins those that overlap or touch.
fn merged(mut ranges: Vec<PortRange>) -> Vec<PortRange> {
    ranges.sort();
    let mut merged: Vec<PortRange> = Vec::new();
    for range in ranges {
        if let Some(previous) = merged.last_mut()
            && previous.protocol == range.protocol
            && range.first <= previous.last.saturating_add(1)
        {
            previous.last = previous.last.max(range.last);
        } else {
            merged.push(range);
        }
    }
    merged
}

impl ServiceSpec {
    /// Returns the ports that a container of Compose would expose: those of `expose`, of `ports` and of the image.
    /// TCP comes first, and each protocol's ports are in ascending order.
    #[must_use]
    pub fn exposed_ports(&self) -> Vec<PortRange> {
        let mut ranges = Vec::new();
        for key in [EXPOSE_LABEL, IMAGE_PORTS_LABEL] {
            if let Some(value) = self.labels.get(key) {
                ranges.extend(value.split(',').filter_map(PortRange::parse));
            }
        }
        ranges.extend(self.endpoint.ports.iter().map(|port| PortRange {
            protocol: port.protocol,
            first: port.target,
            last: port.target,
        }));
        merged(ranges)
    }
}

/// What Docker's API of one node needs to know about projects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectView {
    /// `None` until a manager has sent a view.
    pub node_id: Option<NodeId>,
    /// The networks that the node has tasks or other containers in.
    pub networks: BTreeMap<NetworkId, JoinedNetwork>,
    /// The node's own tasks of projects, and those that run in its networks on other nodes.
    pub containers: BTreeMap<TaskId, ProjectContainer>,
    /// The node's remaining tasks.
    pub other_tasks: BTreeSet<TaskId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinedNetwork {
    pub name: String,
    pub subnet: Subnet,
    /// Address of the view's node in the network.
    pub gateway: Ipv4Addr,
    pub internal: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectContainer {
    pub identity: ComposeIdentity,
    /// Whether the name in `identity` refers to this task. Only one task of a view has a name.
    pub has_name: bool,
    /// Name of the container in its engine, such as `shop_web.1.<task id>`.
    pub engine_name: String,
    /// Name of the service in the cluster, such as `shop_web`.
    pub service_name: String,
    /// Id in the engine. `None` until the task's node has reported a container.
    pub container_id: Option<String>,
    pub is_running: bool,
    /// The result of the health check and of the readiness check.
    pub health: Option<ContainerHealth>,
    /// Whether the spec has a health check. Only then is it certain that the embedded engine has events for `health`.
    pub has_health_check: bool,
    /// The task's addresses in the networks of the view. A sidecar has those of the task whose network it shares.
    pub addresses: BTreeMap<NetworkId, Ipv4Addr>,
    /// Set if the restart policy replaces the task whatever its exit code.
    pub restart: Option<StopSettings>,
    /// Set for a task of another node.
    pub remote: Option<RemoteContainer>,
}

impl ProjectContainer {
    /// Returns the id that clients of Docker's API see.
    #[must_use]
    pub fn api_id(&self) -> Option<String> {
        self.container_id.as_deref().map(api_container_id)
    }
}

/// The properties that Compose gives a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComposeIdentity {
    pub name: String,
    pub project: String,
    /// The service's key in the Compose file.
    pub service: String,
    pub number: u32,
    /// Whether the container runs a single command, as under `docker compose run`.
    pub is_one_off: bool,
    pub exposed_ports: Vec<PortRange>,
    /// Ports of the ingress. The engine knows the ports that it publishes itself.
    pub published_ports: Vec<PortConfig>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ContainerHealth {
    Starting,
    Healthy,
    Unhealthy,
}

impl ContainerHealth {
    /// Returns the status in Docker's API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopSettings {
    pub signal: Option<String>,
    pub grace_period: Duration,
}

/// What the engine would report about a container, if it were on the view's node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteContainer {
    pub node_id: NodeId,
    pub node_name: String,
    pub image: String,
    pub hostname: String,
    pub labels: BTreeMap<String, String>,
    /// Empty unless a stack of the view's node shares a network with the task and mounts the socket with full access.
    pub env: Vec<String>,
    pub created_at: Timestamp,
}

impl ProjectView {
    /// Returns the task that has this name of Compose.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<(TaskId, &ProjectContainer)> {
        self.containers
            .iter()
            .find(|(_, container)| container.has_name && container.identity.name == name)
            .map(|(id, container)| (*id, container))
    }

    /// Takes over the tasks of this node whose service is gone, so the events of their last moments keep their labels.
    pub fn keep_removed_services(&mut self, previous: &Self) {
        for id in &self.other_tasks {
            if let Some(container) = previous.containers.get(id) {
                let stopping = ProjectContainer {
                    has_name: false,
                    is_running: false,
                    restart: None,
                    ..container.clone()
                };
                self.containers.insert(*id, stopping);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_has_each_port_once_and_in_order() {
        let written = ["53/UDP", "82", "80-81/tcp", "81", "443"];
        let ranges = written.into_iter().filter_map(PortRange::parse).collect();
        let label = PortRange::label(ranges);
        assert_eq!(label.as_deref(), Some("80-82/tcp,443/tcp,53/udp"));
        assert_eq!(PortRange::label(Vec::new()), None);
    }

    #[test]
    fn a_mapping_or_an_empty_range_is_no_port() {
        for wrong in ["", "0", "80:80", "90-80", "65536", "80/sctp", "http"] {
            assert_eq!(PortRange::parse(wrong), None, "{wrong}");
        }
    }
}
