//! Requirements for a node. Each filter is one file with one function, which both checks and
//! explains.
//!
//! To add a filter, add its file, its line in this module, and the values that it reads in the spec
//! and in [`muster_types::waiting::Refusal`].

mod availability;
mod constraint;
mod host_port;
mod max_replicas;
mod networks;
mod platform;
mod ready;
mod resources;
mod version;

pub(super) use self::constraint::check as constraints;
use muster_types::{
    node::{Node, NodeState},
    waiting::Refusal,
};

use super::offer::{Offer, Want};

type NodeFilter = fn(&Want<'_>, &Node) -> Result<(), Refusal>;
type RoomFilter = fn(&Want<'_>, &Offer<'_>) -> Result<(), Refusal>;

/// Filters that decide from the node's spec and description whether the task belongs there. The
/// most permanent reasons come first.
const FITNESS: [NodeFilter; 5] = [
    constraint::check,
    platform::check,
    availability::check,
    networks::check,
    version::check,
];

/// Filters that decide whether the node can take the task now. The cheap ones come first.
const ROOM: [RoomFilter; 3] = [max_replicas::check, resources::check, host_port::check];

/// Applies all filters except those for room. A drain or an unmet constraint is reported even for a
/// node that is down.
pub(super) fn fitness(want: &Want<'_>, node: &Node, state: NodeState) -> Result<(), Refusal> {
    FITNESS.iter().try_for_each(|check| check(want, node))?;
    ready::check(node, state)
}

/// Checks what the template requires of a node that already runs one of its tasks.
pub(super) fn demands(want: &Want<'_>, offer: &Offer<'_>) -> Result<(), Refusal> {
    constraint::check(want, offer.node)?;
    resources::check(want, offer)
}

/// Applies every filter. The first refusal counts.
pub(super) fn check(want: &Want<'_>, offer: &Offer<'_>) -> Result<(), Refusal> {
    ready::check(offer.node, offer.state)?;
    FITNESS
        .iter()
        .try_for_each(|check| check(want, offer.node))?;
    ROOM.iter().try_for_each(|check| check(want, offer))
}
