//! Gives each volume with data and no schedule a daily backup, as soon as the cluster has a writable store.
//!
//! Default backups are derived from the state, and are never stored as settings of the volume. Their retention removes
//! only other default backups. They are snapshots, unless the volume declares a dump that can be loaded again.

use std::{collections::BTreeMap, time::Duration};

use muster_types::{
    backup::{BackupPolicy, BackupSettings, Retention},
    schedule::{Schedule, ScheduleCursor, TIME_ZONE_DEFAULT},
    time::Timestamp,
    volume::Volume,
};

use crate::{
    state::{BackupStore, BackupSubject, State},
    volumes::{self, backup_settings},
};

const CRON: &str = "0 3 * * *";
const KEEP: [(&str, u32); 2] = [("daily", 7), ("weekly", 4)];
/// Time until the first backup. It lets a new database finish its setup, and a user choose other settings.
const FIRST_DELAY: Duration = Duration::from_mins(5);
/// Time for which an upgraded cluster announces default backups before it begins them. Its store may lack the room.
const NOTICE: Duration = Duration::from_hours(24);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DefaultBackup {
    Daily(BackupPolicy),
    /// The volume and its store are from before the upgrade.
    Announced {
        policy: BackupPolicy,
        begins_at: Timestamp,
    },
    /// The cluster has no store that it may write to.
    NoStore,
}

impl DefaultBackup {
    #[must_use]
    pub fn store(&self) -> Option<&str> {
        match self {
            Self::Daily(policy) | Self::Announced { policy, .. } => Some(&policy.store),
            Self::NoStore => None,
        }
    }
}

/// Returns whether the leader has to record the beginning of default backups. It does not in a cluster without data,
/// so the previous version can still read such a cluster's state.
#[must_use]
pub fn are_due(state: &State) -> bool {
    state.operations().default_backups.is_none()
        && state.is_upgraded()
        && volumes::has_data_to_protect(state)
}

/// Returns the volumes with data that have no schedule in effect, and that have not declined the default.
#[must_use]
pub fn all(state: &State, now: Timestamp) -> BTreeMap<String, DefaultBackup> {
    // A node of version 0.3 would count these backups with all others, and remove some of those.
    if !state.is_upgraded() {
        return BTreeMap::new();
    }
    let settings = backup_settings::all(state);
    let with_data = state
        .volumes()
        .pinned()
        .filter(|volume| volume.content.has_data());
    let defaults = with_data.filter_map(|volume| {
        let default = of_volume(state, volume, settings.get(&volume.name), now)?;
        Some((volume.name.clone(), default))
    });
    defaults.collect()
}

fn of_volume(
    state: &State,
    volume: &Volume,
    settings: Option<&BackupSettings>,
    now: Timestamp,
) -> Option<DefaultBackup> {
    let stores = &state.operations().stores;
    let is_writable = |store: &&BackupStore| !store.is_read_only;
    let configured_store = settings
        .and_then(|settings| stores.get(&settings.policy.store))
        .filter(is_writable);
    if let Some(settings) = settings {
        let has_schedule = settings.policy.schedule.is_some() && !settings.is_paused;
        if settings.policy.declines_default || has_schedule && configured_store.is_some() {
            return None;
        }
    }
    // Prefer the store of the latest backup, so adding a store does not move the backups.
    let record = state
        .operations()
        .record(&BackupSubject::Volume(volume.name.clone()));
    let last_store = record.and_then(|record| Some(&record.success.as_ref()?.1));
    let writable = stores.values().filter(is_writable);
    let preferred_store =
        writable.min_by_key(|store| (store.is_inherited, Some(&store.name) != last_store));
    let Some(store) = configured_store.or(preferred_store) else {
        return Some(DefaultBackup::NoStore);
    };
    let mut policy = default_policy(store);
    // Paused settings may have no service left that could run their command. No default stops a task.
    if let Some(settings) = settings
        && !settings.is_paused
        && !settings.policy.restore_command.is_empty()
    {
        policy.method.clone_from(&settings.policy.method);
    }
    Some(match end_of_notice(state, volume, now) {
        Some(begins_at) => DefaultBackup::Announced { policy, begins_at },
        None => DefaultBackup::Daily(policy),
    })
}

fn default_policy(store: &BackupStore) -> BackupPolicy {
    let schedule = Schedule {
        cron: CRON.to_owned(),
        time_zone: TIME_ZONE_DEFAULT.to_owned(),
    };
    let keep = KEEP.map(|(period, count)| (period.to_owned(), count));
    BackupPolicy {
        store: store.name.clone(),
        schedule: Some(schedule),
        keep: Retention(keep.into()),
        is_default: true,
        ..BackupPolicy::default()
    }
}

/// Returns when the volume's default backups begin, if they are still only announced. A backup on demand ends the
/// notice early.
fn end_of_notice(state: &State, volume: &Volume, now: Timestamp) -> Option<Timestamp> {
    let operations = state.operations();
    // The leader is about to record the beginning.
    let Some(begun) = operations.default_backups else {
        return Some(now + NOTICE);
    };
    let record = operations.record(&BackupSubject::Volume(volume.name.clone()));
    let success = record.and_then(|record| record.success.as_ref());
    let has_backup = success.is_some_and(|(succeeded_at, _)| *succeeded_at >= begun.since);
    let end = begun.since + NOTICE;
    // A clock that was ahead at the beginning must not prolong the notice.
    let is_open = now < end && begun.since < now + NOTICE;
    let predates_notice = begun.had_store && volume.created_at <= begun.since;
    (predates_notice && !has_backup && is_open).then_some(end)
}

/// Returns the cursor with which a schedule begins. A default backup does not wait for the night.
pub(super) fn first_cursor(policy: &BackupPolicy, now: Timestamp) -> Option<ScheduleCursor> {
    let mut cursor = ScheduleCursor::new(policy.schedule.as_ref()?, now);
    if policy.is_default {
        cursor.next = now + FIRST_DELAY;
    }
    Some(cursor)
}
