//! The roster's order for one task. The task's actor follows it, and other parts of the agent only read it.

use std::sync::Arc;

use muster_types::assignment::Assignment;

use super::machine::TaskGoal;

/// The roster's order to an actor.
#[derive(Clone, Debug)]
pub(crate) struct TaskOrder {
    pub(crate) assignment: Arc<Assignment>,
    /// Number of lease outages when a manager requested the task. If there is another one, the
    /// managers replace the task, so it must not run however long it waited for the disk. `None`
    /// means that the lease was over at the time of the request, or that the task was read from
    /// disk.
    pub(crate) ordered_after: Option<u64>,
    /// The managers do not know the task.
    pub(crate) forget: bool,
}

impl TaskOrder {
    pub(crate) fn is_stop(&self) -> bool {
        self.wanted().is_stop()
    }

    pub(super) fn wanted(&self) -> TaskGoal {
        if self.forget {
            TaskGoal::Forget
        } else {
            self.assignment.desired.into()
        }
    }
}
