//! The backup settings of volumes, and the labels with which services write them.
//!
//! Labels come before an admin's settings. Without those, they outlive their service: only that
//! service, its stack or the volume's stack withdraws them, by mounting the volume without any.

use std::{cell::LazyCell, collections::BTreeMap};

use muster_types::{
    backup::{BackupMethod, BackupPolicy, BackupSettings, LABEL_PREFIX, SettingsSource},
    service::Service,
    stack::owner,
    volume::{Pinning, Volume},
};

use crate::{state::State, volumes};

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

/// Returns the valid policies in the service's labels.
#[must_use]
pub fn in_labels<'a>(state: &'a State, service: &'a Service) -> Vec<LabelledPolicy<'a>> {
    if labels(service).next().is_none() {
        return Vec::new();
    }
    let mounted =
        volumes::of_service(state, service).filter(|mounted| mounted.pinning != Pinning::Never);
    let found = mounted.filter_map(|mounted| {
        let name = mounted.mount.data_source()?;
        Some(LabelledPolicy {
            policy: BackupPolicy::from_labels(&service.spec.labels, name).ok()??,
            writes: !mounted.mount.read_only,
            volume: mounted.name.into_owned(),
            service,
        })
    });
    found.collect()
}

/// Returns the present settings of all volumes.
#[must_use]
pub fn all(state: &State) -> BTreeMap<String, BackupSettings> {
    // Managers of earlier versions store none, and must reach the same state.
    if !state.uses_provenance() {
        return with_services(state, &Vec::from_iter(state.services()));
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
    let mut ranked = Vec::from_iter(labelled.filter_map(|one| {
        let (volume, spec) = (state.volumes().get(&one.volume)?, &one.service.spec);
        let is_foreign = owner(&volume.labels) != owner(&spec.labels);
        Some((
            (is_foreign, spec.mode.is_job(), !one.writes, &spec.name),
            one,
        ))
    }));
    ranked.sort_by_key(|(rank, _)| *rank);
    let mut all = BTreeMap::new();
    for (_, one) in ranked {
        let stored = state
            .volumes()
            .get(&one.volume)
            .and_then(|volume| volume.backup.as_ref());
        all.entry(one.volume).or_insert_with(|| BackupSettings {
            replaced: stored.and_then(of_admin).map(Box::new),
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
        SettingsSource::Labels { .. } => stored.replaced.as_deref().cloned(),
    }
}

/// Returns what remains of the volume's settings if its users have no labels for it.
fn kept(volume: &Volume, users: &[&Service]) -> Option<BackupSettings> {
    let stored = volume.backup.clone()?;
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

/// Writes what the labels say now to the volumes.
pub(crate) fn follow_labels(state: &mut State) {
    if !state.uses_provenance() {
        return;
    }
    let mut all = with_services(state, &Vec::from_iter(state.services()));
    let changed = Vec::from_iter(state.volumes().pinned().filter_map(|volume| {
        let backup = all.remove(&volume.name);
        (backup != volume.backup).then(|| (volume.name.clone(), backup))
    }));
    for (name, backup) in changed {
        state.volumes_mut().set_backup(&name, backup);
    }
}
