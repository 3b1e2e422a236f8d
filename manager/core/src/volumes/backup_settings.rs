//! The backup settings of volumes, and the labels with which services write them.
//!
//! Labels come before an admin's settings. Without those, they outlive their service: only that
//! service, its stack or the volume's stack withdraws them, by mounting the volume without any.
//!
//! `apply` parses no label, because managers with different parsers would reach different states. Readers get the
//! settings from [`all`], and the leader proposes them with [`changes`]. The stored ones are what outlives a
//! service, and what stays in effect if this version cannot read the labels.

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

fn labels(service: &Service) -> impl Iterator<Item = (&String, &String)> {
    let all = service.spec.labels.iter();
    all.filter(|(key, _)| key.starts_with(LABEL_PREFIX))
}

pub(crate) fn service_with_store<'a>(state: &'a State, store: &str) -> Option<&'a Service> {
    state.services().find(|service| {
        labels(service).any(|(key, value)| key.ends_with(".store") && value == store)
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

/// Returns the volumes for which the service has labels, each with its name in them.
fn labelled<'a>(
    state: &'a State,
    service: &'a Service,
) -> impl Iterator<Item = (MountedVolume<'a>, &'a str)> {
    let has_labels = labels(service).next().is_some();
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
    let found = labelled(state, service).filter_map(|(mounted, source)| {
        Some(LabelledPolicy {
            policy: BackupPolicy::from_labels(&service.spec.labels, source).ok()??,
            writes: !mounted.mount.read_only,
            volume: mounted.name.into_owned(),
            service,
        })
    });
    found.collect()
}

/// Returns whether the service has labels for the volume. Format 16 counts only those that it can read.
fn has_labels(state: &State, service: &Service, volume: &str) -> bool {
    if state.uses_current_format() {
        labelled(state, service).any(|(mounted, _)| mounted.name == volume)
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

/// Returns the settings that `apply` knows.
pub(crate) fn stored(state: &State) -> BTreeMap<String, BackupSettings> {
    if !replay::stores_backup_settings(state) {
        return all(state);
    }
    let pinned = state.volumes().pinned();
    pinned
        .filter_map(|volume| Some((volume.name.clone(), volume.backup.clone()?)))
        .collect()
}

/// Returns the settings that the volumes have with these services. If several have labels for a
/// volume, those of its stack come first, and among them one that writes to it and is no job.
#[must_use]
pub fn with_services(state: &State, services: &[&Service]) -> BTreeMap<String, BackupSettings> {
    let labelled = services
        .iter()
        .flat_map(|service| in_labels(state, service));
    let mut ranked: Vec<_> = labelled
        .filter_map(|one| {
            let volume = state.volumes().get(&one.volume)?;
            let spec = &one.service.spec;
            let is_foreign = owner(&volume.labels) != owner(&spec.labels);
            Some((
                (is_foreign, spec.mode.is_job(), !one.writes, &spec.name),
                one,
            ))
        })
        .collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    let mut all = BTreeMap::new();
    for (_, one) in ranked {
        let stored = state
            .volumes()
            .get(&one.volume)
            .and_then(|volume| volume.backup.as_ref());
        let admins = stored.and_then(of_admin);
        // Labels without a store need no grant, so they decline only the default.
        if let Some(admins) = admins.clone().filter(|_| one.policy.store.is_empty()) {
            all.entry(one.volume).or_insert(admins);
            continue;
        }
        all.entry(one.volume).or_insert_with(|| BackupSettings {
            replaced: admins.map(Box::new),
            policy: one.policy,
            source: SettingsSource::Labels {
                service: one.service.spec.name.clone(),
                stack: owner(&one.service.spec.labels).map(str::to_owned),
            },
            is_paused: false,
        });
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
        if volume.backup.is_some()
            && !all.contains_key(&volume.name)
            && let Some(kept) = kept(
                state,
                volume,
                users.get(volume.name.as_str()).map_or(&[], Vec::as_slice),
            )
        {
            all.insert(volume.name.clone(), kept);
        }
    }
    all
}

fn of_admin(stored: &BackupSettings) -> Option<BackupSettings> {
    match stored.source {
        SettingsSource::Request { .. } => Some(stored.clone()),
        SettingsSource::Labels { .. } | SettingsSource::Default => {
            stored.replaced.as_deref().cloned()
        }
    }
}

/// Returns what remains of the volume's settings if its users have no valid labels for it.
fn kept(state: &State, volume: &Volume, users: &[&Service]) -> Option<BackupSettings> {
    let stored = volume.backup.clone()?;
    if users
        .iter()
        .any(|user| has_labels(state, user, &volume.name))
    {
        return Some(stored);
    }
    let (SettingsSource::Labels { service, stack }, None) = (&stored.source, &stored.replaced)
    else {
        return of_admin(&stored);
    };
    let withdraws = |Service { spec, .. }: &Service| {
        let own = owner(&spec.labels);
        spec.name == *service
            || own.is_some()
                && !spec.mode.is_job()
                && [stack.as_deref(), owner(&volume.labels)].contains(&own)
    };
    let is_withdrawn = users.iter().any(|user| withdraws(user));
    (!is_withdrawn).then_some(BackupSettings {
        is_paused: users.is_empty() || matches!(stored.policy.method, BackupMethod::Command(_)),
        ..stored
    })
}

fn differences(state: &State) -> Vec<SettingsChange> {
    let mut all = all(state);
    let changes = state.volumes().pinned().filter_map(|volume| {
        let after = all.remove(&volume.name);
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
