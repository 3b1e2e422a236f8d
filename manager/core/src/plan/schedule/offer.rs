//! The two sides that a filter compares: the task to place, and a node.

use muster_types::{
    node::{Node, NodeState},
    task::Template,
};

use crate::state::{State, counts::NodeUse};

/// The task to place.
#[derive(Clone, Copy, Debug)]
pub(super) struct PlacementRequest<'a> {
    pub template: &'a Template,
    /// Has the networks that the template names.
    pub state: &'a State,
}

/// A node and its free resources.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeOffer<'a> {
    pub node: &'a Node,
    pub state: NodeState,
    pub in_use: &'a NodeUse,
    /// Active tasks of the service on this node, without the slot to be placed.
    pub replicas: u32,
}
