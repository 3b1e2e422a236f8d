//! The backup settings of volumes, which come from the labels of services or from an admin's request.
//!
//! Invariants:
//! - Labels take precedence over an admin's settings. The admin's settings return when the labels go.
//! - If no admin's settings exist, settings from labels outlive their service. Only that service, its stack or the
//!   volume's stack can withdraw them, by mounting the volume without backup labels.
//! - In the current log format `apply` parses no label, because managers with different parsers would reach different
//!   states. Readers get the settings from [`all`], and the leader proposes to store them with [`changes`].
//!
//! The stored settings matter when their service is gone, and when this version cannot read its labels.

use std::{cell::LazyCell, collections::BTreeMap};

use muster_types::{
    backup::{
        self, BackupMethod, BackupPolicy, BackupSettings, LABEL_KEYS, LABEL_PREFIX, SettingsSource,
    },
    service::Service,
    stack::owner,
    volume::{Pinning, Volume},
};

use crate::migrate::replay;
use crate::{
    command::{OperationCommand, SettingsChange},
    state::State,
    volumes::{self, MountedVolume},
};

/// Maximum number of volumes in one command. Each has two sets of settings, with commands of up to 16 KiB.
const CHANGES_MAX: usize = 8;

fn backup_labels(service: &Service) -> impl Iterator<Item = (&String, &String)> {
    service
        .spec
        .labels
        .iter()
        .filter(|(key, _)| key.starts_with(LABEL_PREFIX))
}

/// Returns a service whose backup labels name the store.
pub(crate) fn service_with_store<'a>(state: &'a State, store: &str) -> Option<&'a Service> {
    state.services().find(|service| {
        backup_labels(service).any(|(key, value)| key.ends_with(".store") && value == store)
    })
}

/// What the labels of a service say about one volume.
#[derive(Debug)]
pub struct LabelledPolicy<'a> {
    pub volume: String,
    pub policy: BackupPolicy,
    pub service: &'a Service,
    pub writes: bool,
}

/// Returns the volumes for which the service has backup labels, each with the name that those labels use for it.
fn labelled_volumes<'a>(
    state: &'a State,
    service: &'a Service,
) -> impl Iterator<Item = (MountedVolume<'a>, &'a str)> {
    let has_labels = backup_labels(service).next().is_some();
    let mounted = has_labels.then(|| volumes::of_service(state, service));
    mounted.into_iter().flatten().filter_map(|mounted| {
        let source = mounted.mount.data_source()?;
        let has_label = |key: &&str| {
            service
                .spec
                .labels
                .contains_key(&backup::label(source, key))
        };
        let is_labelled = mounted.pinning != Pinning::Never && LABEL_KEYS.iter().any(has_label);
        is_labelled.then_some((mounted, source))
    })
}

/// Returns the valid policies in the service's labels.
#[must_use]
pub fn in_labels<'a>(state: &'a State, service: &'a Service) -> Vec<LabelledPolicy<'a>> {
    let policies = labelled_volumes(state, service).filter_map(|(mounted, source)| {
        Some(LabelledPolicy {
            policy: BackupPolicy::from_labels(&service.spec.labels, source).ok()??,
            writes: !mounted.mount.read_only,
            volume: mounted.name.into_owned(),
            service,
        })
    });
    policies.collect()
}

/// Returns whether the service has backup labels for the volume. In log format 16, only valid labels count.
fn has_labels(state: &State, service: &Service, volume: &str) -> bool {
    if state.uses_current_format() {
        labelled_volumes(state, service).any(|(mounted, _)| mounted.name == volume)
    } else {
        let policies = in_labels(state, service);
        policies.iter().any(|policy| policy.volume == volume)
    }
}

pub(crate) fn service_with_labels<'a>(state: &'a State, volume: &str) -> Option<&'a Service> {
    state
        .services()
        .find(|service| has_labels(state, service, volume))
}

/// Returns the present settings of all volumes.
#[must_use]
pub fn all(state: &State) -> BTreeMap<String, BackupSettings> {
    let services: Vec<&Service> = state.services().collect();
    with_services(state, &services)
}

/// Returns the settings that `apply` may use. They are the stored ones, unless the log is too old to store any.
pub(crate) fn stored(state: &State) -> BTreeMap<String, BackupSettings> {
    if !replay::stores_backup_settings(state) {
        return all(state);
    }
    let pinned = state.volumes().pinned();
    pinned
        .filter_map(|volume| Some((volume.name.clone(), volume.backup.clone()?)))
        .collect()
}

/// Returns the settings that the volumes would have if these were all services.
#[must_use]
pub fn with_services(state: &State, services: &[&Service]) -> BTreeMap<String, BackupSettings> {
    let mut settings = BTreeMap::new();
    for labelled in by_precedence(state, services) {
        settings
            .entry(labelled.volume.clone())
            .or_insert_with(|| settings_from_labels(state, labelled));
    }
    let users = LazyCell::new(|| {
        let mut users: BTreeMap<_, Vec<&Service>> = BTreeMap::new();
        for service in services {
            for mounted in volumes::of_service(state, service) {
                users.entry(mounted.name).or_default().push(service);
            }
        }
        users
    });
    for volume in state.volumes().pinned() {
        if volume.backup.is_none() || settings.contains_key(&volume.name) {
            continue;
        }
        let volume_users: &[&Service] = users.get(volume.name.as_str()).map_or(&[], Vec::as_slice);
        if let Some(remaining) = remaining_settings(state, volume, volume_users) {
            settings.insert(volume.name.clone(), remaining);
        }
    }
    settings
}

/// Returns the policies that the services have for pinned volumes, in the order of their precedence.
///
/// Services of the volume's own stack come first. Within that, other services come before jobs, and then writers
/// before readers. The name of the service breaks a tie.
fn by_precedence<'a>(state: &'a State, services: &[&'a Service]) -> Vec<LabelledPolicy<'a>> {
    let mut ranked = Vec::new();
    for &service in services {
        let spec = &service.spec;
        for labelled in in_labels(state, service) {
            let Some(volume) = state.volumes().get(&labelled.volume) else {
                continue;
            };
            let is_foreign = owner(&volume.labels) != owner(&spec.labels);
            let rank = (is_foreign, spec.mode.is_job(), !labelled.writes, &spec.name);
            ranked.push((rank, labelled));
        }
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, labelled)| labelled).collect()
}

/// Returns the settings of a volume for which this policy has precedence.
fn settings_from_labels(state: &State, labelled: LabelledPolicy<'_>) -> BackupSettings {
    let stored = state
        .volumes()
        .get(&labelled.volume)
        .and_then(|volume| volume.backup.as_ref());
    match stored.and_then(admin_settings) {
        // Labels without a store need no grant. So they may decline the default backups, but not those of an admin.
        Some(settings) if labelled.policy.store.is_empty() => settings,
        replaced => BackupSettings {
            replaced: replaced.map(Box::new),
            policy: labelled.policy,
            source: SettingsSource::Labels {
                service: labelled.service.spec.name.clone(),
                stack: owner(&labelled.service.spec.labels).map(str::to_owned),
            },
            is_paused: false,
        },
    }
}

/// Returns the settings that an admin has requested, even if labels have replaced them.
fn admin_settings(stored: &BackupSettings) -> Option<BackupSettings> {
    match stored.source {
        SettingsSource::Request { .. } => Some(stored.clone()),
        SettingsSource::Labels { .. } | SettingsSource::Default => {
            stored.replaced.as_deref().cloned()
        }
    }
}

/// Returns what remains of the volume's settings if its users have no valid labels for it.
fn remaining_settings(
    state: &State,
    volume: &Volume,
    users: &[&Service],
) -> Option<BackupSettings> {
    let stored = volume.backup.clone()?;
    if users
        .iter()
        .any(|user| has_labels(state, user, &volume.name))
    {
        return Some(stored);
    }
    if stored.replaced.is_some() {
        return admin_settings(&stored);
    }
    let SettingsSource::Labels { service, stack } = &stored.source else {
        return admin_settings(&stored);
    };
    for user in users {
        let user_stack = owner(&user.spec.labels);
        let acts_for_stack = user_stack.is_some()
            && !user.spec.mode.is_job()
            && (user_stack == stack.as_deref() || user_stack == owner(&volume.labels));
        if user.spec.name == *service || acts_for_stack {
            // This user may withdraw the settings, and it mounts the volume without labels.
            return None;
        }
    }
    Some(BackupSettings {
        is_paused: users.is_empty() || matches!(stored.policy.method, BackupMethod::Command(_)),
        ..stored
    })
}

/// Returns a change for each pinned volume whose stored settings are not its present ones.
fn differences(state: &State) -> Vec<SettingsChange> {
    let mut present = all(state);
    let changes = state.volumes().pinned().filter_map(|volume| {
        let after = present.remove(&volume.name);
        (after != volume.backup).then(|| SettingsChange {
            volume: volume.name.clone(),
            before: volume.backup.clone(),
            after,
        })
    });
    changes.collect()
}

/// Returns the commands that store what the labels say now.
#[must_use]
pub fn changes(state: &State) -> Vec<OperationCommand> {
    if !state.uses_current_format() {
        return Vec::new();
    }
    let changes = differences(state);
    let commands = changes.chunks(CHANGES_MAX);
    commands
        .map(|changes| OperationCommand::FollowLabels(changes.to_vec()))
        .collect()
}

/// Writes what the labels say now to the volumes, as managers of version 0.3 do with each entry of their log.
pub(crate) fn follow_labels_in_format_16(state: &mut State) {
    if !replay::stores_backup_settings(state) || state.uses_current_format() {
        return;
    }
    for change in differences(state) {
        state.volumes_mut().set_backup(&change.volume, change.after);
    }
}
