//! Progress of a change, as managers judge it. Clients display it, and decide nothing themselves.

use serde::{Deserialize, Serialize};

use crate::{
    endpoint::PortConfig,
    id::{NodeId, ServiceId, TaskId},
    rollout::RolloutState,
    task::Slot,
    time::Timestamp,
    version::Version,
};

/// A change of a service whose progress is followed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceChange {
    /// Version of the service that contains the change.
    pub version: Version,
    /// The user requested the previous spec, so a completed rollback is a success.
    pub is_rollback: bool,
    /// The rollout that the service had before the change. `None` if the change resumes that
    /// rollout.
    pub rollout_before: Option<EarlierRollout>,
    /// The ports that the service had before the change.
    pub ports_before: Vec<PortConfig>,
    /// The change was followed before, on a stream that broke.
    pub is_resumed: bool,
}

/// A rollout from before the change, whose outcome says nothing about the change. If the service
/// still has the same rollout, the change started none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierRollout {
    /// Identifies the rollout. A rollout that is resumed gets a new start time.
    pub started_at: Timestamp,
    /// The rollout was paused. It continues later, and the rest of the change does not have to wait
    /// for it. A rollout that was in progress is waited for.
    pub was_held: bool,
}

/// State of a change, or of one part of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgressState {
    Underway,
    /// Something else has to happen first, and it will.
    Waiting,
    Converged,
    /// Nothing will change until somebody acts.
    Stuck,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotPhase {
    /// No task that counts exists yet.
    Missing,
    /// A task that counts is on its way.
    Underway,
    /// The last attempt failed, and the next one waits for the restart delay to expire.
    Restarting,
    /// No node accepts the task.
    Blocked,
    /// A task that counts is running and ready.
    Running,
    /// The task exited successfully, and no other task follows.
    Complete,
    /// The task failed, and no other task follows.
    GivenUp,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotProgress {
    pub slot: Slot,
    pub phase: SlotPhase,
    /// The task that determines the phase.
    pub task: Option<TaskId>,
    /// The newest task that counts and exited without a stop request. This includes successful exits,
    /// because a task that should run forever must not exit at all.
    pub last_failure: Option<TaskId>,
    /// A task of another version, which does not count, serves in this slot.
    pub serves_otherwise: bool,
}

/// The outcome of a followed change of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceOutcome {
    /// Every slot is served.
    Served,
    /// The rollout has gone as far as it goes by itself: it waits for the promotion of its
    /// canaries, or is complete except for slots that no node accepts.
    RolledOut,
    /// The service was removed.
    Removed,
    /// The rollout was paused or rolled back after a failure.
    RolloutFailed,
    /// No node accepts a task of the global service.
    NoNode,
    /// The slot's task failed several times in a row.
    KeepsFailing(Slot),
    /// The slot's task failed, and its restart delay is long.
    RestartsLate(Slot),
    /// The restart policy allows no further attempt in some slots.
    GivenUp,
    /// No node accepts the tasks of some slots.
    Blocked,
}

/// Progress of a change of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceProgress {
    /// `None` while the change is in progress.
    pub outcome: Option<ServiceOutcome>,
    /// A rollout that was paused before the change is still paused.
    pub is_rollout_held: bool,
    /// Tasks of any version count, not only those of the present template.
    pub counts_all_versions: bool,
    pub slots: Vec<SlotProgress>,
}

/// Progress of a task that leaves its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskProgress {
    pub task: TaskId,
    /// Name of the task, such as `web.3`.
    pub name: String,
    pub state: ProgressState,
    /// The task's activity, or the reason why it waits, in words.
    pub reason: String,
}

/// A task of a rebalance, and the node that it moves to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskMove {
    pub task: TaskId,
    pub service: ServiceId,
    pub service_name: String,
    pub slot: Slot,
    pub to: NodeId,
}

impl RolloutState {
    /// Returns whether the rollout is paused, for any reason.
    #[must_use]
    pub fn is_held(self) -> bool {
        match self {
            RolloutState::Paused | RolloutState::RollbackPaused => true,
            RolloutState::Updating
            | RolloutState::Completed
            | RolloutState::RollbackStarted
            | RolloutState::RollbackCompleted => false,
        }
    }
}

impl ServiceOutcome {
    #[must_use]
    pub fn is_success(self) -> bool {
        match self {
            ServiceOutcome::Served | ServiceOutcome::RolledOut => true,
            ServiceOutcome::Removed
            | ServiceOutcome::RolloutFailed
            | ServiceOutcome::NoNode
            | ServiceOutcome::KeepsFailing(_)
            | ServiceOutcome::RestartsLate(_)
            | ServiceOutcome::GivenUp
            | ServiceOutcome::Blocked => false,
        }
    }
}
