//! The ordered list of task states, and the component that moves a task on from each of them (after
//! SwarmKit's `design/task_model.md`).
//!
//! A task's state only moves forward. No match on it has a wildcard arm, so a new state breaks
//! compilation wherever it matters.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::restart::RestartCondition;

/// Observed state of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TaskState {
    /// Created by the orchestrator. Its ports are not allocated yet.
    New,
    /// Waits for a node.
    Pending,
    /// Has a node that has not received the task yet.
    Assigned,
    /// The agent has the task on disk.
    Accepted,
    /// The agent pulls the image and creates the container.
    Preparing,
    /// Prepared. Waits for its desired state to become Running.
    Ready,
    /// The container is starting, or is running and has not passed its health check yet.
    Starting,
    /// Runs and is ready for traffic.
    Running,
    /// Exited by itself, successfully.
    Complete,
    /// Stopped on request.
    Shutdown,
    /// Exited by itself, unsuccessfully.
    Failed,
    /// Could not start on its node.
    Rejected,
    /// Its node was lost, so the outcome of the task is unknown.
    Orphaned,
}

/// Component that may move a task out of a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateOwner {
    Allocator,
    Scheduler,
    Agent,
    /// The state is final.
    Nobody,
}

/// Desired state of a task. It only moves forward, too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum DesiredState {
    /// Prepare the container, and do not start it yet.
    Ready,
    Running,
    /// Leave the ingress, drain connections, and stop. The row and the container remain as history.
    Shutdown,
    /// Like Shutdown, and then remove the container. The row is deleted when the agent has
    /// confirmed it.
    Remove,
}

impl TaskState {
    pub const ALL: [TaskState; 13] = [
        TaskState::New,
        TaskState::Pending,
        TaskState::Assigned,
        TaskState::Accepted,
        TaskState::Preparing,
        TaskState::Ready,
        TaskState::Starting,
        TaskState::Running,
        TaskState::Complete,
        TaskState::Shutdown,
        TaskState::Failed,
        TaskState::Rejected,
        TaskState::Orphaned,
    ];

    #[must_use]
    pub fn owner(self) -> StateOwner {
        match self {
            TaskState::New => StateOwner::Allocator,
            TaskState::Pending => StateOwner::Scheduler,
            TaskState::Assigned
            | TaskState::Accepted
            | TaskState::Preparing
            | TaskState::Ready
            | TaskState::Starting
            | TaskState::Running => StateOwner::Agent,
            TaskState::Complete
            | TaskState::Shutdown
            | TaskState::Failed
            | TaskState::Rejected
            | TaskState::Orphaned => StateOwner::Nobody,
        }
    }

    /// Returns whether the task's container has stopped running, as far as anyone can know.
    #[must_use]
    pub fn is_final(self) -> bool {
        self.owner() == StateOwner::Nobody
    }

    /// Returns whether rollouts and restart policies count this terminal state as a failure.
    #[must_use]
    pub fn is_failure(self) -> bool {
        match self {
            TaskState::Failed | TaskState::Rejected | TaskState::Orphaned => true,
            TaskState::New
            | TaskState::Pending
            | TaskState::Assigned
            | TaskState::Accepted
            | TaskState::Preparing
            | TaskState::Ready
            | TaskState::Starting
            | TaskState::Running
            | TaskState::Complete
            | TaskState::Shutdown => false,
        }
    }

    /// Returns whether the agent can report this terminal state and it is unwanted. A task that
    /// is to run forever has failed if it exits, whatever its exit code.
    #[must_use]
    pub fn failed_by_itself(self, condition: RestartCondition) -> bool {
        match self {
            TaskState::Failed | TaskState::Rejected => true,
            TaskState::Complete => condition == RestartCondition::Any,
            TaskState::New
            | TaskState::Pending
            | TaskState::Assigned
            | TaskState::Accepted
            | TaskState::Preparing
            | TaskState::Ready
            | TaskState::Starting
            | TaskState::Running
            | TaskState::Shutdown
            // The node was lost. This says nothing about the service.
            | TaskState::Orphaned => false,
        }
    }

    /// Returns whether `next` may follow this state. States only move forward, and an agent may
    /// skip some.
    #[must_use]
    pub fn may_become(self, next: TaskState) -> bool {
        !self.is_final() && next > self
    }
}

impl fmt::Display for TaskState {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(match self {
            TaskState::New => "New",
            TaskState::Pending => "Pending",
            TaskState::Assigned => "Assigned",
            TaskState::Accepted => "Accepted",
            TaskState::Preparing => "Preparing",
            TaskState::Ready => "Ready",
            TaskState::Starting => "Starting",
            TaskState::Running => "Running",
            TaskState::Complete => "Complete",
            TaskState::Shutdown => "Shutdown",
            TaskState::Failed => "Failed",
            TaskState::Rejected => "Rejected",
            TaskState::Orphaned => "Orphaned",
        })
    }
}

impl fmt::Display for DesiredState {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(match self {
            DesiredState::Ready => "Ready",
            DesiredState::Running => "Running",
            DesiredState::Shutdown => "Shutdown",
            DesiredState::Remove => "Remove",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_is_in_order_and_final_states_come_last() {
        assert!(TaskState::ALL.is_sorted());
        assert!(TaskState::ALL.is_sorted_by_key(|s| s.is_final()));
    }

    #[test]
    fn a_task_never_leaves_a_final_state() {
        for from in TaskState::ALL.into_iter().filter(|s| s.is_final()) {
            assert!(
                TaskState::ALL.into_iter().all(|to| !from.may_become(to)),
                "{from}"
            );
        }
    }
}
