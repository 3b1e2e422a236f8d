//! Start time of a task, as the planner chooses it and as its row records it.

use muster_types::{task::Task, task_state::DesiredState, time::Timestamp};

/// If the start is later, the task's node prepares the container now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartCondition {
    AtOnce,
    /// The task starts once the other tasks in its slot have terminated.
    AfterPredecessor,
    /// The task also waits for the end of a restart delay.
    At(Timestamp),
}

impl StartCondition {
    /// Returns the start time of a task that should run.
    #[must_use]
    pub fn of(task: &Task) -> Self {
        match (task.desired, task.start_after) {
            (DesiredState::Ready, None) => StartCondition::AfterPredecessor,
            (DesiredState::Ready, Some(at)) => StartCondition::At(at),
            (DesiredState::Running | DesiredState::Shutdown | DesiredState::Remove, _) => {
                StartCondition::AtOnce
            }
        }
    }

    /// Returns the two fields of a task that record its start time.
    pub(in crate::plan) fn into_desired(self) -> (DesiredState, Option<Timestamp>) {
        match self {
            StartCondition::AtOnce => (DesiredState::Running, None),
            StartCondition::AfterPredecessor => (DesiredState::Ready, None),
            StartCondition::At(at) => (DesiredState::Ready, Some(at)),
        }
    }
}
