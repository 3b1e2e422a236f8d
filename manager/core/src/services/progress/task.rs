//! Judges what the state of one task means for a change.

use muster_types::{
    budget::BudgetExceeded, progress::ProgressState, task::Task, task_state::DesiredState,
    waiting::WaitingReason,
};

use super::{Down, FAILURES_MAX};
use crate::state::State;

pub(super) fn is_node_down(task: &Task, down: &Down) -> bool {
    task.node_id.is_some_and(|node| down.contains(&node))
}

pub(crate) fn is_serving(task: &Task, down: &Down) -> bool {
    task.status.is_ready() && task.is_active() && !is_node_down(task, down)
}

/// Returns whether the node is down and the task had not terminated when the node was last seen.
pub(super) fn is_lost(task: &Task, down: &Down) -> bool {
    is_node_down(task, down) && !task.status.state.is_final()
}

/// Returns whether no node accepts the task. A node that is down counts as no node. A task that
/// only waits for its turn is not blocked.
pub(crate) fn is_blocked(task: &Task, down: &Down) -> bool {
    if !task.is_active() {
        return false;
    }
    let waits = task
        .waiting
        .as_ref()
        .is_some_and(|waiting| task.start_after.is_none() && !waiting.is_transient());
    is_lost(task, down) || (task.node_id.is_none() && waits)
}

/// Returns whether the task failed and another attempt follows after a wait.
pub(super) fn is_followed(task: &Task) -> bool {
    task.status.state.is_failure()
        && task
            .waiting
            .as_ref()
            .is_some_and(|waiting| waiting.reason() != WaitingReason::RestartsUsedUp)
}

/// Returns the number of failures in a row. This task's own failure counts if another attempt
/// follows.
pub(crate) fn failures_in_a_row(task: &Task) -> u32 {
    task.restarts
        .failures
        .saturating_add(u32::from(is_followed(task)))
}

/// Returns whether the next attempt after a failure waits for the end of its delay. This task is
/// then either the failed one or the next one.
pub(crate) fn waits_to_restart(task: &Task) -> bool {
    let is_held =
        task.start_after.is_some() && task.desired == DesiredState::Ready && task.is_active();
    is_followed(task) || (task.restarts.failures > 0 && is_held)
}

/// Returns the most detailed text about the task's failure.
pub(crate) fn failure(task: &Task) -> &str {
    task.status.error.as_deref().unwrap_or(&task.status.message)
}

pub(crate) fn replacement_is(next: &Task) -> String {
    format!(
        "its replacement is {}",
        next.status.state.to_string().to_lowercase()
    )
}

/// Returns the state of a change that waits for a disruption budget. It is stuck unless a task is on its way in the
/// slot that uses up the budget.
pub(crate) fn of_budget(
    state: &State,
    down: &Down,
    exceeded: &BudgetExceeded,
) -> (ProgressState, String) {
    let slot = state
        .service_named(&exceeded.service)
        .zip(exceeded.unavailable);
    let mut tasks = slot
        .into_iter()
        .flat_map(|(service, slot)| state.tasks_of_slot(service.id, slot));
    let is_underway = |task: &Task| {
        task.is_active() && !is_blocked(task, down) && failures_in_a_row(task) < FAILURES_MAX
    };
    let state = if tasks.any(is_underway) {
        ProgressState::Waiting
    } else {
        ProgressState::Stuck
    };
    (state, exceeded.to_string())
}
