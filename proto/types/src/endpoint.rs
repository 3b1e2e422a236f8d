//! Published ports of a service.

use std::{fmt, net::IpAddr};

use serde::{Deserialize, Serialize};

use crate::{network::EndpointMode, route::Route};

/// SCTP is missing, because the ingress does not support it.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
pub enum Protocol {
    #[default]
    Tcp,
    Udp,
}

#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
pub enum PublishMode {
    /// Open on every node. Connections go to ready tasks anywhere in the cluster.
    #[default]
    Ingress,
    /// Bound by the executor on the task's own host.
    Host,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortConfig {
    pub protocol: Protocol,
    /// Port in the container.
    pub target: u16,
    /// Port on the hosts. Zero in a spec requests a port from the allocator (ingress) or the engine
    /// (host). In [`crate::service::Service::ports`] it is always set for ingress.
    pub published: u16,
    pub mode: PublishMode,
    /// Address of the host on which the port is bound. `None` stands for all addresses. An ingress port
    /// is open on the nodes that have the address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_ip: Option<IpAddr>,
}

impl PortConfig {
    /// Returns whether one host can bind only one of the two ports. A port that is not chosen yet
    /// conflicts with none.
    #[must_use]
    pub fn conflicts_with(&self, other: &Self) -> bool {
        let overlap = |one: IpAddr, other: IpAddr| {
            one == other
                || one.is_ipv4() == other.is_ipv4()
                    && (one.is_unspecified() || other.is_unspecified())
        };
        self.published != 0
            && (self.protocol, self.published) == (other.protocol, other.published)
            && match (self.host_ip, other.host_ip) {
                (Some(one), Some(other)) => overlap(one, other),
                (None, _) | (_, None) => true,
            }
    }
}

/// An ingress port that a node could not open. It is not replicated: the leader knows it from the
/// node's session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClosedPort {
    pub protocol: Protocol,
    pub port: u16,
    pub reason: ClosedReason,
}

/// Formats the sentence for the node's log and description.
impl fmt::Display for ClosedPort {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.protocol {
            Protocol::Tcp => write!(out, "port {}", self.port)?,
            Protocol::Udp => write!(out, "port {}/udp", self.port)?,
        }
        match &self.reason {
            ClosedReason::InUse => out.write_str(
                " is already in use by another process on this host; stop that process or publish \
                 another port",
            ),
            ClosedReason::Other(error) => write!(
                out,
                " cannot be opened on this host: {error}; fix the cause there or publish another \
                 port"
            ),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClosedReason {
    /// Another process on the host listens on the port.
    InUse,
    /// Error text of the operating system.
    Other(String),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EndpointSpec {
    pub ports: Vec<PortConfig>,
    /// Applies to the service's name in its networks.
    #[serde(default, skip_serializing_if = "EndpointMode::is_default")]
    pub mode: EndpointMode,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<Route>,
}

impl EndpointSpec {
    /// Ports that the allocator assigns when `published` is zero. Swarm uses the same range.
    pub const DYNAMIC_PORTS: std::ops::RangeInclusive<u16> = 30_000..=32_767;

    pub fn host_ports(&self) -> impl Iterator<Item = &PortConfig> {
        self.ports.iter().filter(|p| p.mode == PublishMode::Host)
    }

    pub fn ingress_ports(&self) -> impl Iterator<Item = &PortConfig> {
        self.ports.iter().filter(|p| p.mode == PublishMode::Ingress)
    }

    /// Returns whether an ingress port is limited to one address.
    #[must_use]
    pub fn has_ingress_address(&self) -> bool {
        self.ingress_ports().any(|port| port.host_ip.is_some())
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Protocol::Tcp => out.write_str("tcp"),
            Protocol::Udp => out.write_str("udp"),
        }
    }
}

impl fmt::Display for PublishMode {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PublishMode::Ingress => out.write_str("ingress"),
            PublishMode::Host => out.write_str("host"),
        }
    }
}
