//! Finds the volumes whose data may depend on each other, because one task writes to all of them.
//!
//! Such a *group* is backed up at one moment, and restored together. A group begins with the requested volume, and has
//! at most [`VOLUMES_MAX`] volumes.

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

/// Returns those volumes of [`written_with`] that have data, and that are backed up at the same times to the same
/// store as `name`.
#[must_use]
pub fn backed_up_with(state: &State, policies: &Policies, name: &str) -> Vec<String> {
    let policy = |name: &str| -> Option<&BackupPolicy> {
        Some(&policies.get(&BackupSubject::Volume(name.to_owned()))?.0)
    };
    connected(state, name, |candidate| {
        let volume = state.volumes().get(candidate);
        let is_in_step = match (policy(name), policy(candidate)) {
            (Some(first), Some(second)) => first.is_in_step_with(second),
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => false,
        };
        is_in_step && volume.is_some_and(|volume| volume.content.has_data())
    })
}

/// Returns false if the state shows that two volumes belong to different stacks, or are on different nodes.
fn have_same_stack_and_node(state: &State, first: &str, second: &str) -> bool {
    let Some(first) = state.volumes().get(first) else {
        return true;
    };
    let Some(second) = state.volumes().get(second) else {
        return true;
    };
    // A volume that was reset has no node.
    let is_same_node = first.node.is_none() || second.node.is_none() || first.node == second.node;
    is_same_node && owner(&first.labels) == owner(&second.labels)
}

/// Returns `name` and the accepted volumes that are linked to it by slots that write to several volumes.
fn connected(state: &State, name: &str, accepts: impl Fn(&str) -> bool) -> Vec<String> {
    let services = state
        .services()
        .filter(|service| !service.spec.mode.is_job());
    // The volumes that each slot writes to, if they are several.
    let mut slots: Vec<Vec<String>> = Vec::new();
    for service in services {
        for slot in volumes::distinct_slots(service) {
            let names: Vec<String> = volumes::of_slot(state, service, &service.template, slot)
                .filter(|mounted| mounted.mount.is_exclusive() && mounted.pinning != Pinning::Never)
                .map(|mounted| mounted.name.into_owned())
                .collect();
            if names.len() > 1 {
                slots.push(names);
            }
        }
    }
    let mut group = vec![name.to_owned()];
    while let Some(index) = slots
        .iter()
        .position(|names| names.iter().any(|written| group.contains(written)))
    {
        for candidate in slots.swap_remove(index) {
            if !group.contains(&candidate)
                && have_same_stack_and_node(state, &candidate, name)
                && accepts(&candidate)
            {
                group.push(candidate);
            }
        }
    }
    group.truncate(VOLUMES_MAX);
    group
}
