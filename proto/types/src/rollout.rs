//! Rollouts: the change of a service from one template to the next, and its progress.

use std::{collections::BTreeSet, fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    canary::{AnalysisState, CanaryAnalysis},
    id::{NodeId, TaskId},
    task::{Evidence, Slot},
    time::Timestamp,
    version::TemplateVersion,
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum UpdateOrder {
    /// Start-first, except if a slot cannot run twice: it has a host port or a writable volume, or
    /// the user wants at most one task.
    #[default]
    Auto,
    StartFirst,
    /// The old task has stopped before the new one starts.
    StopFirst,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FailureAction {
    Pause,
    Continue,
    /// The default. Swarm's default is pause, which leaves a half-updated service until someone
    /// intervenes.
    #[default]
    Rollback,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UpdateConfig {
    /// Number of slots that are replaced at once. Zero means all.
    pub parallelism: u32,
    /// Delay between the completion of a slot and the start of the next one.
    pub delay: Duration,
    pub failure_action: FailureAction,
    /// A new task that fails within this time after it became ready counts as a failure of the
    /// rollout.
    pub monitor: Duration,
    /// Share of the slots that may fail, from 0.0 to 1.0.
    pub max_failure_ratio: f32,
    pub order: UpdateOrder,
    /// The rollout fails if no slot is completed for this long. Zero means no deadline.
    pub progress_deadline: Duration,
    /// Number of slots that each update replaces first. After their promotion, the update continues
    /// with the other slots, or completes if there are none. Zero disables canaries.
    pub canary: u32,
    /// Without it, a user promotes the canaries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub analysis: Option<CanaryAnalysis>,
    /// The disruption budget: no ready task is stopped on purpose while this many other slots have none. It also binds
    /// rollbacks, drains, moves and backups. `None` means 1 with a volume for each slot, and otherwise no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_unavailable: Option<u32>,
}

impl UpdateConfig {
    pub const PROGRESS_DEADLINE: Duration = Duration::from_secs(600);
    pub const MONITOR: Duration = Duration::from_secs(5);
}

impl Default for UpdateConfig {
    fn default() -> Self {
        Self {
            parallelism: 1,
            delay: Duration::ZERO,
            failure_action: FailureAction::default(),
            monitor: Self::MONITOR,
            max_failure_ratio: 0.0,
            order: UpdateOrder::default(),
            progress_deadline: Self::PROGRESS_DEADLINE,
            canary: 0,
            max_unavailable: None,
            analysis: None,
        }
    }
}

/// States of UpdateStatus in the Docker Engine API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RolloutState {
    Updating,
    Paused,
    Completed,
    RollbackStarted,
    RollbackPaused,
    RollbackCompleted,
}

impl RolloutState {
    pub const ALL: [RolloutState; 6] = [
        RolloutState::Updating,
        RolloutState::Paused,
        RolloutState::Completed,
        RolloutState::RollbackStarted,
        RolloutState::RollbackPaused,
        RolloutState::RollbackCompleted,
    ];

    /// Returns whether slots are being replaced.
    #[must_use]
    pub fn is_moving(self) -> bool {
        match self {
            RolloutState::Updating | RolloutState::RollbackStarted => true,
            RolloutState::Paused
            | RolloutState::Completed
            | RolloutState::RollbackPaused
            | RolloutState::RollbackCompleted => false,
        }
    }

    /// Returns whether the update or rollback has completed.
    #[must_use]
    pub fn is_over(self) -> bool {
        !self.is_moving() && !self.is_held()
    }

    /// Returns whether this is an unfinished update, which can still fail and restore the previous spec.
    #[must_use]
    pub fn may_roll_back(self) -> bool {
        !self.is_over() && !self.is_rollback()
    }

    #[must_use]
    pub fn is_rollback(self) -> bool {
        match self {
            RolloutState::RollbackStarted
            | RolloutState::RollbackPaused
            | RolloutState::RollbackCompleted => true,
            RolloutState::Updating | RolloutState::Paused | RolloutState::Completed => false,
        }
    }

    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            RolloutState::Updating => "updating",
            RolloutState::Paused => "paused",
            RolloutState::Completed => "completed",
            RolloutState::RollbackStarted => "rollback_started",
            RolloutState::RollbackPaused => "rollback_paused",
            RolloutState::RollbackCompleted => "rollback_completed",
        }
    }
}

/// Reason why a rollout is paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum PauseReason {
    /// Something failed and has to be fixed.
    Failure,
    /// A user paused the rollout and has to resume it.
    ByHand,
    /// The canaries work and have to be promoted.
    Canary,
}

impl PauseReason {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            PauseReason::Failure => "failure",
            PauseReason::ByHand => "by-hand",
            PauseReason::Canary => "canary",
        }
    }
}

/// Evidence that a new version works. It only increases.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum RolloutConfidence {
    /// No other slots are replaced until the first batch has survived the monitor window.
    #[default]
    Unproven,
    Proven,
    /// The canaries were promoted.
    Promoted,
}

/// One task that failed during a rollout. The record remains when the task's row is gone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutFailure {
    pub task_id: TaskId,
    pub slot: Slot,
    pub node_id: Option<NodeId>,
    pub at: Timestamp,
    pub error: String,
    pub exit_code: Option<i32>,
    pub evidence: Option<Box<Evidence>>,
}

/// Progress of a rollout. It is replicated with the service, so a new leader continues where
/// the old one stopped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    pub state: RolloutState,
    pub target: TemplateVersion,
    pub started_at: Timestamp,
    pub completed_at: Option<Timestamp>,
    /// Time at which a slot was last completed. The progress deadline counts from here.
    pub progressed_at: Timestamp,
    /// Slots whose new task became ready at least once, or exited as intended.
    pub done: BTreeSet<Slot>,
    /// Slots whose new task failed before or within the monitor window.
    pub failed: BTreeSet<Slot>,
    /// The first failures, at most [`Rollout::FAILURES_MAX`]. The failures of a rollback begin with
    /// some of those that caused it.
    pub failures: Vec<RolloutFailure>,
    /// Reason for the state, as a message for the user.
    pub message: String,
    /// Set while the rollout is paused.
    pub hold: Option<PauseReason>,
    pub trust: RolloutConfidence,
    /// Slots that the rollout replaced before its promotion, if the service uses canaries.
    pub canaries: BTreeSet<Slot>,
    /// Slots whose container fits the new template, but whose node does not.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unfit: BTreeSet<Slot>,
    /// Only the disruption budget holds the rollout up, through no fault of its version.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_over_budget: bool,
    /// A rollback keeps that of the update which has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub analysis: Option<AnalysisState>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hook: Option<crate::runs::HookState>,
}

impl Rollout {
    pub const FAILURES_MAX: usize = 8;
}

/// Formats the value as flags accept it.
impl fmt::Display for UpdateOrder {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(match self {
            UpdateOrder::Auto => "auto",
            UpdateOrder::StartFirst => "start-first",
            UpdateOrder::StopFirst => "stop-first",
        })
    }
}

/// Formats the value as flags accept it.
impl fmt::Display for FailureAction {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(match self {
            FailureAction::Pause => "pause",
            FailureAction::Continue => "continue",
            FailureAction::Rollback => "rollback",
        })
    }
}
