//! Stores the last heartbeat time of nodes that are down in the replicated state. Only the leader
//! receives heartbeats. Without the stored time, a later leader could not distinguish a node that has been
//! gone for a minute from one that has been gone for a month. Pure.

use muster_core::state::State;
use muster_types::{id::NodeId, node::NodeState, time::Timestamp};

use crate::leases::Leases;

/// Maximum nodes in one command, to keep it small. The others follow with the next command.
pub(super) const NOTES_MAX: usize = 1_000;

/// Returns the nodes whose rows differ from what this leader knows. A row is written when its node
/// goes down, and again when the node is back, so heartbeats cost no log entries.
pub(super) fn notes(state: &State, leases: &Leases) -> Vec<(NodeId, Option<Timestamp>)> {
    let liveness = leases.liveness();
    let notes = state
        .nodes()
        .filter_map(|node| match (liveness.of(node.id), node.last_seen) {
            (NodeState::Down, None) => {
                let last_seen = leases.last_seen_or_begun(node.id)?;
                // A node that joined but never sent a heartbeat counts from its creation.
                Some((node.id, Some(last_seen.max(node.created_at))))
            }
            (NodeState::Ready, Some(_)) => Some((node.id, None)),
            (NodeState::Down, Some(_)) | (NodeState::Ready, None) | (NodeState::Unknown, _) => None,
        });
    notes.take(NOTES_MAX).collect()
}
