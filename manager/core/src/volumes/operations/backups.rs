//! The backup policies that are in effect, and the scheduled backups and verifications that are due.
//!
//! The leader calls [`due`] and proposes its commands. Each *subject* (a volume, the verification of a volume, or the
//! cluster's state in one store) has a record with a cursor, which holds its next due time. The cursors are
//! replicated, so a new leader continues the schedules.
//!
//! Invariants:
//! - No scheduled run begins on a node that another backup, move or verification keeps busy.
//! - A run that cannot begin stays due.
//! - No scheduled run writes to a store that is read-only, or that a restored cluster has inherited.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_types::{
    backup::{BackupMethod, BackupPolicy, Retention, SettingsSource},
    id::{NodeId, OperationId},
    node::NodeState,
    schedule::{DueRun, ScheduleCursor},
    time::Timestamp,
};

use super::{
    default_backups::{self, DefaultBackup},
    groups, moves,
    verification::{self, VerificationRequest},
};
use crate::{
    cluster::liveness::ClusterView,
    command::OperationCommand,
    plan::IdSource,
    rejection::OperationError,
    state::{
        BackupPart, BackupReason, BackupRecord, BackupSubject, Maintenance, OperationFailure,
        OperationKind, OperationSpec, State, VolumeOperation,
    },
    volumes::backup_settings,
};

/// Minimum time between two checks of a repository. It is below a day, so each nightly backup has one.
const MAINTENANCE_INTERVAL: Duration = Duration::from_hours(23);
/// Number of checks that together read a whole repository.
pub const CHECK_PARTS: u32 = 28;
/// Time after its due time at which a backup is overdue, unless the next due time comes first.
const OVERDUE_AFTER: Duration = Duration::from_hours(1);
/// Time after its start at which a backup that is still in progress is overdue.
const OVERDUE_IN_PROGRESS: Duration = Duration::from_hours(6);
/// Bounds of the delay before a failed run is repeated. It doubles with each attempt.
const RETRY_FIRST: Duration = Duration::from_mins(5);
const RETRY_MAX: Duration = Duration::from_hours(1);
/// Time after its due time in which a failed run that stops tasks is retried. Later, the outage would fall outside the
/// time that the schedule has chosen for it.
const RETRY_WINDOW_OF_STOP: Duration = Duration::from_hours(1);
/// Largest backward step of the clock that repeats no run. After a larger step, the schedule follows the clock.
const CLOCK_STEP_MAX: Duration = Duration::from_hours(3);

/// The policies that are in effect.
pub type Policies = BTreeMap<BackupSubject, (BackupPolicy, SettingsSource)>;

/// Returns the policies of all writable stores, and of the volumes with data and settings.
#[must_use]
pub fn policies(state: &State) -> Policies {
    let mut policies = Policies::new();
    for (name, settings) in backup_settings::all(state) {
        let mut policy = settings.policy;
        if settings.is_paused {
            policy = BackupPolicy {
                store: policy.store,
                ..BackupPolicy::default()
            };
        } else if state.operations().is_read_only(&policy.store) {
            policy.schedule = None;
        }
        if state
            .volumes()
            .get(&name)
            .is_some_and(|volume| volume.content.has_data())
        {
            policies.insert(BackupSubject::Volume(name), (policy, settings.source));
        }
    }
    let mut verifications = Vec::new();
    for (subject, (policy, source)) in &policies {
        if let BackupSubject::Volume(name) = subject
            && let Some(schedule) = &policy.verification.schedule
        {
            let policy = BackupPolicy {
                schedule: Some(schedule.clone()),
                ..policy.clone()
            };
            verifications.push((
                BackupSubject::Verification(name.clone()),
                (policy, source.clone()),
            ));
        }
    }
    policies.extend(verifications);
    for store in state
        .operations()
        .stores
        .values()
        .filter(|store| !store.is_read_only)
    {
        let policy = BackupPolicy {
            store: store.name.clone(),
            schedule: Some(store.schedule.clone()),
            keep: store.keep.clone(),
            ..BackupPolicy::default()
        };
        policies.insert(
            BackupSubject::State(store.name.clone()),
            (policy, SettingsSource::Request { service: None }),
        );
    }
    policies
}

/// Returns the [`policies`] that the leader follows. The default backups take the place of those without a schedule.
#[must_use]
pub fn scheduled_policies(state: &State, now: Timestamp) -> Policies {
    let mut policies = policies(state);
    for (name, default) in default_backups::all(state, now) {
        if let DefaultBackup::Daily(policy) = default {
            policies.insert(
                BackupSubject::Volume(name),
                (policy, SettingsSource::Default),
            );
        }
    }
    policies
}

/// Returns the subjects for which a backup or a verification records its result, in the order of its volumes.
#[must_use]
pub fn subjects(spec: &OperationSpec) -> Vec<BackupSubject> {
    let names = spec.volumes.iter().cloned();
    match &spec.kind {
        OperationKind::Backup { policy, .. } if spec.volumes.is_empty() => {
            vec![BackupSubject::State(policy.store.clone())]
        }
        OperationKind::Backup { .. } => names.map(BackupSubject::Volume).collect(),
        OperationKind::Verification { .. } => {
            names.take(1).map(BackupSubject::Verification).collect()
        }
        OperationKind::Move { .. } | OperationKind::Restore { .. } => Vec::new(),
    }
}

/// Returns the active operation that backs up or verifies the subject.
#[must_use]
pub fn in_progress<'a>(state: &'a State, subject: &BackupSubject) -> Option<&'a VolumeOperation> {
    state
        .operations()
        .active
        .iter()
        .find(|operation| subjects(&operation.spec).contains(subject))
}

/// Returns one subject's part of a backup. With `checks_all`, the backup also reads its whole repository back.
#[must_use]
pub fn part(
    view: ClusterView<'_>,
    subject: &BackupSubject,
    mut policy: BackupPolicy,
    run: Option<DueRun>,
    checks_all: bool,
) -> BackupPart {
    let record = view
        .state
        .operations()
        .record(subject)
        .cloned()
        .unwrap_or_default();
    let maintenance = if view.state.operations().is_inherited(&policy.store) {
        policy.keep = Retention::default();
        Maintenance::None
    } else if checks_all || record.is_damaged {
        Maintenance::All
    } else if record
        .maintained_at
        .is_some_and(|maintained_at| maintained_at + MAINTENANCE_INTERVAL <= view.now)
    {
        Maintenance::Part(record.checks_passed % CHECK_PARTS)
    } else {
        Maintenance::None
    };
    policy.verification = Default::default();
    policy.restore_command.clear();
    BackupPart {
        policy,
        run,
        maintenance,
    }
}

/// Returns the spec of a backup of one subject. `others` has the volumes that are backed up together with it.
#[must_use]
pub fn spec(
    id: OperationId,
    (subject, first_part): (&BackupSubject, BackupPart),
    others: Vec<(String, BackupPart)>,
    reason: BackupReason,
) -> OperationSpec {
    let BackupPart {
        policy,
        run,
        maintenance,
    } = first_part;
    let (names, others): (Vec<_>, _) = others.into_iter().unzip();
    let volumes = match subject {
        BackupSubject::State(_) => Vec::new(),
        BackupSubject::Volume(name) | BackupSubject::Verification(name) => {
            [vec![name.clone()], names].concat()
        }
    };

    OperationSpec {
        id,
        volumes,
        kind: OperationKind::Backup {
            policy,
            run,
            maintenance,
            reason: Some(reason),
            others,
        },
        bytes_per_second: 0,
    }
}

/// Returns the subject's part of a scheduled backup, or `None` if the subject has no policy.
fn scheduled_part(
    view: ClusterView<'_>,
    policies: &Policies,
    subject: &BackupSubject,
) -> Option<BackupPart> {
    let (policy, _) = policies.get(subject)?;
    let record = view.state.operations().record(subject);
    let cursor = record.and_then(|record| record.cursor.as_ref());
    let run = cursor.and_then(|cursor| cursor.due(view.now));
    Some(part(view, subject, policy.clone(), run, false))
}

/// Returns the spec of the subject's scheduled run, or `None` for a verification that cannot begin yet.
fn scheduled_spec(
    view: ClusterView<'_>,
    policies: &Policies,
    id: OperationId,
    subject: &BackupSubject,
) -> Option<OperationSpec> {
    let state = view.state;
    let (policy, _) = policies.get(subject)?;
    let first_part = scheduled_part(view, policies, subject)?;
    let others = match subject {
        BackupSubject::Verification(name) => {
            // There is nothing to verify before the first successful backup.
            let record = state
                .operations()
                .record(&BackupSubject::Volume(name.clone()))?;
            record.success.as_ref()?;
            let request = VerificationRequest {
                store: policy.store.clone(),
                run: first_part.run,
                ..VerificationRequest::default()
            };
            return verification::spec(view, policies, id, name, request).ok();
        }
        BackupSubject::Volume(name) if policy.method.has_moment() => {
            let of_stack = groups::scheduled_with(state, policies, name).split_off(1);
            let spec =
                scheduled_backup(view, policies, id, (subject, first_part.clone()), of_stack);
            // A volume that cannot be read must not hold up the backups of its whole stack.
            if matches!(
                moves::check_beginning(state, &spec),
                Ok(()) | Err(OperationError::Busy { .. })
            ) {
                return Some(spec);
            }
            groups::backed_up_with(state, policies, name).split_off(1)
        }
        BackupSubject::Volume(_) | BackupSubject::State(_) => Vec::new(),
    };
    Some(scheduled_backup(
        view,
        policies,
        id,
        (subject, first_part),
        others,
    ))
}

/// Returns the spec of a scheduled backup of one subject together with the volumes `others`.
fn scheduled_backup(
    view: ClusterView<'_>,
    policies: &Policies,
    id: OperationId,
    first: (&BackupSubject, BackupPart),
    others: Vec<String>,
) -> OperationSpec {
    let mut other_parts = Vec::new();
    for name in others {
        if let Some(other_part) =
            scheduled_part(view, policies, &BackupSubject::Volume(name.clone()))
        {
            other_parts.push((name, other_part));
        }
    }
    spec(id, first, other_parts, BackupReason::Schedule)
}

/// Returns the first due time that no success has followed. It may be in the future.
#[must_use]
pub fn awaited_since(record: &BackupRecord) -> Option<Timestamp> {
    let next = record.cursor.as_ref()?.next;
    Some(record.unmet.unwrap_or(next))
}

/// Returns whether the store needs a new backup of the cluster's state to go with a volume's backup in progress.
/// Without it, a recovery from the store alone could have the data, but not its service.
pub(super) fn lacks_state(state: &State, store: &str) -> bool {
    if state.operations().is_inherited(store) {
        return false;
    }
    let record = state
        .operations()
        .record(&BackupSubject::State(store.to_owned()));
    let Some((attempted_at, _)) = record.and_then(|record| record.attempt.as_ref()) else {
        return true;
    };
    let mut active = state.operations().active.iter();
    let has_later_backup = active.any(|operation| {
        operation.reader().is_some()
            && operation.spec.store() == Some(store)
            && operation.started_at > *attempted_at
    });
    if !has_later_backup {
        return false;
    }
    record.is_some_and(|record| record.failure.is_some() || record.is_outdated)
        || state
            .services()
            .any(|service| service.updated_at >= *attempted_at)
        || state
            .volumes()
            .pinned()
            .any(|volume| volume.created_at >= *attempted_at)
}

/// Returns whether a node that is down has missed a new generation of a volume, and the store's latest backup of the
/// state has missed it too. That backup may not even list the node with the newer data.
fn lacks_supersession(view: ClusterView<'_>, store: &str) -> bool {
    let state = view.state;
    let subject = BackupSubject::State(store.to_owned());
    let record = state.operations().record(&subject);
    // The record stays outdated during a deployment.
    record.is_some_and(|record| record.is_outdated)
        && !state.stacks().any(muster_types::stack::Stack::is_active)
        && view
            .liveness
            .all_down()
            .any(|(node, _)| state.volumes().to_supersede_on(node).next().is_some())
}

/// Returns whether the store's latest backup of the state has former keys, or access that has been revoked.
fn lacks_access(state: &State, subject: &BackupSubject) -> bool {
    let record = state.operations().record(subject);
    let attempt = record.and_then(|record| record.attempt.as_ref());
    record.is_some_and(|record| record.lacks_revocation) || state.keys().needs_backup_after(attempt)
}

/// Returns whether a scheduled run has failed, and the time for its next attempt has come.
fn is_retry_due(view: ClusterView<'_>, subject: &BackupSubject, policy: &BackupPolicy) -> bool {
    let operations = view.state.operations();
    let Some(BackupRecord {
        unmet: Some(unmet),
        attempt: Some((attempted_at, _)),
        failure: Some(failure),
        ..
    }) = operations.record(subject)
    else {
        return false;
    };
    let attempts = || {
        operations
            .newest_first()
            .filter(|operation| subjects(&operation.spec).contains(subject))
    };
    let is_cancelled = attempts()
        .next()
        .is_some_and(|operation| operation.failure == Some(OperationFailure::Cancelled));
    let latest_due = attempts().find_map(|operation| {
        let run = operation
            .spec
            .backup_parts()
            .into_iter()
            .find_map(|part| part.run)?;
        Some(run.due)
    });
    let due = latest_due.unwrap_or(*unmet);
    // A retry does not repair damage. It would read the whole repository again, as a verification does.
    let is_futile = matches!(failure, OperationFailure::Damaged(_))
        || matches!(subject, BackupSubject::Verification(_));
    if is_futile || is_cancelled {
        return false;
    }
    let is_in_window = policy.method != BackupMethod::Stop || view.now < due + RETRY_WINDOW_OF_STOP;
    let delay = attempted_at.since(due).clamp(RETRY_FIRST, RETRY_MAX);
    is_in_window && *attempted_at + delay <= view.now
}

/// Returns the commands that follow the schedules. A node makes one scheduled backup at a time, and so does a service
/// with a disruption budget. A run that cannot begin waits.
pub fn due(view: ClusterView<'_>, ids: &mut dyn IdSource) -> Vec<OperationCommand> {
    let ClusterView {
        state,
        liveness,
        now,
    } = view;
    let operations = state.operations();
    let policies = scheduled_policies(state, now);
    // An operation that waits for a disruption budget must not hold up the backups of other services.
    let working = operations.active.iter().filter(|operation| {
        crate::services::members::check_next_step(state, Some(view), operation).is_ok()
    });
    let mut disrupted_services: BTreeSet<_> = working
        .clone()
        .flat_map(|operation| {
            crate::services::members::with_volumes(
                state,
                operation.reader(),
                &operation.spec.volumes,
            )
        })
        .collect();
    let mut busy_nodes: BTreeSet<NodeId> = working.filter_map(busy_node).collect();
    let subjects: BTreeSet<_> = operations
        .records()
        .map(|(subject, _)| subject)
        .chain(policies.keys().cloned())
        .collect();
    let cursor_of = |subject: &BackupSubject| operations.record(subject)?.cursor.as_ref();
    let mut subjects: Vec<_> = subjects.into_iter().collect();
    subjects.sort_by_key(|subject| cursor_of(subject).map(|cursor| cursor.next));
    let mut commands = backup_settings::changes(state);
    for subject in subjects {
        let policy = policies.get(&subject).map(|(policy, _)| policy);
        let cursor = cursor_of(&subject);
        let schedule = policy.and_then(|policy| policy.schedule.as_ref());
        let is_ahead = |cursor: &ScheduleCursor| {
            ScheduleCursor::new(&cursor.schedule, now + CLOCK_STEP_MAX).next < cursor.next
        };
        if cursor.map(|cursor| &cursor.schedule) != schedule || cursor.is_some_and(is_ahead) {
            let after = policy.and_then(|policy| default_backups::first_cursor(policy, now));
            commands.push(OperationCommand::SetCursor {
                subject,
                before: cursor.cloned(),
                after,
            });
            continue;
        }
        let (Some(policy), Some(cursor)) = (policy, cursor) else {
            continue;
        };
        // The runs of an inherited store stay due until the operator has decided whose store it is.
        if operations.is_inherited(&policy.store) {
            continue;
        }
        let needs_state_backup = matches!(
            &subject,
            BackupSubject::State(store)
                if lacks_state(state, store) || lacks_supersession(view, store) || lacks_access(state, &subject)
        );
        if (cursor.due(now).is_some() || needs_state_backup || is_retry_due(view, &subject, policy))
            && let Some(spec) = scheduled_spec(
                view,
                &policies,
                OperationId::from_bits(ids.task_id().bits()),
                &subject,
            )
        {
            let volume_node = spec
                .volumes
                .first()
                .and_then(|name| state.volumes().get(name)?.node);
            let node = spec.writer().or(volume_node);
            let services = crate::services::members::with_volumes(
                state,
                volume_node.filter(|_| !spec.is_verification()),
                &spec.volumes,
            );
            let begins_same_volume = |command: &OperationCommand| {
                matches!(
                    command,
                    OperationCommand::Begin(begun)
                        if begun.volumes.iter().any(|name| spec.has_volume(name))
                )
            };
            if node.is_none_or(|node| {
                liveness.of(node) == NodeState::Ready && !busy_nodes.contains(&node)
            }) && !commands.iter().any(begins_same_volume)
                && services.is_disjoint(&disrupted_services)
                && moves::check_beginning(state, &spec).is_ok()
            {
                busy_nodes.extend(node);
                disrupted_services.extend(services);
                commands.push(OperationCommand::Begin(spec));
                continue;
            }
        }
        if becomes_overdue(view, &subject, cursor) {
            commands.push(OperationCommand::NoteOverdue(subject));
        }
    }
    commands
}

/// Returns the node whose disk a backup, a move or a verification keeps busy.
fn busy_node(operation: &VolumeOperation) -> Option<NodeId> {
    let is_restoring =
        operation.spec.is_verification() && operation.step == crate::state::OperationStep::Copy;
    match operation.reader() {
        Some(node) => Some(node),
        None if is_restoring => operation.spec.writer(),
        None => None,
    }
}

/// Returns whether the subject is overdue, and its record does not say so yet.
fn becomes_overdue(
    view: ClusterView<'_>,
    subject: &BackupSubject,
    cursor: &ScheduleCursor,
) -> bool {
    let Some(record) = view.state.operations().record(subject) else {
        return false;
    };
    if record.is_overdue {
        return false;
    }
    let Some(since) = awaited_since(record) else {
        return false;
    };
    if let Some(running) = in_progress(view.state, subject) {
        return running.started_at + OVERDUE_IN_PROGRESS <= view.now;
    }
    if view.now < since {
        return false;
    }
    let next_due = ScheduleCursor::new(&cursor.schedule, since).next;
    (since + OVERDUE_AFTER).min(next_due) <= view.now
}
