//! Finds the volumes whose data may depend on each other, because one task writes to all of them.
//!
//! Such a *group* is backed up at one moment, and restored together. A group begins with the requested volume, and has
//! at most [`VOLUMES_MAX`] volumes. One backup may capture several groups of a stack.

use std::collections::BTreeSet;

use muster_types::{
    backup::{BackupMethod, BackupPolicy, group::VOLUMES_MAX},
    stack::owner,
    volume::Pinning,
};

use super::backups::Policies;
use crate::{
    services::members,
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

/// Returns the volumes that a scheduled backup of `name` captures, beginning with that one: its group, and the other
/// volumes of its stack that are on its node and have the same schedule.
///
/// A group with a volume whose last backup has failed stays alone, so it does not fail the backups of the others.
#[must_use]
pub fn scheduled_with(state: &State, policies: &Policies, name: &str) -> Vec<String> {
    let group = backed_up_with(state, policies, name);
    let subject = |name: &str| BackupSubject::Volume(name.to_owned());
    let (Some(volume), Some((policy, _))) =
        (state.volumes().get(name), policies.get(&subject(name)))
    else {
        return group;
    };
    // A manager of version 0.3 rejects the restore of a group whose backup has further volumes.
    let Some(stack) = owner(&volume.labels).filter(|_| state.is_upgraded()) else {
        return group;
    };
    let mut failed_groups = BTreeSet::new();
    for other in state.volumes().pinned() {
        let record = state.operations().record(&subject(&other.name));
        if record.is_some_and(|record| record.failure.is_some()) {
            failed_groups.extend(backed_up_with(state, policies, &other.name));
        }
    }
    let mut candidates = Vec::new();
    for other in state.volumes().pinned() {
        let is_in_step = policies
            .get(&subject(&other.name))
            .is_some_and(|(other_policy, _)| other_policy.is_in_step_with(policy));
        if owner(&other.labels) == Some(stack)
            && other.node == volume.node
            && is_in_step
            && !failed_groups.contains(&other.name)
        {
            candidates.push(other.name.clone());
        }
    }
    let mut batches = batches(state, &candidates, &policy.method).into_iter();
    let Some(mut batch) = batches.find(|batch| group.iter().all(|member| batch.contains(member)))
    else {
        return group;
    };
    batch.sort_by_key(|member| member != name);
    batch
}

/// Divides volumes of one node into backups of at most [`VOLUMES_MAX`] volumes, and separates no group.
///
/// With the method `stop`, a group whose services have a disruption budget gets a backup of its own, because stopping
/// several members together would exceed that budget.
#[must_use]
pub fn batches(state: &State, names: &[String], method: &BackupMethod) -> Vec<Vec<String>> {
    let mut remaining: BTreeSet<&str> = names.iter().map(String::as_str).collect();
    let mut shared: Vec<Vec<String>> = Vec::new();
    let mut separate = Vec::new();
    for name in names {
        if !remaining.contains(name.as_str()) {
            continue;
        }
        let mut group = written_with(state, name);
        group.retain(|member| remaining.remove(member.as_str()));
        let node = state.volumes().get(name).and_then(|volume| volume.node);
        let stops_members =
            *method == BackupMethod::Stop && !members::with_volumes(state, node, &group).is_empty();
        if stops_members {
            separate.push(group);
        } else if let Some(last) = shared.last_mut()
            && last.len() + group.len() <= VOLUMES_MAX
        {
            last.extend(group);
        } else {
            shared.push(group);
        }
    }
    shared.extend(separate);
    shared
}

/// Returns the volumes of a stack, in the order of their names: those that it owns, and those without an owner that
/// its services alone mount and write to. The latter include the volumes that no task has pinned yet.
#[must_use]
pub fn of_stack(state: &State, stack: &str) -> Vec<String> {
    let mut written = BTreeSet::new();
    let mut mounted_by_others = BTreeSet::new();
    for service in state.services() {
        let is_own = owner(&service.spec.labels) == Some(stack);
        for mounted in volumes::of_service(state, service) {
            if !is_own {
                mounted_by_others.insert(mounted.name.into_owned());
            } else if mounted.mount.is_exclusive() && mounted.pinning == Pinning::Always {
                written.insert(mounted.name.into_owned());
            }
        }
    }
    written.retain(|name| {
        !mounted_by_others.contains(name)
            && volumes::owners::of(state, name).is_none_or(|owner| owner == stack)
    });
    let owned = state
        .volumes()
        .pinned()
        .filter(|volume| owner(&volume.labels) == Some(stack));
    written.extend(owned.map(|volume| volume.name.clone()));
    written.into_iter().collect()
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use muster_types::parse;

    use super::*;
    use crate::plan::schedule::fixture;

    #[test]
    fn a_full_backup_separates_no_group() {
        let mut service = fixture::service(1);
        let mounts = ["source=v15,target=/db", "source=v16,target=/redo"];
        service.spec.task.container.mounts =
            mounts.map(|text| parse::mount(text).expect("valid")).into();
        service.template = Arc::new(service.spec.template());
        let mut state = State::default();
        state.put_service(service);
        let names: Vec<String> = (0..18).map(|number| format!("v{number:02}")).collect();
        let batches = batches(&state, &names, &BackupMethod::Snapshot);
        assert_eq!(batches, [&names[..15], &names[15..]]);
    }
}
