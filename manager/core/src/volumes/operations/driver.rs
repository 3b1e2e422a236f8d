//! Decides the next command of an operation from its row and from what its jobs report. It remembers nothing.

use std::time::Duration;

use muster_types::{node::NodeState, task::Task};

use super::{backups, moves::VolumeGroup, verification};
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

/// Time for which a backup or a restore outlasts the lease of its node, unless tasks wait for it.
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

/// The default stands for a job that has not reported.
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

/// `reader` is the job at the source or on the leader, and `writer` the one at the target.
#[must_use]
pub fn next(
    view: ClusterView<'_>,
    row: &VolumeOperation,
    reader: &JobReport,
    writer: &JobReport,
) -> Option<OperationCommand> {
    let id = row.spec.id;
    let step = row.step;
    let fail = |failure| Some(OperationCommand::Fail { id, failure });
    if let Some(failure) = writer
        .failure
        .clone()
        .or_else(|| reader.failure.clone())
        .or_else(|| failure(view, row))
    {
        return fail(failure);
    }
    // A new leader first has to see the target.
    let is_seen = row
        .spec
        .writer()
        .is_none_or(|node| view.liveness.of(node) == NodeState::Ready);
    if is_seen && is_complete(view, row, reader.state, writer.state) {
        let is_up = |task: &&Task| {
            task.node_id
                .is_some_and(|node| view.liveness.of(node) != NodeState::Down)
        };
        let is_late = row.step_at.max(row.progress_at) + STOP_WAIT_MAX <= view.now;
        if let Err(exceeded) = members::check_next_step(view.state, Some(view), row) {
            let gives_up = is_late || exceeded.unavailable.is_none();
            return fail(OperationFailure::Job(exceeded.to_string())).filter(|_| gives_up);
        }
        if let Some(task) = row.jobs_to_finish(view.state).find(is_up) {
            return is_late.then(|| OperationCommand::Fail {
                id,
                failure: OperationFailure::Job(format!(
                    "task {} has kept using the volume for an hour; try again once it has \
                     finished",
                    task.name()
                )),
            });
        }
        return match check_target(view, row) {
            Ok(()) => Some(OperationCommand::Advance {
                id,
                step,
                output: StepOutput {
                    file_paths: writer.output.file_paths.clone(),
                    ..output(view.state, row, reader)
                },
            }),
            Err(failure) => fail(failure),
        };
    }
    let JobReport {
        done_bytes,
        total_bytes,
        ..
    } = *if row.spec.reads_store() {
        writer
    } else {
        reader
    };
    let interval =
        (view.now.since(row.step_at) / 60).clamp(PROGRESS_INTERVAL_MIN, PROGRESS_INTERVAL_MAX);
    let is_news = done_bytes > 0
        && done_bytes != row.done_bytes
        && (!row.holds_volumes() || row.output.is_direct);
    (is_news && row.progress_at + interval <= view.now).then_some(OperationCommand::Progress {
        id,
        done_bytes,
        total_bytes,
    })
}

fn output(state: &State, row: &VolumeOperation, reader: &JobReport) -> StepOutput {
    let mut output = reader.output.clone();
    if let (OperationStep::Stop, Some(node), Some((stopped, _))) =
        (row.step, row.reader(), &row.stopped)
    {
        let killed = state.tasks_of_node(node).filter(|task| {
            task.status.exit_code == Some(EXIT_SIGKILL)
                && task.version > *stopped
                && !task.status.removed
                && volumes::of_task(state, task)
                    .any(|one| row.spec.has_volume(&one.name) && one.mount.is_exclusive())
        });
        output.killed_tasks = killed.take(KILLED_MAX).map(Task::name).collect();
    }
    output
}

fn failure(view: ClusterView<'_>, row: &VolumeOperation) -> Option<OperationFailure> {
    let ClusterView {
        state,
        liveness,
        now,
    } = view;
    let grace = if row.holds_volumes() || row.spec.store().is_none() {
        Duration::ZERO
    } else {
        DOWN_MAX
    };
    let mut nodes = row.reader().into_iter().chain(row.spec.writer());
    if let Some(lost) = nodes.find(|node| {
        state.node(*node).is_none()
            || liveness
                .down_since(*node)
                .is_some_and(|since| since + grace <= now)
    }) {
        return Some(OperationFailure::NodeLost(node_name(state, lost)));
    }
    let is_unwanted = match row.spec.kind {
        OperationKind::Move { is_drain, .. } => {
            is_drain
                && row
                    .source
                    .is_some_and(|node| !state.operations().evacuates(node))
        }
        OperationKind::Backup { .. }
        | OperationKind::Restore { .. }
        | OperationKind::Verification { .. } => row.spec.store().is_some_and(|store| {
            state
                .operations()
                .stores
                .get(store)
                .is_none_or(|store| store.is_read_only && !row.spec.reads_store())
        }),
    };
    if is_unwanted {
        Some(OperationFailure::Cancelled)
    } else if !row.is_current(state) {
        Some(OperationFailure::Changed)
    } else if row.holds_volumes()
        && !row.spec.is_restore()
        && let Some(exceeded) = row
            .tasks(state)
            .filter(|task| task.status.is_ready())
            .find_map(members::exceeded_budget)
    {
        // A member has failed since this step began, and other tasks may have stopped already.
        Some(OperationFailure::Job(exceeded.to_string()))
    } else {
        verification::failure(view, row)
            .or((row.deadline <= now).then_some(OperationFailure::DeadlineExceeded))
    }
}

fn is_complete(
    view: ClusterView<'_>,
    row: &VolumeOperation,
    reader: JobState,
    writer: JobState,
) -> bool {
    use JobState::{Copied, Done, Ready};
    use OperationKind::{Backup, Move, Restore, Verification};
    use OperationStep as Step;
    let state = view.state;
    let has_stopped = || row.tasks(state).next().is_none();
    match (&row.spec.kind, row.step) {
        (Move { .. }, Step::Prepare) => writer >= Ready,
        (Move { .. }, Step::Copy) => reader >= Ready,
        (Move { .. }, Step::FinalCopy) => reader == Done && writer == Done,
        (Move { .. } | Backup { .. }, Step::Stop) => has_stopped(),
        (Backup { .. } | Verification { .. }, Step::Prepare) => reader == Done,
        (Verification { .. }, Step::Copy) => writer >= Ready,
        (Verification { .. }, Step::Start) => verification::has_started(view, row),
        (Verification { .. }, Step::Check) => writer >= Copied,
        (Verification { .. }, Step::Clean) => writer == Done,
        (Backup { .. }, Step::Copy) if row.spec.steps().contains(&Step::Stop) => reader >= Ready,
        (Backup { .. }, Step::Copy | Step::FinalCopy) => reader >= Copied,
        (Backup { policy, .. }, Step::Upload) => {
            let of_state = BackupSubject::State(policy.store.clone());
            let awaits_state = || {
                backups::lacks_state(state, &policy.store)
                    || backups::in_progress(state, &of_state).is_some()
            };
            reader == Done && (row.source.is_none() || !awaits_state())
        }
        (Restore { .. }, Step::Copy) => writer == Done,
        (Restore { .. }, Step::Stop) => {
            let is_lost =
                |node| state.node(node).is_none() || view.liveness.of(node) == NodeState::Down;
            writer == Done && (has_stopped() || row.source.is_some_and(is_lost))
        }
        (Move { .. } | Restore { .. }, Step::Upload)
        | (Restore { .. }, Step::Prepare | Step::FinalCopy)
        | (Verification { .. }, Step::Stop | Step::FinalCopy | Step::Upload)
        | (_, Step::Start | Step::Check | Step::Clean | Step::Done | Step::Failed) => false,
    }
}

/// The services and the nodes may have changed during the copy.
fn check_target(view: ClusterView<'_>, row: &VolumeOperation) -> Result<(), OperationFailure> {
    let (Some(to), Some(name)) = (
        row.spec.target().filter(|to| Some(*to) != row.source),
        row.spec.volumes.first(),
    ) else {
        return Ok(());
    };
    let group = VolumeGroup::of(view.state, name);
    if !row.spec.is_restore() && !group.names.iter().all(|name| row.spec.has_volume(name)) {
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
