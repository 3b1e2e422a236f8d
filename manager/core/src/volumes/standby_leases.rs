//! The leader's response to a node that enforces the fence of a standby.
//!
//! The node asks with each heartbeat. A standby that the state lacks does not end the fence by itself, because that is
//! also what a former primary finds after a promotion. Only the place of the volumes distinguishes the two cases.

use muster_types::{
    id::{NodeId, StandbyId},
    volume::Volume,
};

use super::is_in_doubt;
use crate::state::State;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseVerdict {
    /// The tasks may serve for another lease.
    Granted,
    /// A promotion has begun, or the state was restored and may lack one.
    Withheld,
    /// The standby is gone and was not promoted. The tasks need no lease any more.
    Released,
    /// The standby is gone, and so are the volumes. The fence stays until their tasks have finished.
    Obsolete,
}

/// `volumes` are the names of the standby's volumes, as the node has stored them.
#[must_use]
pub fn verdict(state: &State, node: NodeId, id: StandbyId, volumes: &[String]) -> LeaseVerdict {
    let on_node: Vec<&Volume> = volumes
        .iter()
        .filter_map(|name| state.volumes().get(name))
        .filter(|volume| volume.node == Some(node))
        .collect();
    if on_node.iter().any(|volume| is_in_doubt(state, volume)) {
        return LeaseVerdict::Withheld;
    }
    match state.standbys().get(id) {
        Some(standby) if standby.primary == node && standby.promotion.is_none() => {
            LeaseVerdict::Granted
        }
        Some(_) => LeaseVerdict::Withheld,
        None if on_node.is_empty() => LeaseVerdict::Obsolete,
        // A promotion takes all volumes at once.
        None => LeaseVerdict::Released,
    }
}
