//! Volumes whose data may depend on each other, because one task writes to all of them. They are
//! backed up at one moment, and restored together.

use muster_types::{
    backup::{BackupPolicy, group::VOLUMES_MAX},
    stack::owner,
    volume::Pinning,
};

use super::backups::Policies;
use crate::{
    state::{BackupSubject, State},
    volumes,
};

/// Returns the volume and the others of its group that are on its node and of its stack. Jobs do not count, because one
/// often prepares the volumes of unrelated services.
#[must_use]
pub fn written_with(state: &State, name: &str) -> Vec<String> {
    connected(state, name, |_| true)
}

/// Returns those of them that have data, and that are backed up at the same times to the same store.
#[must_use]
pub fn backed_up_with(state: &State, policies: &Policies, name: &str) -> Vec<String> {
    let known = state.volumes();
    let policy = |name: &str| -> Option<&BackupPolicy> {
        Some(&policies.get(&BackupSubject::Volume(name.to_owned()))?.0)
    };
    connected(state, name, |other| {
        known
            .get(other)
            .is_some_and(|volume| volume.content.has_data())
            && match (policy(name), policy(other)) {
                (Some(own), Some(other)) => own.is_in_step_with(other),
                (own, other) => own.is_none() && other.is_none(),
            }
    })
}

fn connected(state: &State, name: &str, accepts: impl Fn(&str) -> bool) -> Vec<String> {
    // A volume that was reset has no node.
    let is_beside = |other: &str| {
        let rows = state.volumes().get(other).zip(state.volumes().get(name));
        rows.is_none_or(|(other, own)| {
            owner(&other.labels) == owner(&own.labels)
                && other
                    .node
                    .zip(own.node)
                    .is_none_or(|(other, own)| other == own)
        })
    };
    let services = state
        .services()
        .filter(|service| !service.spec.mode.is_job());
    let slots = services.flat_map(|service| {
        volumes::distinct_slots(service).map(move |slot| {
            let mounted = volumes::of_slot(state, service, &service.template, slot);
            let written =
                mounted.filter(|one| one.mount.is_exclusive() && one.pinning != Pinning::Never);
            written.map(|one| one.name.into_owned()).collect::<Vec<_>>()
        })
    });
    let mut slots: Vec<_> = slots.filter(|names| names.len() > 1).collect();
    let mut group = vec![name.to_owned()];
    while let Some(at) = slots
        .iter()
        .position(|names| names.iter().any(|one| group.contains(one)))
    {
        for other in slots.swap_remove(at) {
            if !group.contains(&other) && is_beside(&other) && accepts(&other) {
                group.push(other);
            }
        }
    }
    group.truncate(VOLUMES_MAX);
    group
}
