//! Requirements for a node. Each filter is one file with one function, which both checks and
//! explains.
//!
//! To add a filter, add its file, its line in this module, and the values that it reads in the spec
//! and in [`muster_types::waiting::FilterFailure`].

mod availability;
mod devices;
mod host_port;
mod max_replicas;
mod networks;
mod paths;
mod platform;
mod ready;
mod resources;

use muster_types::{
    node::{Node, NodeState},
    waiting::FilterFailure,
};

use super::offer::{NodeOffer, PlacementRequest};

use crate::services::constraints;

type NodeFilter = fn(&PlacementRequest<'_>, &Node) -> Result<(), FilterFailure>;
type RoomFilter = fn(&PlacementRequest<'_>, &NodeOffer<'_>) -> Result<(), FilterFailure>;

/// Filters that decide from the node's spec and description whether the task belongs there. The
/// most permanent reasons come first.
const FITNESS: [NodeFilter; 6] = [
    |want, node| constraints::check(want.template, node),
    platform::check,
    availability::check,
    networks::check,
    devices::check,
    paths::check,
];

/// Filters that decide whether the node can take the task now. The cheap ones come first.
const ROOM: [RoomFilter; 4] = [
    max_replicas::check,
    resources::check,
    host_port::check,
    devices::check_free,
];

/// Applies all filters except those for room. A drain or an unmet constraint is reported even for a
/// node that is down.
pub(super) fn fitness(
    want: &PlacementRequest<'_>,
    node: &Node,
    state: NodeState,
) -> Result<(), FilterFailure> {
    FITNESS.iter().try_for_each(|check| check(want, node))?;
    ready::check(node, state)
}

/// Checks what the template requires of a node that already runs one of its tasks.
pub(super) fn demands(
    want: &PlacementRequest<'_>,
    offer: &NodeOffer<'_>,
) -> Result<(), FilterFailure> {
    constraints::check(want.template, offer.node)?;
    resources::check(want, offer)
}

/// Applies every filter. The first rejection counts.
pub(super) fn check(
    want: &PlacementRequest<'_>,
    offer: &NodeOffer<'_>,
) -> Result<(), FilterFailure> {
    ready::check(offer.node, offer.state)?;
    FITNESS
        .iter()
        .try_for_each(|check| check(want, offer.node))?;
    ROOM.iter().try_for_each(|check| check(want, offer))
}
