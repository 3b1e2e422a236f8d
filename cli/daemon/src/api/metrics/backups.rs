//! Metrics about backups. Only the leader reports them.

use muster_core::state::{BackupRecord, BackupSubject, State};
use muster_types::time::Timestamp;

use super::exposition::Exposition;

/// Maximum number of backups with time series. Those with a problem come first.
const SUBJECTS_MAX: usize = 1_000;

fn labels(subject: &BackupSubject) -> [(&'static str, &str); 2] {
    match subject {
        BackupSubject::State(store) => [("kind", "cluster"), ("name", store)],
        BackupSubject::Volume(name) => [("kind", "volume"), ("name", name)],
        BackupSubject::Verification(name) => [("kind", "verification"), ("name", name)],
    }
}

pub(super) fn write(out: &mut Exposition, state: &State, now: Timestamp) {
    let mut records: Vec<(BackupSubject, &BackupRecord)> = state.operations().records().collect();
    records.sort_by_key(|(_, record)| record.failure.is_none() && !record.is_overdue);
    records.truncate(SUBJECTS_MAX);
    let mut age = out.gauge(
        "muster_backup_age_seconds",
        "Time since the beginning of the last complete backup.",
    );
    for (subject, record) in &records {
        if let Some((at, _)) = record.success {
            age.add(&labels(subject), now.since(at));
        }
    }
    let mut failed = out.gauge(
        "muster_backup_failed",
        "Whether the latest backup has failed.",
    );
    for (subject, record) in &records {
        failed.add(&labels(subject), record.failure.is_some());
    }
    let mut overdue = out.gauge(
        "muster_backup_overdue",
        "Whether a scheduled backup is missing.",
    );
    for (subject, record) in &records {
        overdue.add(&labels(subject), record.is_overdue);
    }
}
