//! A move to the node of a standby, which needs only one more round.
//!
//! Such a move has the usual steps, but the standby's volumes get no job. This module turns the reports about the
//! standby into those of jobs, so the [driver](super::driver) does not know the difference. The other volumes of the
//! move have jobs as always, and a step is complete when both parts are.

use std::time::Duration;

use muster_types::{
    standby::{CopyReport, SenderReport, Standby, StandbyFailure},
    time::Timestamp,
    version::Version,
};

use super::driver::{JobReport, JobState};
use crate::{
    cluster::liveness::ClusterView,
    state::{OperationFailure, OperationStep, VolumeOperation},
    volumes::node_name,
};

/// Time in a step for which the rounds may fail while the tasks still run. It covers a new connection.
const FAILURE_GRACE: Duration = Duration::from_secs(15);
/// Maximum age of a report that completes a step.
const REPORT_AGE_MAX: Duration = Duration::from_secs(5);

/// Returns the volumes of the move that are not in the standby's copy.
#[must_use]
pub fn other_volumes(operation: &VolumeOperation, standby: &Standby) -> Vec<String> {
    let mut names = operation.spec.volumes.clone();
    names.retain(|name| !standby.volumes.contains_key(name));
    names
}

/// Returns the reports of the move's reader and writer. The arguments are those of the jobs for its other volumes.
#[must_use]
pub fn reports(
    view: ClusterView<'_>,
    operation: &VolumeOperation,
    standby: &Standby,
    reader: &JobReport,
    writer: &JobReport,
) -> (JobReport, JobReport) {
    let is_recent = |at: Timestamp| view.now <= at + REPORT_AGE_MAX;
    let sender = view.liveness.sender_report(standby);
    let sender = sender.and_then(|(report, at)| is_recent(at).then_some(report));
    let copy = view.liveness.copy_report(standby);
    let copy = copy.and_then(|(report, at)| is_recent(at).then_some(report));
    let stopped = operation.stopped.as_ref().map(|(version, _)| *version);

    let mut reader = reader.clone();
    let mut writer = writer.clone();
    if other_volumes(operation, standby).is_empty() {
        reader.state = JobState::Done;
        writer.state = JobState::Done;
    }
    reader.state = reader.state.min(sender_state(sender, stopped));
    writer.state = writer.state.min(copy_state(copy, stopped));
    if let Some(sender) = sender {
        reader.done_bytes = reader.done_bytes.saturating_add(sender.done_bytes);
        reader.total_bytes = reader.total_bytes.saturating_add(sender.total_bytes);
    }

    let failure = copy
        .and_then(|copy| obstacle(copy.failure.as_ref()))
        .or_else(|| obstacle(sender?.failure.as_ref()));
    let is_copied = reader.state == JobState::Done && writer.state == JobState::Done;
    if let Some(failure) = failure.filter(|_| !is_copied) {
        // The tasks must not stop for a last round that would fail.
        if operation.step == OperationStep::Copy {
            reader.state = JobState::Working;
        }
        if operation.holds_volumes() || operation.step_at + FAILURE_GRACE <= view.now {
            let (cause, next_step) = failure.describe(
                &node_name(view.state, standby.primary),
                &node_name(view.state, standby.node),
            );
            reader.failure = Some(OperationFailure::Job(format!("{cause}; {next_step}")));
        }
    }
    (reader, writer)
}

/// Returns the failure if it would also hit the last round, which has no freeze.
fn obstacle(failure: Option<&StandbyFailure>) -> Option<&StandbyFailure> {
    failure.filter(|failure| **failure != StandbyFailure::PauseTooLong)
}

fn sender_state(report: Option<&SenderReport>, stopped: Option<Version>) -> JobState {
    match report {
        Some(report) if stopped.is_some() && report.last_round == stopped => JobState::Done,
        Some(report) if report.is_caught_up => JobState::Ready,
        Some(_) | None => JobState::Working,
    }
}

fn copy_state(report: Option<&CopyReport>, stopped: Option<Version>) -> JobState {
    match report {
        Some(report) if stopped.is_some() && report.last_round == stopped => JobState::Done,
        Some(report) if report.is_ready => JobState::Ready,
        Some(_) | None => JobState::Working,
    }
}
