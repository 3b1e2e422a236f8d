//! Decides how long a host that shuts down waits for the successors of its tasks.
//!
//! The tasks of such a node migrate as in a drain ([`super::disruption`]), but all at once, because the host
//! does not wait for turns. The node stops the tasks that are left, so the planner stops none of them.

use muster_types::{
    id::NodeId,
    task::{Slot, Task},
    task_state::{DesiredState, TaskState},
    waiting::{FilterFailure, WaitingOn},
};

use crate::state::State;

/// Number of successors that may fail before the host stops waiting for the slot.
const FAILURES_MAX: u32 = 2;

/// Returns whether a task of the node serves, and is expected to get a successor on another node.
#[must_use]
pub fn awaits_successors(state: &State, node: NodeId) -> bool {
    state.tasks_of_node(node).any(|task| {
        let serves = task.is_active() && task.status.state == TaskState::Running;
        serves && matches!(task.slot, Slot::Number(_)) && may_be_replaced(state, task)
    })
}

fn may_be_replaced(state: &State, task: &Task) -> bool {
    let successor = state
        .tasks_of_slot(task.service_id, task.slot)
        .filter(|other| other.id != task.id && other.desired <= DesiredState::Running)
        .max_by_key(|other| (other.created_at, other.id));
    // Without one, the next plan creates it.
    successor.is_none_or(|successor| {
        let failures = (successor.restarts.attempts).saturating_sub(task.restarts.attempts);
        failures < FAILURES_MAX && !successor.waiting.as_ref().is_some_and(is_blocked)
    })
}

fn is_blocked(waiting: &WaitingOn) -> bool {
    match waiting {
        // A new leader knows the state of all nodes within one lease.
        WaitingOn::NoSuitableNode { rejections, .. } => !rejections
            .iter()
            .any(|(_, rejection)| *rejection == FilterFailure::NodeUnknown),
        WaitingOn::NoNodes
        | WaitingOn::RestartsUsedUp { .. }
        | WaitingOn::Outage { .. }
        | WaitingOn::NoAddress { .. }
        | WaitingOn::Volume { .. } => true,
        WaitingOn::RestartDelay { .. }
        | WaitingOn::Predecessor
        | WaitingOn::Isolation { .. }
        | WaitingOn::Budget(_)
        | WaitingOn::Turn => false,
    }
}
