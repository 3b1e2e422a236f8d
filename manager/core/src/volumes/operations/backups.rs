//! The policies of backups, and the backups that are due.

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
/// The same for a backup that is in progress.
const OVERDUE_IN_PROGRESS: Duration = Duration::from_hours(6);
/// Bounds of the delay before a failed run is repeated. It doubles with each attempt.
const RETRY_FIRST: Duration = Duration::from_mins(5);
const RETRY_MAX: Duration = Duration::from_hours(1);
/// Time after its due time in which a run that stops tasks is repeated. The schedule says when an outage is acceptable.
const RETRY_WINDOW_OF_STOP: Duration = Duration::from_hours(1);
/// A clock that was set back by less repeats no run. After a larger step, the schedule follows it.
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
    let verifications = policies.iter().filter_map(|(subject, (policy, source))| {
        let (BackupSubject::Volume(name), Some(schedule)) =
            (subject, &policy.verification.schedule)
        else {
            return None;
        };
        let policy = BackupPolicy {
            schedule: Some(schedule.clone()),
            ..policy.clone()
        };
        Some((
            BackupSubject::Verification(name.clone()),
            (policy, source.clone()),
        ))
    });
    policies.extend(verifications.collect::<Vec<_>>());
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

/// Returns what a backup or a verification records its result for, in the order of its volumes.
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

#[must_use]
pub fn in_progress<'a>(state: &'a State, of: &BackupSubject) -> Option<&'a VolumeOperation> {
    state
        .operations()
        .active
        .iter()
        .find(|one| subjects(&one.spec).contains(of))
}

/// Returns one subject's share of a backup. `checks` reads its whole repository back.
#[must_use]
pub fn part(
    view: ClusterView<'_>,
    subject: &BackupSubject,
    mut policy: BackupPolicy,
    run: Option<DueRun>,
    checks: bool,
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
    } else if checks || record.is_damaged {
        Maintenance::All
    } else if record
        .maintained_at
        .is_some_and(|at| at + MAINTENANCE_INTERVAL <= view.now)
    {
        Maintenance::Part(record.checks_passed % CHECK_PARTS)
    } else {
        Maintenance::None
    };
    policy.verification = Default::default();
    BackupPart {
        policy,
        run,
        maintenance,
    }
}

/// Returns the spec of a backup. `others` has the further volumes.
#[must_use]
pub fn spec(
    id: OperationId,
    (
        subject,
        BackupPart {
            policy,
            run,
            maintenance,
        },
    ): (&BackupSubject, BackupPart),
    others: Vec<(String, BackupPart)>,
    reason: BackupReason,
) -> OperationSpec {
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

/// Returns `None` for a verification that cannot begin yet.
fn scheduled(
    view: ClusterView<'_>,
    policies: &Policies,
    id: OperationId,
    subject: &BackupSubject,
) -> Option<OperationSpec> {
    let state = view.state;
    let (policy, _) = policies.get(subject)?;
    let part_of = |subject: &BackupSubject| {
        let cursor = state
            .operations()
            .record(subject)
            .and_then(|record| record.cursor.as_ref());
        let run = cursor.and_then(|cursor| cursor.due(view.now));
        Some(part(
            view,
            subject,
            policies.get(subject)?.0.clone(),
            run,
            false,
        ))
    };
    let others = match subject {
        BackupSubject::Verification(name) => {
            state
                .operations()
                .record(&BackupSubject::Volume(name.clone()))?
                .success
                .as_ref()?;
            let request = VerificationRequest {
                store: policy.store.clone(),
                run: part_of(subject)?.run,
                ..VerificationRequest::default()
            };
            return verification::spec(view, policies, id, name, request).ok();
        }
        BackupSubject::Volume(name) if policy.method.has_moment() => {
            groups::backed_up_with(state, policies, name).split_off(1)
        }
        BackupSubject::Volume(_) | BackupSubject::State(_) => Vec::new(),
    };
    let others = others
        .into_iter()
        .filter_map(|name| Some((name.clone(), part_of(&BackupSubject::Volume(name))?)));
    Some(spec(
        id,
        (subject, part_of(subject)?),
        others.collect(),
        BackupReason::Schedule,
    ))
}

/// Returns the first due time that no success has followed. It may lie ahead.
#[must_use]
pub fn awaited_since(record: &BackupRecord) -> Option<Timestamp> {
    let next = record.cursor.as_ref()?.next;
    Some(record.unmet.unwrap_or(next))
}

/// Returns whether the store lacks services that a backup in progress belongs to. A recovery from the store
/// alone would then have the data, but not its service.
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
    active.any(|one| {
        one.reader().is_some() && one.spec.store() == Some(store) && one.started_at > *attempted_at
    }) && (record.is_some_and(|record| record.failure.is_some() || record.is_outdated)
        || state
            .services()
            .any(|service| service.updated_at >= *attempted_at)
        || state
            .volumes()
            .pinned()
            .any(|volume| volume.created_at >= *attempted_at))
}

/// Returns whether a node that is down has missed a new generation, and the store's latest state has too. That
/// state may not even list the node with the later data.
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

/// Returns whether the store's latest state has former keys, or access that has been revoked.
fn lacks_access(state: &State, subject: &BackupSubject) -> bool {
    let record = state.operations().record(subject);
    let attempt = record.and_then(|record| record.attempt.as_ref());
    record.is_some_and(|record| record.lacks_revocation) || state.keys().needs_backup_after(attempt)
}

/// Returns whether a scheduled run has failed, and the time for its next attempt has come.
fn is_retry_due(view: ClusterView<'_>, of: &BackupSubject, policy: &BackupPolicy) -> bool {
    let operations = view.state.operations();
    let Some(BackupRecord {
        unmet: Some(unmet),
        attempt: Some((attempted_at, _)),
        failure: Some(failure),
        ..
    }) = operations.record(of)
    else {
        return false;
    };
    let attempts = || {
        operations
            .newest_first()
            .filter(|one| subjects(&one.spec).contains(of))
    };
    let is_cancelled = attempts()
        .next()
        .is_some_and(|one| one.failure == Some(OperationFailure::Cancelled));
    let latest_due = attempts().find_map(|one| {
        Some(
            one.spec
                .backup_parts()
                .into_iter()
                .find_map(|part| part.run)?
                .due,
        )
    });
    let due = latest_due.unwrap_or(*unmet);
    // Damage does not pass, and each attempt would read the whole repository, as a verification does.
    !matches!(failure, OperationFailure::Damaged(_))
        && !matches!(of, BackupSubject::Verification(_))
        && !is_cancelled
        && (policy.method != BackupMethod::Stop || view.now < due + RETRY_WINDOW_OF_STOP)
        && *attempted_at + attempted_at.since(due).clamp(RETRY_FIRST, RETRY_MAX) <= view.now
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
    let working = operations
        .active
        .iter()
        .filter(|row| crate::services::members::check_next_step(state, Some(view), row).is_ok());
    let mut disturbed: BTreeSet<_> = working
        .clone()
        .flat_map(|row| {
            crate::services::members::with_volumes(state, row.reader(), &row.spec.volumes)
        })
        .collect();
    let mut busy: BTreeSet<NodeId> = working.filter_map(node_of).collect();
    let all: BTreeSet<_> = operations
        .records()
        .map(|(subject, _)| subject)
        .chain(policies.keys().cloned())
        .collect();
    let cursor_of = |subject: &BackupSubject| operations.record(subject)?.cursor.as_ref();
    let mut all: Vec<_> = all.into_iter().collect();
    all.sort_by_key(|subject| cursor_of(subject).map(|cursor| cursor.next));
    let mut commands = backup_settings::changes(state);
    for subject in all {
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
        // The run that it has missed begins after the decision.
        if operations.is_inherited(&policy.store) {
            continue;
        }
        let is_needed = matches!(
            &subject,
            BackupSubject::State(store)
                if lacks_state(state, store) || lacks_supersession(view, store) || lacks_access(state, &subject)
        );
        if (cursor.due(now).is_some() || is_needed || is_retry_due(view, &subject, policy))
            && let Some(spec) = scheduled(
                view,
                &policies,
                OperationId::from_bits(ids.task_id().bits()),
                &subject,
            )
        {
            let own = spec
                .volumes
                .first()
                .and_then(|name| state.volumes().get(name)?.node);
            let node = spec.writer().or(own);
            let services = crate::services::members::with_volumes(
                state,
                own.filter(|_| !spec.is_verification()),
                &spec.volumes,
            );
            let is_begun = |command: &OperationCommand| {
                matches!(
                    command,
                    OperationCommand::Begin(other)
                        if other.volumes.iter().any(|name| spec.has_volume(name))
                )
            };
            if node
                .is_none_or(|node| liveness.of(node) == NodeState::Ready && !busy.contains(&node))
                && !commands.iter().any(is_begun)
                && services.is_disjoint(&disturbed)
                && moves::check_beginning(state, &spec).is_ok()
            {
                busy.extend(node);
                disturbed.extend(services);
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
fn node_of(row: &VolumeOperation) -> Option<NodeId> {
    row.reader()
        .or(row.spec.writer().filter(|_| {
            row.spec.is_verification() && row.step == crate::state::OperationStep::Copy
        }))
}

fn becomes_overdue(
    view: ClusterView<'_>,
    subject: &BackupSubject,
    cursor: &ScheduleCursor,
) -> bool {
    let record = view
        .state
        .operations()
        .record(subject)
        .filter(|record| !record.is_overdue);
    record
        .and_then(awaited_since)
        .is_some_and(|since| match in_progress(view.state, subject) {
            Some(running) => running.started_at + OVERDUE_IN_PROGRESS <= view.now,
            None => {
                since <= view.now
                    && (since + OVERDUE_AFTER)
                        .min(ScheduleCursor::new(&cursor.schedule, since).next)
                        <= view.now
            }
        })
}
