//! Finds the tasks that a request for the current logs leaves out. Pure.
//!
//! Each slot shows its tasks that have started and not finished. A slot without such a task shows its last one, so a
//! service that has crashed, completed or been stopped still has a log. A task that failed is also shown during the
//! first minute of its successor, because the next attempt of a crash loop has not printed its error yet.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_core::{services::runs, state::State};
use muster_types::{
    id::{ServiceId, TaskId},
    task::{Slot, Task},
    task_state::TaskState,
    time::Timestamp,
};

use super::{LogScope, subject};

/// Time for which a task has to run before the failure of its predecessor is history.
const RECOVERY_TIME: Duration = Duration::from_mins(1);

/// Returns the finished tasks of the scope that are not current.
pub(super) fn tasks(state: &State, scope: &LogScope, now: Timestamp) -> BTreeSet<TaskId> {
    if scope.only_task().is_some() {
        return BTreeSet::new();
    }
    let mut shown = BTreeSet::new();
    for service in scope.service_ids(state) {
        shown.extend(shown_finished_tasks(state, service, now));
        // A migration is current while it holds back the rollout.
        let is_held_back = state
            .service(service)
            .is_some_and(|row| row.hook().is_some());
        if is_held_back && let Some(hook) = runs::hooks(state, service).last() {
            shown.extend(shown_finished_tasks(state, hook, now));
        }
    }
    let all = scope.tasks(state).into_iter();
    all.filter(|task| task.status.state.is_final() && !shown.contains(&task.id))
        .filter(|task| subject(task).is_some())
        .map(|task| task.id)
        .collect()
}

/// Returns the finished tasks of a service that are still shown, at most one for each slot.
fn shown_finished_tasks(state: &State, service: ServiceId, now: Timestamp) -> Vec<TaskId> {
    let mut slots: BTreeMap<Slot, Vec<&Task>> = BTreeMap::new();
    for task in state.tasks_of_service(service) {
        if subject(task).is_some() {
            slots.entry(task.slot).or_default().push(task);
        }
    }
    let mut shown = Vec::new();
    for tasks in slots.values() {
        let finished = tasks.iter().filter(|task| task.status.state.is_final());
        let Some(last) = finished.max_by_key(|task| (task.created_at, task.id)) else {
            continue;
        };
        let is_replaced = tasks
            .iter()
            .filter(|task| task.is_active())
            .any(|task| last.status.state != TaskState::Failed || has_recovered(task, now));
        if !is_replaced {
            shown.push(last.id);
        }
    }
    shown
}

fn has_recovered(successor: &Task, now: Timestamp) -> bool {
    let running_at = successor.status.running_at;
    running_at.is_some_and(|since| now.since(since) >= RECOVERY_TIME)
}
