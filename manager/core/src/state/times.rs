//! Visits every time in the state that a manager has read from a clock. [`crate::apply`] sets them back after a clock
//! that was ahead ([ADR 46](../../../../docs/adr/0046-wrong-clocks.md)).
//!
//! A new time in the state belongs in here. The exceptions are the dates of signed certificates, which are replaced,
//! and the cursors of schedules, which the leader computes again.

use std::sync::Arc;

use muster_types::{
    canary::AnalysisState,
    rollout::Rollout,
    service::{JobRun, Service},
    stack::{Stack, StepFailure, StepState},
    task::Task,
    time::Timestamp,
    waiting::WaitingOn,
};

use super::{AccessState, BackupRecord, KeyState, Operations, Routing, Standbys, State};

pub(crate) trait TimeVisitor {
    /// Visits the time at which something has happened.
    fn past(&mut self, time: &mut Timestamp);

    /// Visits the end of a delay. If its start is not stored, it must do no harm that the delay ends early.
    fn delay_end(&mut self, time: &mut Timestamp);
}

pub(crate) fn visit(state: &mut State, visitor: &mut dyn TimeVisitor) {
    if let Some(cluster) = &mut state.cluster {
        visitor.past(&mut cluster.created_at);
        if let Some(former_lease) = &mut cluster.former_lease {
            visitor.past(&mut former_lease.changed_at);
        }
    }
    for node in state.nodes.values_mut() {
        visitor.past(&mut node.created_at);
        visitor.past(&mut node.updated_at);
        optional(&mut node.last_seen, visitor);
    }
    for token in state.tokens.values_mut() {
        period(&mut token.created_at, token.expires_at.as_mut(), visitor);
    }
    // No index of services or networks depends on a time.
    for row in state.services.values_mut() {
        service(Arc::make_mut(row), visitor);
    }
    for network in state.networks.values_mut() {
        visitor.past(&mut Arc::make_mut(network).created_at);
    }
    let task_ids: Vec<_> = state.tasks().map(|row| row.id).collect();
    for id in task_ids {
        state.edit_task(id, |row| task(row, visitor));
    }
    let files: Vec<_> = state.files.rows().cloned().collect();
    for mut file in files {
        visitor.past(&mut file.created_at);
        visitor.past(&mut file.updated_at);
        state.files.put(file);
    }
    for credentials in state.credentials.values_mut() {
        visitor.past(&mut credentials.created_at);
    }
    for volume in state.volumes_mut().rows.values_mut() {
        visitor.past(&mut volume.created_at);
    }
    for image in Arc::make_mut(&mut state.images) {
        visitor.past(&mut image.pushed_at);
        optional(&mut image.unused_since, visitor);
    }
    for row in state.stacks.rows.values_mut() {
        stack(Arc::make_mut(row), visitor);
    }
    for upload in state.stacks.uploads.values_mut() {
        visitor.past(&mut Arc::make_mut(upload).updated_at);
    }
    operations(state.operations_mut(), visitor);
    standbys(state.standbys_mut(), visitor);
    routing(Arc::make_mut(&mut state.routing), visitor);
    access(Arc::make_mut(&mut state.access), visitor);
    keys(Arc::make_mut(&mut state.keys), visitor);
}

fn optional(time: &mut Option<Timestamp>, visitor: &mut dyn TimeVisitor) {
    if let Some(time) = time {
        visitor.past(time);
    }
}

/// Visits the start of a period. Its end counts as that of a delay if it comes from the same wrong clock, so a period
/// that is over stays over.
fn period(start: &mut Timestamp, end: Option<&mut Timestamp>, visitor: &mut dyn TimeVisitor) {
    let former_start = *start;
    visitor.past(start);
    if former_start.is_ahead_of(*start)
        && let Some(end) = end.filter(|end| **end != Timestamp::MAX)
    {
        visitor.delay_end(end);
    }
}

fn service(service: &mut Service, visitor: &mut dyn TimeVisitor) {
    visitor.past(&mut service.created_at);
    visitor.past(&mut service.updated_at);
    if let Some(row) = &mut service.rollout {
        rollout(row, visitor);
    }
    if let Some(run) = &mut service.run {
        job_run(Arc::make_mut(run), visitor);
    }
}

fn rollout(rollout: &mut Rollout, visitor: &mut dyn TimeVisitor) {
    visitor.past(&mut rollout.started_at);
    visitor.past(&mut rollout.progressed_at);
    optional(&mut rollout.completed_at, visitor);
    for failure in &mut rollout.failures {
        visitor.past(&mut failure.at);
    }
    if let Some(AnalysisState::Running { since }) = &mut rollout.analysis {
        visitor.past(since);
    }
}

fn job_run(run: &mut JobRun, visitor: &mut dyn TimeVisitor) {
    visitor.past(&mut run.started_at);
    let Some(schedule) = &mut run.schedule else {
        return;
    };
    for record in &mut schedule.records {
        optional(&mut record.due, visitor);
        visitor.past(&mut record.started_at);
        optional(&mut record.finished_at, visitor);
    }
}

fn task(task: &mut Task, visitor: &mut dyn TimeVisitor) {
    visitor.past(&mut task.created_at);
    visitor.past(&mut task.status.at);
    optional(&mut task.status.running_at, visitor);
    optional(&mut task.status.checks.primary_since, visitor);
    for restart in &mut task.restarts.recent {
        visitor.past(restart);
    }
    if let Some(start_after) = &mut task.start_after {
        visitor.delay_end(start_after);
    }
    if let Some(
        WaitingOn::RestartDelay { until }
        | WaitingOn::Isolation { until }
        | WaitingOn::Outage { until: Some(until) },
    ) = &mut task.waiting
    {
        visitor.delay_end(until);
    }
}

fn stack(stack: &mut Stack, visitor: &mut dyn TimeVisitor) {
    for revision in &mut stack.revisions {
        visitor.past(&mut revision.created_at);
        if let Some(failure) = &mut revision.failure {
            step_failure(failure, visitor);
        }
    }
    for step in &mut stack.deployment.steps {
        match &mut step.state {
            StepState::Running { change, .. } => {
                if let Some(earlier) = &mut change.rollout_before {
                    visitor.past(&mut earlier.started_at);
                }
            }
            StepState::Failed(failure) => step_failure(failure, visitor),
            StepState::Pending | StepState::Done => {}
        }
    }
    for pushed_at in stack.rolled_back.values_mut() {
        visitor.past(pushed_at);
    }
    if let Some(latest_move) = &mut stack.latest_move {
        visitor.past(&mut latest_move.step_at);
    }
}

fn step_failure(failure: &mut StepFailure, visitor: &mut dyn TimeVisitor) {
    if let Some(task) = &mut failure.task {
        visitor.past(&mut task.at);
    }
}

fn operations(operations: &mut Operations, visitor: &mut dyn TimeVisitor) {
    for operation in operations.active.iter_mut().chain(&mut operations.finished) {
        visitor.past(&mut operation.started_at);
        visitor.past(&mut operation.progress_at);
        period(
            &mut operation.step_at,
            Some(&mut operation.deadline),
            visitor,
        );
    }
    for drain in operations.drains.values_mut() {
        visitor.past(&mut drain.since);
    }
    for copy in &mut operations.left_behind {
        visitor.past(&mut copy.since);
    }
    if let Some(default_backups) = &mut operations.default_backups {
        visitor.past(&mut default_backups.since);
    }
    let records = operations
        .volume_backups
        .values_mut()
        .chain(operations.state_backups.values_mut())
        .chain(operations.verifications.values_mut());
    for record in records {
        backup_record(record, visitor);
    }
}

fn backup_record(record: &mut BackupRecord, visitor: &mut dyn TimeVisitor) {
    for (began_at, _store) in record.attempt.iter_mut().chain(&mut record.success) {
        visitor.past(began_at);
    }
    optional(&mut record.unmet, visitor);
    optional(&mut record.maintained_at, visitor);
}

fn standbys(standbys: &mut Standbys, visitor: &mut dyn TimeVisitor) {
    for standby in standbys.rows.values_mut() {
        visitor.past(&mut standby.since);
    }
    for lost in standbys.lost_periods.values_mut().flatten() {
        let length = lost.until.since(lost.from);
        visitor.past(&mut lost.until);
        lost.from = lost.from.min(lost.until.minus(length));
    }
}

fn routing(routing: &mut Routing, visitor: &mut dyn TimeVisitor) {
    for row in routing.managed.values_mut() {
        let row = Arc::make_mut(row);
        visitor.delay_end(&mut row.check_at);
        if let Some((_error, retry_at)) = &mut row.backoff {
            visitor.delay_end(retry_at);
        }
    }
    for address in routing.dns.addresses.values_mut() {
        let status = &mut Arc::make_mut(address).status;
        visitor.delay_end(&mut status.former_ttl_ends);
        for cached_until in status.cached_until.values_mut() {
            visitor.delay_end(cached_until);
        }
        if let Some(stale) = &mut status.stale {
            visitor.past(&mut stale.since);
        }
    }
}

fn access(access: &mut AccessState, visitor: &mut dyn TimeVisitor) {
    for token in access.tokens.values_mut() {
        period(&mut token.created_at, token.expires_at.as_mut(), visitor);
        optional(&mut token.used_at, visitor);
    }
    for webhook in access.webhooks.values_mut() {
        if let Some(muted_until) = &mut webhook.muted_until {
            visitor.delay_end(muted_until);
        }
        for announced in webhook.announced.values_mut() {
            visitor.past(&mut announced.since);
        }
    }
    if let Some(sink) = &mut access.settings.log_sink {
        visitor.past(&mut sink.set_at);
        visitor.past(&mut sink.since);
    }
}

fn keys(keys: &mut KeyState, visitor: &mut dyn TimeVisitor) {
    optional(&mut keys.current_since, visitor);
    optional(&mut keys.finished_at, visitor);
    if let Some(rotation) = &mut keys.rotation {
        visitor.past(&mut rotation.stage_at);
    }
}
