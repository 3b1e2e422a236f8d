//! Fills in Swarm's placeholders in assignments that are about to be sent so that nodes of every
//! version can run them. Pure.
//!
//! This is deliberately not part of [`muster_core::assign`]. After each change of the state, a
//! session compares what the node was sent with what it should know, and most assignments are never
//! sent again. Only those that are sent need the values.

use std::sync::Arc;

use muster_core::{services::predicates, state::State};
use muster_types::assignment::Assignment;

/// Uses the present values. A running task keeps the values that its container was created with.
pub(crate) fn fill_in(state: &State, assignments: &mut [Assignment]) {
    for assignment in assignments {
        let Some(task) = state.task(assignment.task_id) else {
            continue;
        };
        let container = &assignment.template.spec.container;
        if let Some(filled) =
            predicates::with_values(state, task, |values| values.fill_container(container))
        {
            Arc::make_mut(&mut assignment.template).spec.container = filled;
        }
    }
}
