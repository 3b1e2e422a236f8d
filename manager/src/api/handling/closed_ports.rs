//! Published ports that are closed on some nodes, by service. Pure.
//!
//! Requests to such a port of such a node reach another process that holds it there. Users
//! therefore see the closed ports wherever the service is shown.

use muster_core::state::State;
use muster_proto::v1;
use muster_types::{
    endpoint::{ClosedPort, PublishMode},
    service::Service,
};

use super::lookup;
use crate::dispatcher::sessions::ClosedPorts;

/// Ordered by node, then by port.
pub(in crate::api) fn of_service(
    state: &State,
    closed: &ClosedPorts,
    service: &Service,
) -> Vec<v1::ClosedPortOnNode> {
    let publishes = |closed: &ClosedPort| {
        service.ports.iter().any(|own| {
            own.mode == PublishMode::Ingress
                && (own.protocol, own.published) == (closed.protocol, closed.port)
        })
    };
    let nodes = closed
        .iter()
        .filter_map(|(id, ports)| Some((state.node(*id)?, ports)));
    let on_nodes = nodes.flat_map(|(node, ports)| ports.iter().map(move |port| (node, port)));
    on_nodes
        .filter(|(_, closed)| publishes(closed))
        .map(|(node, closed)| v1::ClosedPortOnNode {
            port: Some(closed.into()),
            node_id: node.id.to_string(),
            node_name: lookup::name(state, node),
        })
        .collect()
}
