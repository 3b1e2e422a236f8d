//! The reported status of a task, whose state only moves forward. Only this module changes the status,
//! reports it and has it stored.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use muster_types::{
    assignment::{Assignment, TaskReport},
    health::HealthCheck,
    lock::MutexExt,
    members::CheckResults,
    restart::RestartPolicy,
    task::{Evidence, TaskStatus},
    task_state::TaskState,
};
use tokio::time::Instant;
use tracing::info;

use super::{context::Context, outcome::TaskOutcome};
use crate::{executor::ContainerId, session::reports::SlotKey, store::Progress, words::cut};

/// Interval between two reports of one task that differ only in their message, such as the progress of
/// a pull.
const MESSAGE_INTERVAL: Duration = Duration::from_secs(1);

/// The error of a task that the fence has frozen.
const FROZEN: &str = "frozen, because neither the managers nor the standby's node confirm that its volumes have not \
                      been promoted; it continues as soon as one of them does";

#[derive(Debug)]
pub(super) struct StatusReporter {
    context: Arc<Context>,
    assignment: Arc<Assignment>,
    pub(super) status: TaskStatus,
    pub(super) image_health: Option<HealthCheck>,
    /// Warning about the directories whose data is deleted with the task.
    unkept_volumes: Option<String>,
    /// Warnings about the files of the project in its volumes.
    pub(super) delivery_warnings: Vec<String>,
    /// The [fence](crate::fence) keeps the task frozen. This is added to each report, and is never stored.
    pub(super) is_frozen: bool,
    /// Time of the last report in which only the message changed.
    chatted: Mutex<Option<Instant>>,
}

impl StatusReporter {
    /// Reports immediately the status that was stored earlier, or that the assignment is on disk.
    pub(super) fn begin(
        context: Arc<Context>,
        assignment: Arc<Assignment>,
        status: Option<TaskStatus>,
        image_health: Option<HealthCheck>,
    ) -> Self {
        let status = status.unwrap_or_else(|| {
            TaskStatus::new(TaskState::Accepted, context.clock.now(), "accepted")
        });
        let reporter = Self {
            context,
            assignment,
            status,
            image_health,
            unkept_volumes: None,
            delivery_warnings: Vec::new(),
            is_frozen: false,
            chatted: Mutex::new(None),
        };
        reporter.report(reporter.status.clone());
        reporter
    }

    /// Takes over the current assignment. A manager that lost its log assigns a task anew, and the
    /// status is then reported under the new fence.
    pub(super) fn reassigned(&mut self, assignment: Arc<Assignment>) {
        let has_new_fence = assignment.fence != self.assignment.fence;
        self.assignment = assignment;
        if has_new_fence {
            self.report(self.status.clone());
        }
    }

    pub(super) fn set_frozen(&mut self, is_frozen: bool) {
        self.is_frozen = is_frozen;
        self.report(self.status.clone());
    }

    fn report(&self, mut status: TaskStatus) {
        if self.is_frozen && !status.state.is_final() {
            status.error = Some(FROZEN.to_owned());
            status.checks.is_unready = status.state == TaskState::Running;
        }
        let report = TaskReport {
            task_id: self.assignment.task_id,
            fence: self.assignment.fence,
            status,
        };
        self.context.outbox.put(self.place(), report);
    }

    fn place(&self) -> SlotKey {
        (self.assignment.service_id, self.assignment.slot)
    }

    /// Moves to a later state. Does nothing if the task has reached or passed that state.
    pub(super) fn advance(&mut self, state: TaskState, message: impl Into<String>) {
        if !self.status.state.may_become(state) {
            return;
        }
        self.status.state = state;
        self.status.at = self.context.clock.now();
        self.status.message = cut(message.into(), TaskStatus::MESSAGE_BYTES_MAX);
        if !state.is_final() {
            self.status.error = None;
        }
        self.report(self.status.clone());
    }

    pub(super) async fn running(&mut self, is_ready: bool, is_primary: bool) {
        let before = self.status.checks;
        self.status.checks = CheckResults {
            is_unready: !is_ready,
            is_superseded: false,
            primary_since: is_primary.then(|| {
                before
                    .primary_since
                    .unwrap_or_else(|| self.context.clock.now())
            }),
        };
        if !self.status.state.may_become(TaskState::Running) {
            if self.status.checks != before {
                self.report(self.status.clone());
                self.keep().await;
            }
            return;
        }
        self.status.running_at = Some(self.context.clock.now());
        let warnings = [&self.delivery_warnings, self.unkept_volumes.as_slice()].concat();
        self.advance(
            TaskState::Running,
            warning(&warnings).as_deref().unwrap_or("running"),
        );
        self.keep().await;
    }

    /// Names the directories that the image declares as volumes, and that the service mounts nothing at.
    pub(super) fn note_volumes(&mut self, anonymous: &[String]) {
        if !anonymous.is_empty() {
            self.unkept_volumes = Some(format!(
                "its image keeps data in {}, which is deleted with the task; mount a volume there to keep it",
                anonymous.join(", ")
            ));
        }
    }

    pub(super) fn container(&mut self, container: &ContainerId, address: Option<IpAddr>) {
        self.status.container_id = Some(container.0.clone());
        self.status.address = address;
    }

    /// Reports a message about the current state. Only the last message matters, so they are
    /// reported no faster than people read.
    pub(super) fn chat(&self, message: String) {
        let mut chatted = self.chatted.locked();
        if self.status.state.is_final() || chatted.is_some_and(|at| at.elapsed() < MESSAGE_INTERVAL)
        {
            return;
        }
        *chatted = Some(Instant::now());
        let message = cut(message, TaskStatus::MESSAGE_BYTES_MAX);
        self.report(TaskStatus {
            message,
            ..self.status.clone()
        });
    }

    /// Reports why the current step cannot go on yet. The next report without a reason clears it.
    pub(super) fn waits(&self, reason: String) {
        if !self.status.state.is_final() {
            self.report(TaskStatus {
                error: Some(cut(reason, TaskStatus::MESSAGE_BYTES_MAX)),
                ..self.status.clone()
            });
        }
    }

    /// Reports a problem. It stays in the status until the task advances or
    /// [`StatusReporter::recovered`] is called.
    pub(super) fn hindered(&mut self, error: String) {
        let error = Some(cut(error, TaskStatus::MESSAGE_BYTES_MAX));
        if !self.status.state.is_final() && self.status.error != error {
            self.status.error = error;
            self.report(self.status.clone());
        }
    }

    pub(super) fn recovered(&mut self) {
        if !self.status.state.is_final() && self.status.error.take().is_some() {
            self.report(self.status.clone());
        }
    }

    /// Reports the final state of the task, with the evidence that explains a failure. Only the first call
    /// has an effect.
    pub(super) async fn finalize(&mut self, outcome: TaskOutcome, log_tail: Vec<String>) {
        if self.status.state.is_final() {
            return;
        }
        let state = outcome.state;
        self.status.error = outcome
            .error
            .map(|error| cut(error, TaskStatus::MESSAGE_BYTES_MAX));
        self.status.exit_code = outcome.exit_code;
        self.status.address = None;
        if self.was_stable() {
            self.context.outbox.ran_stably(self.place());
        } else if self.is_failure(state) {
            self.context.outbox.crashed(self.place());
        }
        if self.is_failure(state) {
            let health = outcome.health;
            let oom_killed = outcome.oom_killed;
            self.status.evidence = Some(Box::new(Evidence {
                log_tail,
                health,
                oom_killed,
            }));
        }
        info!(task = %self.assignment.task_id, %state, error = self.status.error.as_deref(), "task finished");
        let warning = warning(&self.delivery_warnings).filter(|_| state == TaskState::Complete);
        self.advance(state, warning.as_deref().unwrap_or(outcome.message));
        self.keep().await;
    }

    /// Returns whether a task that finishes in this state has failed. Evidence is kept only for
    /// failures.
    pub(super) fn is_failure(&self, state: TaskState) -> bool {
        state.failed_by_itself(self.assignment.template.spec.restart.condition)
    }

    /// Returns whether the task ran long enough for the managers to forget earlier failures. The
    /// outbox then forgets them too.
    fn was_stable(&self) -> bool {
        let ran = self
            .status
            .running_at
            .map(|since| self.context.clock.now().since(since));
        ran.is_some_and(|ran| ran >= RestartPolicy::STABLE_AFTER)
    }

    /// Reports that no container of the task is left.
    pub(super) async fn removed(&mut self) {
        if self.status.removed {
            return;
        }
        self.status.removed = true;
        self.report(self.status.clone());
        self.keep().await;
    }

    /// Stores the part of the status that must outlast the daemon.
    pub(super) async fn keep(&self) {
        let lasting = self.status.state >= TaskState::Running;
        let progress = Progress {
            task_id: self.assignment.task_id,
            status: lasting.then(|| self.status.clone()),
            image_health: self.image_health.clone(),
        };
        self.context.store.progress(progress).await;
    }
}

fn warning(all: &[String]) -> Option<String> {
    (!all.is_empty()).then(|| format!("{}{}", TaskStatus::WARNING, all.join(". ")))
}
