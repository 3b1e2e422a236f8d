//! Decides the next command of an operation on volumes.
//!
//! The leader calls [`next`] with the operation's row and the latest reports of its jobs, and proposes the result.
//! The driver remembers nothing between calls, so a new leader decides as the former one would. A failure takes
//! precedence over the completion of a step, and that over a note of progress.

use std::time::Duration;

use muster_types::{node::NodeState, task::Task};

use super::{backups, dumps, moves::VolumeGroup, verification};
use crate::{
    cluster::liveness::ClusterView,
    command::OperationCommand,
    services::members,
    state::{
        BackupSubject, LeftCopy, OperationFailure, OperationKind, OperationStep, State, StepOutput,
        VolumeOperation,
    },
    volumes,
    volumes::node_name,
};

/// Time for which the node of a backup or a restore may be down before the operation fails. There is no such grace
/// while tasks wait for the operation.
const DOWN_MAX: Duration = Duration::from_secs(30);
/// Bounds of the interval between two notes of progress in the log. It grows with the age of the step.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_secs(1);
const PROGRESS_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// Maximum wait for a job that writes to the volume or for a disruption budget, after the last progress of the copy.
const STOP_WAIT_MAX: Duration = Duration::from_hours(1);
/// Exit code of a task that was killed: 128 + SIGKILL.
const EXIT_SIGKILL: i32 = 137;
/// Maximum number of killed tasks that an operation names.
const KILLED_MAX: usize = 8;
/// Time for which the source of a move keeps its copy.
const LEFT_COPY_MAX: Duration = Duration::from_hours(24);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum JobState {
    #[default]
    Working,
    /// Waits for the next step.
    Ready,
    /// A backup no longer needs its tasks frozen or stopped.
    Copied,
    Done,
}

/// What a job has last reported. The default value stands for a job that has not reported.
#[derive(Clone, Debug, Default)]
pub struct JobReport {
    pub state: JobState,
    pub failure: Option<OperationFailure>,
    pub done_bytes: u64,
    pub total_bytes: u64,
    pub output: StepOutput,
    /// A backup is in the store, and its job waits before it removes older ones.
    pub awaits_permission: bool,
}

/// Returns the operation's next command, or `None` if it has to wait.
///
/// `reader` is the report of the job at the source or on the leader, and `writer` that of the job at the target.
#[must_use]
pub fn next(
    view: ClusterView<'_>,
    operation: &VolumeOperation,
    reader: &JobReport,
    writer: &JobReport,
) -> Option<OperationCommand> {
    let id = operation.spec.id;
    if let Some(failure) = writer
        .failure
        .clone()
        .or_else(|| reader.failure.clone())
        .or_else(|| detect_failure(view, operation))
    {
        return Some(OperationCommand::Fail { id, failure });
    }
    // A new leader first has to see the target.
    let is_target_ready = operation
        .spec
        .writer()
        .is_none_or(|node| view.liveness.of(node) == NodeState::Ready);
    if is_target_ready && is_complete(view, operation, reader.state, writer.state) {
        return advance(view, operation, reader, writer);
    }
    let report = if operation.spec.reads_store() {
        writer
    } else {
        reader
    };
    note_progress(view, operation, report)
}

/// Returns the command that ends a complete step, or `None` while the next step may not stop the tasks yet.
fn advance(
    view: ClusterView<'_>,
    operation: &VolumeOperation,
    reader: &JobReport,
    writer: &JobReport,
) -> Option<OperationCommand> {
    let id = operation.spec.id;
    let has_waited_too_long =
        operation.step_at.max(operation.progress_at) + STOP_WAIT_MAX <= view.now;
    if let Err(exceeded) = members::check_next_step(view.state, Some(view), operation) {
        let gives_up = has_waited_too_long || exceeded.unavailable.is_none();
        if !gives_up {
            return None;
        }
        let failure = OperationFailure::Job(exceeded.to_string());
        return Some(OperationCommand::Fail { id, failure });
    }
    let running_job = operation.jobs_to_finish(view.state).find(|task| {
        task.node_id
            .is_some_and(|node| view.liveness.of(node) != NodeState::Down)
    });
    if let Some(task) = running_job {
        if !has_waited_too_long {
            return None;
        }
        let failure = OperationFailure::Job(format!(
            "task {} has kept using the volume for an hour; try again once it has finished",
            task.name()
        ));
        return Some(OperationCommand::Fail { id, failure });
    }
    if let Err(failure) = check_target(view, operation) {
        return Some(OperationCommand::Fail { id, failure });
    }
    Some(OperationCommand::Advance {
        id,
        step: operation.step,
        output: StepOutput {
            file_paths: writer.output.file_paths.clone(),
            command_output: writer.output.command_output.clone(),
            ..step_output(view.state, operation, reader)
        },
    })
}

/// Returns the command that records the job's progress, if that has changed and the last note is old enough.
fn note_progress(
    view: ClusterView<'_>,
    operation: &VolumeOperation,
    report: &JobReport,
) -> Option<OperationCommand> {
    let step_age = view.now.since(operation.step_at);
    let interval = (step_age / 60).clamp(PROGRESS_INTERVAL_MIN, PROGRESS_INTERVAL_MAX);
    let has_changed = report.done_bytes > 0 && report.done_bytes != operation.done_bytes;
    let records_progress = !operation.holds_volumes() || operation.output.is_direct;
    let is_due = has_changed && records_progress && operation.progress_at + interval <= view.now;
    is_due.then_some(OperationCommand::Progress {
        id: operation.spec.id,
        done_bytes: report.done_bytes,
        total_bytes: report.total_bytes,
    })
}

/// Returns the reader's output. After the step `Stop`, it also names the writing tasks that had to be killed.
fn step_output(state: &State, operation: &VolumeOperation, reader: &JobReport) -> StepOutput {
    let mut output = reader.output.clone();
    if operation.step == OperationStep::Stop
        && let Some(node) = operation.reader()
        && let Some((stopped, _)) = &operation.stopped
    {
        let killed = state.tasks_of_node(node).filter(|task| {
            task.status.exit_code == Some(EXIT_SIGKILL)
                && task.version > *stopped
                && !task.status.removed
                && volumes::of_task(state, task).any(|mounted| {
                    operation.spec.has_volume(&mounted.name) && mounted.mount.is_exclusive()
                })
        });
        output.killed_tasks = killed.take(KILLED_MAX).map(Task::name).collect();
    }
    output
}

/// Returns a failure that no job reports, because only the cluster's state or the clock shows it.
fn detect_failure(view: ClusterView<'_>, operation: &VolumeOperation) -> Option<OperationFailure> {
    let ClusterView {
        state,
        liveness,
        now,
    } = view;
    let grace = if operation.holds_volumes() || operation.spec.store().is_none() {
        Duration::ZERO
    } else {
        DOWN_MAX
    };
    let mut nodes = operation
        .reader()
        .into_iter()
        .chain(operation.spec.writer());
    if let Some(lost_node) = nodes.find(|node| {
        state.node(*node).is_none()
            || liveness
                .down_since(*node)
                .is_some_and(|since| since + grace <= now)
    }) {
        return Some(OperationFailure::NodeLost(node_name(state, lost_node)));
    }
    let is_unwanted = match operation.spec.kind {
        OperationKind::Move { is_drain, .. } => {
            is_drain
                && operation
                    .source
                    .is_some_and(|node| !state.operations().evacuates(node))
        }
        OperationKind::Backup { .. }
        | OperationKind::Restore { .. }
        | OperationKind::Verification { .. } => operation.spec.store().is_some_and(|store| {
            state
                .operations()
                .stores
                .get(store)
                .is_none_or(|store| store.is_read_only && !operation.spec.reads_store())
        }),
    };
    if is_unwanted {
        Some(OperationFailure::Cancelled)
    } else if !operation.is_current(state) {
        Some(OperationFailure::Changed)
    } else if operation.holds_volumes()
        && !operation.spec.is_restore()
        && let Some(exceeded) = operation
            .tasks(state)
            .filter(|task| task.status.is_ready())
            .find_map(members::exceeded_budget)
    {
        // A member has failed since this step began, and other tasks may have stopped already.
        Some(OperationFailure::Job(exceeded.to_string()))
    } else {
        verification::failure(view, operation)
            .or((operation.deadline <= now).then_some(OperationFailure::DeadlineExceeded))
    }
}

/// Returns whether the operation's present step is complete.
fn is_complete(
    view: ClusterView<'_>,
    operation: &VolumeOperation,
    reader: JobState,
    writer: JobState,
) -> bool {
    use JobState::{Copied, Done, Ready};
    use OperationKind::{Backup, Move, Restore, Verification};
    use OperationStep as Step;
    let state = view.state;
    let has_stopped = || operation.tasks(state).next().is_none();
    match (&operation.spec.kind, operation.step) {
        (Move { .. }, Step::Prepare) => writer >= Ready,
        (Move { .. }, Step::Copy) => reader >= Ready,
        (Move { .. }, Step::FinalCopy) => reader == Done && writer == Done,
        (Move { .. } | Backup { .. }, Step::Stop) => has_stopped(),
        (Backup { .. } | Verification { .. }, Step::Prepare) => reader == Done,
        (Verification { .. }, Step::Copy) => writer >= Ready,
        (Verification { .. } | Restore { .. }, Step::Start) => {
            verification::has_started(view, operation)
        }
        (Verification { .. } | Restore { .. }, Step::Check) => writer >= Copied,
        (Verification { .. }, Step::Clean) => writer == Done,
        (Backup { .. }, Step::Copy) if operation.spec.steps().contains(&Step::Stop) => {
            reader >= Ready
        }
        (Backup { .. }, Step::Copy | Step::FinalCopy) => reader >= Copied,
        (Backup { policy, .. }, Step::Upload) => {
            let of_state = BackupSubject::State(policy.store.clone());
            let awaits_state = || {
                backups::lacks_state(state, &policy.store)
                    || backups::in_progress(state, &of_state).is_some()
            };
            reader == Done && (operation.source.is_none() || !awaits_state())
        }
        (Restore { .. }, Step::Copy) if !operation.spec.loads().is_empty() => writer >= Ready,
        (Restore { .. }, Step::Clean) => dumps::have_stopped(state, operation),
        (Restore { .. }, Step::Copy | Step::Upload) => writer == Done,
        (Restore { .. }, Step::Stop) => {
            let is_lost =
                |node| state.node(node).is_none() || view.liveness.of(node) == NodeState::Down;
            writer == Done && (has_stopped() || operation.source.is_some_and(is_lost))
        }
        (Move { .. }, Step::Upload)
        | (Restore { .. }, Step::Prepare | Step::FinalCopy)
        | (Verification { .. }, Step::Stop | Step::FinalCopy | Step::Upload)
        | (_, Step::Start | Step::Check | Step::Clean | Step::Done | Step::Failed) => false,
    }
}

/// Checks again that the target can take the volumes. The services and the nodes may have changed during the copy.
fn check_target(
    view: ClusterView<'_>,
    operation: &VolumeOperation,
) -> Result<(), OperationFailure> {
    let Some(to) = operation
        .spec
        .target()
        .filter(|to| Some(*to) != operation.source)
    else {
        return Ok(());
    };
    let Some(name) = operation.spec.volumes.first() else {
        return Ok(());
    };
    let group = VolumeGroup::of(view.state, name);
    if !operation.spec.is_restore()
        && !group
            .names
            .iter()
            .all(|name| operation.spec.has_volume(name))
    {
        return Err(OperationFailure::Changed);
    }
    group
        .check_target(view, to)
        .map_err(OperationFailure::Rejected)
}

/// Returns the copies that moves have left behind for long enough, and whose volumes are intact.
pub fn expired(view: ClusterView<'_>) -> impl Iterator<Item = &LeftCopy> {
    let redundant = crate::volumes::removal::redundant_copies(view);
    redundant.filter(move |copy| copy.since + LEFT_COPY_MAX <= view.now)
}
