//! Judges the moves of a rebalance.

use std::collections::BTreeMap;

use muster_types::{
    id::TaskId,
    progress::{ProgressState, TaskMove, TaskProgress},
    task::Task,
};

use super::task::replacement_is;
use super::{
    Down,
    task::{failure, is_serving},
};
use crate::state::State;

/// Remembers the moves that are over, because their tasks may disappear from the task history.
#[derive(Debug)]
pub struct MovesJudge {
    moves: Vec<TaskMove>,
    over: BTreeMap<TaskId, (ProgressState, String)>,
}

impl MovesJudge {
    #[must_use]
    pub fn new(moves: Vec<TaskMove>) -> Self {
        Self {
            moves,
            over: BTreeMap::new(),
        }
    }

    /// Returns the progress of each move, in the given order. A task that stays in place is stuck.
    /// The whole has converged once every move is over.
    pub fn progress(&mut self, state: &State, down: &Down) -> (ProgressState, Vec<TaskProgress>) {
        let mut all = Vec::new();
        for one in &self.moves {
            let known = self.over.get(&one.task).cloned();
            let (progress, reason) = known.unwrap_or_else(|| moving(one, state, down));
            if matches!(progress, ProgressState::Converged | ProgressState::Stuck) {
                self.over.insert(one.task, (progress, reason.clone()));
            }
            all.push(TaskProgress {
                task: one.task,
                name: format!("{}.{}", one.service_name, one.slot),
                state: progress,
                reason,
            });
        }
        let state = if self.over.len() == self.moves.len() {
            ProgressState::Converged
        } else {
            ProgressState::Underway
        };
        (state, all)
    }
}

fn moving(one: &TaskMove, state: &State, down: &Down) -> (ProgressState, String) {
    let underway = |next: &Task| (ProgressState::Underway, replacement_is(next));
    let stayed = |why: &str| (ProgressState::Stuck, why.to_owned());
    let own = state.task(one.task);
    let born = own.map(|task| task.created_at);
    let in_place = state.tasks_of_slot(one.service, one.slot).filter(|task| {
        task.id != one.task
            && task.node_id == Some(one.to)
            && born.is_none_or(|born| task.created_at >= born)
    });
    let newest = in_place.max_by_key(|task| (task.created_at, task.id));
    let Some(own) = own.filter(|task| task.is_active()) else {
        return match newest {
            Some(next) if is_serving(next, down) => (ProgressState::Converged, String::new()),
            Some(next) if next.is_active() => underway(next),
            Some(_) | None => stayed("it stopped before it had moved"),
        };
    };
    if own.moves_to.is_none() {
        return match newest.filter(|next| next.status.state.is_failure()) {
            Some(next) => stayed(&format!("its replacement failed: {}", failure(next))),
            None => stayed(
                "the move was cancelled, because its node or service changed or the new node has no room left",
            ),
        };
    }
    match (newest.filter(|next| next.is_active()), &own.waiting) {
        (Some(next), _) => underway(next),
        (None, Some(waiting)) => (ProgressState::Waiting, waiting.to_string()),
        (None, None) => (
            ProgressState::Underway,
            "its replacement has not been created yet".to_owned(),
        ),
    }
}
