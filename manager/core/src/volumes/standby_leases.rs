//! The leader's response to a node that enforces the fence of a standby.
//!
//! The node asks with each heartbeat. A standby that the state lacks does not end the fence by itself, because that is
//! also what a former primary finds after a promotion. Only the place of the volumes distinguishes the two cases.

use muster_types::{
    id::{NodeId, StandbyId},
    volume::Volume,
};

use super::{is_in_doubt, unknown_generation};
use crate::state::State;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseVerdict {
    /// The tasks may serve for another lease.
    Granted,
    /// A promotion has begun, or the state was restored or has gone back, and may lack one.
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
    match state.standbys().get(id) {
        Some(standby) if standby.primary != node || standby.promotion.is_some() => {
            LeaseVerdict::Withheld
        }
        Some(_) if has_later_generation(state, &on_node) => LeaseVerdict::Withheld,
        Some(standby) if standby.is_recovered && may_be_promoted(state, &on_node) => {
            LeaseVerdict::Withheld
        }
        Some(_) => LeaseVerdict::Granted,
        None if on_node.is_empty() => LeaseVerdict::Obsolete,
        None if may_be_promoted(state, &on_node) || awaits_former_tasks(state, node, volumes) => {
            LeaseVerdict::Withheld
        }
        None => LeaseVerdict::Released,
    }
}

/// Returns whether a restored state may lack a promotion of these volumes. A promotion takes them all at once, so one
/// confirmed volume rules it out, unless a node has reported a later generation of another.
fn may_be_promoted(state: &State, volumes: &[&Volume]) -> bool {
    volumes.iter().all(|volume| is_in_doubt(state, volume)) || has_later_generation(state, volumes)
}

/// Returns whether a node has reported a generation of one of the volumes that the state does not know.
fn has_later_generation(state: &State, volumes: &[&Volume]) -> bool {
    volumes
        .iter()
        .any(|volume| unknown_generation(state, volume).is_some())
}

/// Returns whether some of the volumes were promoted, and the node has yet to stop tasks. A promotion leaves a volume
/// behind whose data was replaced after the copy began.
fn awaits_former_tasks(state: &State, node: NodeId, volumes: &[String]) -> bool {
    let was_promoted = volumes
        .iter()
        .any(|name| state.standbys().lost_period_on(name, node).is_some());
    was_promoted
        && state
            .tasks_of_node(node)
            .any(|task| !task.is_active() && task.holds_resources())
}
