//! Finds the stack that a volume belongs to.
//!
//! A pinned volume has its stack in its labels. Other volumes have no row, so the state remembers the first stack that
//! has mounted each of them. It forgets the owner once no service or task mounts the volume, and no node has a copy.

use std::collections::BTreeSet;

use muster_types::{mount::MountSource, service::ServiceSpec, stack::owner};

use crate::migrate::replay;
use crate::state::State;

/// Fills in the placeholder whose value is known before a task exists.
pub(crate) fn volume_name(spec: &ServiceSpec, source: &str) -> String {
    fill_service_name(&spec.name, source)
}

fn fill_service_name(service: &str, source: &str) -> String {
    source
        .replace(' ', "")
        .replace("{{.Service.Name}}", service)
}

/// Returns whether `pattern` may become `name` when its placeholders are filled in. Only the text before the first
/// placeholder is compared.
pub(crate) fn can_become(pattern: &str, name: &str) -> bool {
    pattern == name
        || pattern
            .split_once("{{")
            .is_some_and(|(start, _)| !start.is_empty() && name.starts_with(start))
}

/// Returns the stack that owns the volume.
#[must_use]
pub fn of<'a>(state: &'a State, name: &str) -> Option<&'a str> {
    let volumes = state.volumes();
    if let Some(pinned) = volumes.get(name) {
        return owner(&pinned.labels);
    }
    let with_placeholders = || {
        let mut owners = volumes.owners.iter();
        let (_, stack) = owners.find(|(pattern, _)| matches_slot_pattern(pattern, name))?;
        Some(stack)
    };
    let stack = volumes.owners.get(name).or_else(with_placeholders);
    stack.map(String::as_str)
}

/// Returns whether `name` is `pattern` with a number in place of `{{.Task.Slot}}`. Other placeholders do not count,
/// because they would let one pattern claim the volumes of other stacks.
fn matches_slot_pattern(pattern: &str, name: &str) -> bool {
    let Some((prefix, suffix)) = pattern.split_once("{{.Task.Slot}}") else {
        return false;
    };
    let slot = name
        .strip_prefix(prefix)
        .and_then(|rest| rest.strip_suffix(suffix));
    slot.is_some_and(|slot| slot.parse::<u32>().is_ok())
}

/// Returns the name of the source, if it is a volume.
fn source_name(source: &MountSource) -> Option<&str> {
    match source {
        MountSource::Volume { name, .. } => Some(name.as_str()),
        MountSource::Bind { .. } | MountSource::Tmpfs { .. } => None,
    }
}

/// Returns whether any task mounts the volume. The node of a removed service's task may not have reported its copy yet.
fn is_mounted_by_task(state: &State, name: &str) -> bool {
    state.tasks().any(|task| {
        let mounts = task.template.spec.container.mounts.iter();
        let mut sources = mounts.filter_map(|mount| source_name(&mount.source));
        sources.any(|source| fill_service_name(&task.service_name, source) == name)
    })
}

/// Records the volumes that stacks mount under their own prefix, and forgets those that are gone.
pub(crate) fn follow_mounts(state: &mut State) {
    if !replay::records_owners_of_volumes(state) {
        return;
    }
    let volumes = state.volumes();
    let mut owners = volumes.owners.clone();
    let mut mounted = BTreeSet::new();
    for spec in state.services().map(|service| &service.spec) {
        let mounts = spec.task.container.mounts.iter();
        for source in mounts.filter_map(|mount| source_name(&mount.source)) {
            let name = volume_name(spec, source);
            if let Some(stack) = owner(&spec.labels)
                && name.starts_with(&format!("{stack}_"))
            {
                owners.entry(name.clone()).or_insert(stack.to_owned());
            }
            mounted.insert(name);
        }
    }
    owners.retain(|name, _| {
        mounted.contains(name)
            || volumes.reported_names().any(|copy| can_become(name, copy))
            || is_mounted_by_task(state, name)
    });
    if owners != volumes.owners {
        state.volumes_mut().owners = owners;
    }
}
