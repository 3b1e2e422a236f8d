//! Published ports.

use std::collections::BTreeSet;

use super::{Result, ValidationError, count};
use crate::endpoint::{EndpointSpec, PortConfig, PublishMode};

/// Maximum number of published ports of a service. It is enough for the relay ports of a TURN server. Every ingress
/// port is a listener on every node, and the ingress reserves 2,048 file descriptors for its listeners.
const PORTS_MAX: usize = 1024;

pub(super) fn check(endpoint: &EndpointSpec) -> Result {
    count("ports", "published ports", endpoint.ports.len(), PORTS_MAX)?;
    let mut unnumbered = BTreeSet::new();
    for (index, port) in endpoint.ports.iter().enumerate() {
        if port.target == 0 {
            return Err(ValidationError::new(
                "ports",
                "a published port leads to port 0 of the container",
                "name the port the container listens on",
            ));
        }
        // In one network namespace a port can be bound only once, either by the ingress or by a
        // container.
        let earlier = &endpoint.ports[..index];
        if earlier.iter().any(|other| port.conflicts_with(other)) {
            return Err(ValidationError::new(
                "ports",
                format!(
                    "port {}/{} is published twice",
                    port.published, port.protocol
                ),
                "leave one of them out",
            ));
        }
        // The ingress knows a port by its number, at whichever address a client arrives.
        let has_other_target = |other: &PortConfig| {
            [port.mode, other.mode] == [PublishMode::Ingress; 2]
                && (other.protocol, other.published) == (port.protocol, port.published)
                && other.target != port.target
        };
        if port.published != 0 && earlier.iter().any(has_other_target) {
            return Err(ValidationError::new(
                "ports",
                format!(
                    "port {}/{} leads to different ports of the container at different addresses",
                    port.published, port.protocol
                ),
                "publish them in host mode, or choose another port for one of them",
            ));
        }
        if port.published == 0 && !unnumbered.insert(port) {
            return Err(ValidationError::new(
                "ports",
                format!(
                    "port {}/{} of the container is published twice without a fixed port",
                    port.target, port.protocol
                ),
                "leave one of them out",
            ));
        }
    }
    Ok(())
}
