//! Converts the settings and results of backups and verifications for the lists of volumes, stores and operations.
//!
//! The conversions only read the state. A volume that has backup settings shows those settings, even if the default
//! backups replace their missing schedule.

use std::collections::BTreeMap;

use muster_core::{
    state::{BackupRecord, BackupSubject, State, VerifiedBackup, VolumeOperation},
    volumes::{
        backup_settings,
        operations::{backups, backups::Policies, default_backups, default_backups::DefaultBackup},
    },
};
use muster_proto::v1;
use muster_types::{
    backup::{BackupPolicy, BackupSettings, NO_SCHEDULE, SettingsSource},
    time::Timestamp,
};

/// The backup settings of all volumes and stores. They are computed once for a whole list.
pub(super) struct BackupStatuses<'a> {
    state: &'a State,
    policies: Policies,
    settings: BTreeMap<String, BackupSettings>,
    defaults: BTreeMap<String, DefaultBackup>,
}

impl<'a> BackupStatuses<'a> {
    pub(super) fn new(state: &'a State, now: Timestamp) -> Self {
        Self {
            state,
            policies: backups::policies(state),
            settings: backup_settings::all(state),
            defaults: default_backups::all(state, now),
        }
    }

    /// Returns `None` for a subject that has neither a policy nor a backup.
    pub(super) fn of(&self, subject: &BackupSubject) -> Option<v1::BackupStatus> {
        let operations = self.state.operations();
        let volume = match subject {
            BackupSubject::Volume(name) => Some(name),
            BackupSubject::State(_) | BackupSubject::Verification(_) => None,
        };
        let settings = volume.and_then(|name| self.settings.get(name));
        let record = operations.record(subject).cloned().unwrap_or_default();
        let verification_record =
            volume.and_then(|name| operations.record(&BackupSubject::Verification(name.clone())));
        let mut next_at = record.cursor.map(|cursor| cursor.next);
        let default = match volume.and_then(|name| self.defaults.get(name)) {
            Some(DefaultBackup::Daily(policy)) => Some(policy),
            Some(DefaultBackup::Announced { policy, begins_at }) => {
                next_at = Some(*begins_at);
                Some(policy)
            }
            Some(DefaultBackup::NoStore) | None => None,
        };
        // A volume that has settings shows them, even if the default backups replace their missing schedule.
        let policy = settings
            .map(|settings| &settings.policy)
            .or(default)
            .or(self.policies.get(subject).map(|(policy, _)| policy));
        let last_use = record
            .attempt
            .or(record.success.clone())
            .or(verification_record.and_then(|record| record.attempt.clone()));
        let store = policy
            .map(|policy| policy.store.clone())
            .or(last_use.map(|(_, store)| store))?;
        Some(v1::BackupStatus {
            is_paused: settings.is_some_and(|settings| settings.is_paused),
            labels_of: match settings.map(|settings| &settings.source) {
                Some(SettingsSource::Labels { service, .. }) => service.clone(),
                Some(SettingsSource::Request { .. } | SettingsSource::Default) | None => {
                    String::new()
                }
            },
            is_store_inherited: operations.is_inherited(&store),
            default_store: default
                .map(|policy| policy.store.clone())
                .unwrap_or_default(),
            store,
            verification: verification_record.map(verification_status),
            schedule: policy.map(schedule).unwrap_or_default(),
            keep: policy
                .map(|policy| policy.keep.to_string())
                .unwrap_or_default(),
            method: policy
                .map(|policy| policy.method.name())
                .unwrap_or_default()
                .to_owned(),
            next_at: next_at.map(Timestamp::millis),
            succeeded_at: record.success.map(|(at, _)| at.millis()),
            error: record
                .failure
                .map(|failure| failure.to_string())
                .unwrap_or_default(),
            is_overdue: record.is_overdue,
        })
    }
}

fn schedule(policy: &BackupPolicy) -> String {
    match &policy.schedule {
        Some(schedule) => schedule.to_string(),
        None if policy.declines_default => NO_SCHEDULE.to_owned(),
        None => String::new(),
    }
}

fn verification_status(record: &BackupRecord) -> v1::Verification {
    let latest = record
        .success
        .as_ref()
        .and_then(|(_, store)| record.verified.get(store));
    let VerifiedBackup {
        id: backup_id,
        duration,
    } = latest.cloned().unwrap_or_default();
    let cursor = record.cursor.as_ref();
    v1::Verification {
        schedule: cursor
            .map(|cursor| cursor.schedule.to_string())
            .unwrap_or_default(),
        next_at: cursor.map(|cursor| cursor.next.millis()),
        succeeded_at: record.success.as_ref().map(|(at, _)| at.millis()),
        duration_ms: u64::try_from(duration.as_millis()).unwrap_or(u64::MAX),
        backup_id,
        error: record
            .failure
            .as_ref()
            .map(ToString::to_string)
            .unwrap_or_default(),
        is_overdue: record.is_overdue,
    }
}

/// Returns how long the operation took if it is the volume's last successful verification, and zero otherwise.
pub(super) fn verification_duration_ms(state: &State, operation: &VolumeOperation) -> u64 {
    let subjects = backups::subjects(&operation.spec);
    let record = subjects
        .first()
        .and_then(|subject| state.operations().record(subject));
    let matching_record = record.filter(|record| {
        record
            .success
            .as_ref()
            .is_some_and(|(at, _)| *at == operation.started_at)
    });
    matching_record.map_or(0, |record| verification_status(record).duration_ms)
}
