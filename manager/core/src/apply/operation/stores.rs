//! Applies the commands about backup stores and backup settings, and keeps the record of each schedule.
//!
//! A record's cursor changes only if the command names its present value, and each due time starts at most one run. So
//! a new leader repeats no scheduled backup.

use muster_types::{
    backup::{BackupPolicy, BackupSettings},
    schedule::ScheduleCursor,
    time::Timestamp,
};

use crate::{
    apply::TouchedObjects,
    cluster::events,
    command::SettingsChange,
    migrate::replay,
    rejection::OperationError,
    state::{
        BackupPart, BackupRecord, BackupStore, BackupSubject, DefaultBackups, Maintenance,
        OperationFailure, OperationKind, OperationSpec, OperationStep, State, VerifiedBackup,
        VolumeOperation,
    },
    volumes::{backup_settings, operations::backups},
};

/// Maximum number of stores. Each gets the cluster's state.
const STORES_MAX: usize = 16;

/// Adds or updates a store. An update with another key directory completes a rotation of its keys.
pub(super) fn put(
    state: &mut State,
    store: &BackupStore,
    is_update: bool,
) -> Result<(), OperationError> {
    let operations = state.operations_mut();
    let name = store.name.clone();
    let replaces_original = operations.is_inherited(&name) && !store.is_inherited;
    match (operations.stores.get(&name), is_update) {
        (Some(_), false) => return Err(OperationError::StoreExists(name)),
        (None, true) => return Err(OperationError::NoStore(name)),
        (None, false)
            if operations
                .stores
                .values()
                .filter(|store| store.successor.is_none())
                .count()
                >= STORES_MAX =>
        {
            return Err(OperationError::TooManyStores(STORES_MAX));
        }
        (Some(before), true)
            if before.url == store.url && before.key_directory != store.key_directory =>
        {
            // The request has read the store before a rotation, or an operation has the former keys.
            if store.key_generation() <= before.key_generation()
                || operations
                    .active
                    .iter()
                    .any(|operation| operation.spec.store() == Some(&name))
            {
                return Err(OperationError::Stale);
            }
            operations.retire(before.clone());
        }
        // The earlier backups are in another place.
        (Some(before), true) if before.url != store.url => operations.forget_store(&name),
        (None, false) | (Some(_), true) => {}
    }
    for former in operations.stores.values_mut() {
        if former.successor.as_ref() != Some(&name) {
            continue;
        }
        // A place without a key directory is no copy of this store.
        if store.key_directory.is_empty() {
            former.successor = None;
        } else {
            former.url = store.url.clone();
            former.credentials = store.credentials.clone();
        }
    }
    operations.stores.insert(name, store.clone());
    if replaces_original {
        operations.original = None;
    }
    Ok(())
}

/// Makes a restored cluster take the place of its original. The stores that it has inherited become its own.
pub(super) fn replace_original(state: &mut State) {
    std::sync::Arc::make_mut(&mut state.keys).is_account_inherited = false;
    let operations = state.operations_mut();
    operations.original = None;
    for store in operations.stores.values_mut() {
        if store.is_inherited {
            store.is_inherited = false;
            store.is_read_only = false;
        }
    }
}

pub(super) fn remove(state: &mut State, name: &str) -> Result<(), OperationError> {
    let store = name.to_owned();
    if !state.operations().stores.contains_key(name) {
        return Err(OperationError::NoStore(store));
    }
    if let Some(service) = backup_settings::service_with_store(state, name) {
        let user = format!("the backup settings of service {}", service.spec.name);
        return Err(OperationError::StoreInUse { store, user });
    }
    let operations = state.operations();
    if operations
        .stores
        .get(name)
        .is_some_and(|store| store.successor.is_some())
        && let Some(volume) = state.volumes().pinned().find(|volume| {
            let record = operations.record(&BackupSubject::Volume(volume.name.clone()));
            record
                .and_then(|record| record.success.as_ref())
                .is_some_and(|(_, store)| store == name)
        })
    {
        return Err(OperationError::StoreHasLatest {
            store,
            volume: volume.name.clone(),
        });
    }
    let mut users = backup_settings::stored(state);
    users.retain(|_, settings| settings.policy.store == name);
    if let Some((volume, _)) = users.iter().find(|(_, settings)| !settings.is_paused) {
        let user = format!(
            "the backup settings of volume {volume} (`muster volume update --backup-rm {volume}`)"
        );
        return Err(OperationError::StoreInUse { store, user });
    }
    for volume in users.keys() {
        state.volumes_mut().set_backup(volume, None);
    }
    state.operations_mut().forget_store(name);
    for former in state.operations_mut().stores.values_mut() {
        former.successor.take_if(|successor| successor == name);
    }
    Ok(())
}

pub(super) fn set_backups(
    state: &mut State,
    changes: &[(String, Option<BackupSettings>)],
) -> Result<(), OperationError> {
    for (name, backup) in changes {
        if state.volumes().get(name).is_none() {
            return Err(OperationError::NotPinned(name.clone()));
        }
        if let Some(service) = backup_settings::service_with_labels(state, name) {
            return Err(OperationError::SetByLabels {
                name: name.clone(),
                service: service.spec.name.clone(),
            });
        }
        if let Some(BackupSettings { policy, .. }) = backup
            && !policy.store.is_empty()
            && !state.operations().stores.contains_key(&policy.store)
        {
            return Err(OperationError::NoStore(policy.store.clone()));
        }
    }
    for (name, backup) in changes {
        state.volumes_mut().set_backup(name, backup.clone());
    }
    outdate_stored_states(state);
    Ok(())
}

/// Stores the settings that the leader has read from labels. It skips a volume whose settings have changed since.
pub(super) fn follow_labels(state: &mut State, changes: &[SettingsChange]) {
    for change in changes {
        let volume = state.volumes().get(&change.volume);
        if volume.is_some_and(|volume| volume.backup == change.before) {
            let settings = change.after.clone();
            state.volumes_mut().set_backup(&change.volume, settings);
        }
    }
}

pub(super) fn begin_default_backups(state: &mut State, at: Timestamp) {
    let operations = state.operations_mut();
    let had_store = operations.has_writable_store();
    operations.default_backups.get_or_insert(DefaultBackups {
        since: at,
        had_store,
    });
}

/// Makes the next backup of a volume wait for one of the state.
pub(in crate::apply) fn outdate_stored_states(state: &mut State) {
    let operations = state.operations();
    let subjects = operations.stores.keys().cloned().map(BackupSubject::State);
    let stored: Vec<_> = subjects
        .filter(|subject| operations.record(subject).is_some())
        .collect();
    for subject in stored {
        state.operations_mut().record_mut(&subject).is_outdated = true;
    }
}

fn exists(state: &State, subject: &BackupSubject) -> bool {
    match subject {
        BackupSubject::State(store) => state.operations().stores.contains_key(store),
        BackupSubject::Volume(name) | BackupSubject::Verification(name) => {
            state.volumes().get(name).is_some()
        }
    }
}

pub(super) fn set_cursor(
    state: &mut State,
    subject: &BackupSubject,
    before: Option<&ScheduleCursor>,
    after: Option<&ScheduleCursor>,
) -> Result<(), OperationError> {
    let present = state
        .operations()
        .record(subject)
        .and_then(|record| record.cursor.as_ref());
    if present != before || !exists(state, subject) {
        return Err(OperationError::Stale);
    }
    let record = state.operations_mut().record_mut(subject);
    record.cursor = after.cloned();
    if after.is_none() {
        record.unmet = None;
        record.is_overdue = false;
        record.failure = None;
    }
    Ok(())
}

pub(super) fn note_overdue(
    state: &mut State,
    at: Timestamp,
    subject: &BackupSubject,
    touched: &mut TouchedObjects,
) -> Result<(), OperationError> {
    let record = state
        .operations()
        .record(subject)
        .filter(|record| !record.is_overdue);
    if record
        .and_then(backups::awaited_since)
        .is_none_or(|since| since > at)
    {
        return Err(OperationError::Stale);
    }
    state.operations_mut().record_mut(subject).is_overdue = true;
    touched.events.extend(events::of_overdue(state, subject));
    Ok(())
}

/// Returns whether the result of a backup belongs in the record. A backup to another store than the scheduled one says
/// nothing about the schedule.
fn counts_for_schedule(record: &BackupRecord, policy: &BackupPolicy) -> bool {
    record.cursor.is_none() || policy.schedule.is_some() || policy.is_default
}

/// Returns the subjects of an operation with their parts. A verification is a part without maintenance.
fn parts(spec: &OperationSpec) -> impl Iterator<Item = (BackupSubject, BackupPart)> + use<> {
    let parts = match &spec.kind {
        OperationKind::Verification { store, run, .. } => {
            let policy = BackupPolicy {
                store: store.clone(),
                ..BackupPolicy::default()
            };
            vec![BackupPart {
                policy,
                run: *run,
                maintenance: Maintenance::None,
            }]
        }
        OperationKind::Move { .. }
        | OperationKind::Backup { .. }
        | OperationKind::Restore { .. } => spec.backup_parts(),
    };
    backups::subjects(spec).into_iter().zip(parts)
}

/// Records the beginning of a backup or a verification. It rejects a second run for one due time.
pub(super) fn note_beginning(
    state: &mut State,
    at: Timestamp,
    spec: &OperationSpec,
) -> Result<(), OperationError> {
    let mut records = Vec::new();
    for (subject, BackupPart { policy, run, .. }) in parts(spec) {
        let mut record = state
            .operations()
            .record(&subject)
            .cloned()
            .unwrap_or_default();
        if let Some(run) = run {
            if !record
                .cursor
                .as_mut()
                .is_some_and(|cursor| cursor.start(run))
            {
                return Err(OperationError::Stale);
            }
            record.unmet.get_or_insert(run.due);
        }
        if spec.is_verification() || counts_for_schedule(&record, &policy) {
            record.attempt = Some((at, policy.store));
            // Like a scheduled backup, it is repeated until it succeeds.
            if std::mem::take(&mut record.lacks_revocation) {
                record.unmet.get_or_insert(at);
            }
            record.is_outdated = state.stacks().any(muster_types::stack::Stack::is_active);
        }
        if exists(state, &subject) {
            records.push((subject, record));
        }
    }
    for (subject, record) in records {
        *state.operations_mut().record_mut(&subject) = record;
    }
    Ok(())
}

/// Records the result of an operation. Its `step` must still be the last one that it has reached.
pub(super) fn note_result(state: &mut State, operation: &VolumeOperation) {
    let repeats_failed_prunes = replay::repeats_failed_prunes(state);
    let uses_current_format = state.uses_current_format();
    for (subject, part) in parts(&operation.spec) {
        if !exists(state, &subject) || !state.operations().stores.contains_key(&part.policy.store) {
            continue;
        }
        let record = state.operations_mut().record_mut(&subject);
        if operation.spec.is_verification() || counts_for_schedule(record, &part.policy) {
            note_outcome(record, operation, &part);
            if uses_current_format && operation.failure.is_none() {
                record.on_disk_of = operation
                    .reader()
                    .filter(|_| operation.output.is_store_local);
            }
            // The check is due again until its prune works. It reads the next part meanwhile.
            if repeats_failed_prunes
                && operation.failure.is_none()
                && record.failure.is_some()
                && matches!(part.maintenance, Maintenance::Part(_))
            {
                record.checks_passed = record.checks_passed.wrapping_add(1);
            }
        }
        let OperationKind::Verification { command, .. } = &operation.spec.kind else {
            continue;
        };
        let Some(backup) = &operation.output.backup else {
            continue;
        };
        match &operation.failure {
            None => {
                let verified = VerifiedBackup {
                    id: backup.id.clone(),
                    duration: operation.step_at.since(operation.started_at),
                };
                record.verified.insert(part.policy.store, verified);
                record.rejected = None;
            }
            Some(OperationFailure::Job(_))
                if operation.step == OperationStep::Check && !command.is_empty() =>
            {
                record.rejected = Some(backup.id.clone());
            }
            Some(_) => {}
        }
    }
    note_restored(state, operation);
}

/// Records the backups that a restore from an inherited store has read. A restored state is older than the backups that
/// were made with it, so it learns of them only here.
fn note_restored(state: &mut State, operation: &VolumeOperation) {
    let OperationKind::Restore { store, of, .. } = &operation.spec.kind else {
        return;
    };
    if operation.failure.is_some() {
        return;
    }
    if !state.operations().is_inherited(store) || operation.spec.volumes.first() != Some(of) {
        return;
    }
    for (name, access) in operation.spec.volumes.iter().zip(operation.repositories()) {
        let backup_success = access
            .backup
            .filter(|backup| !backup.is_foreign)
            .map(|backup| (Timestamp::from_millis(backup.created_at), store.clone()));
        let record = state
            .operations_mut()
            .record_mut(&BackupSubject::Volume(name.clone()));
        record.success = record.success.take().max(backup_success);
    }
}

/// Writes the success or the failure of the operation to the record of one of its subjects.
fn note_outcome(record: &mut BackupRecord, operation: &VolumeOperation, part: &BackupPart) {
    let BackupPart {
        policy,
        maintenance,
        ..
    } = part;
    match &operation.failure {
        // A scheduled backup becomes overdue instead.
        Some(OperationFailure::Cancelled) => {}
        // Every saved state has its own backup in progress, so an interruption is no failure.
        Some(OperationFailure::Interrupted) => record.unmet = None,
        Some(failure) => {
            record.is_damaged |= matches!(failure, OperationFailure::Damaged(_));
            record.failure = Some(failure.clone());
        }
        None => {
            record.success = Some((operation.started_at, policy.store.clone()));
            record.failure = operation
                .output
                .retention_error
                .clone()
                .map(OperationFailure::Job);
            record.unmet = None;
            record.is_overdue = false;
            record.is_damaged &= *maintenance != Maintenance::All;
            if record.maintained_at.is_none()
                || *maintenance != Maintenance::None && record.failure.is_none()
            {
                record.maintained_at = Some(operation.started_at);
                record.checks_passed = record.checks_passed.wrapping_add(1);
            }
        }
    }
}
