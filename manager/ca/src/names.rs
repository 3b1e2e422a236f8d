//! The names of managers and nodes in their certificates.

use muster_types::id::{ClusterId, NodeId};

/// Returns the name that all managers of a cluster have, whatever their addresses. Only managers'
/// certificates contain it, so a worker's key is not enough to pose as a manager.
#[must_use]
pub fn manager_name(cluster: ClusterId) -> String {
    format!("manager.{cluster}.muster")
}

/// Returns the name of one node.
#[must_use]
pub fn node_name(cluster: ClusterId, node: NodeId) -> String {
    format!("{node}.node.{cluster}.muster")
}
