//! Finds the stack that a volume belongs to.
//!
//! A pinned volume has its stack in its labels. Other volumes have no row, so the state remembers the first stack that
//! has mounted each of them. It forgets the owner once no service or task mounts the volume, and no node has a copy.

use std::{
    borrow::Cow,
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
};

use muster_types::{
    container::ContainerSpec, mount::MountSource, service::ServiceSpec, stack::owner,
};

use crate::migrate::replay;
use crate::state::State;

/// Fills in the placeholder whose value is known before a task exists.
pub(crate) fn volume_name(spec: &ServiceSpec, source: &str) -> String {
    fill_service_name(&spec.name, source).into_owned()
}

fn fill_service_name<'a>(service: &str, source: &'a str) -> Cow<'a, str> {
    if !source.contains([' ', '{']) {
        return Cow::Borrowed(source);
    }
    let source = source.replace(' ', "");
    Cow::Owned(source.replace("{{.Service.Name}}", service))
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

/// Returns the names of the volumes that a container of the service mounts.
fn mounted_names<'a>(
    service: &'a str,
    container: &'a ContainerSpec,
) -> impl Iterator<Item = Cow<'a, str>> {
    let mounts = container.mounts.iter();
    mounts
        .filter_map(|mount| source_name(&mount.source))
        .map(move |source| fill_service_name(service, source))
}

/// Returns the volumes that services or tasks mount. The node of a removed service's task may not have reported its
/// copy yet.
fn all_mounted_names(state: &State) -> BTreeSet<Cow<'_, str>> {
    let of_services = state
        .services()
        .flat_map(|service| mounted_names(&service.spec.name, &service.spec.task.container));
    let of_tasks = state
        .tasks()
        .flat_map(|task| mounted_names(&task.service_name, &task.template.spec.container));
    of_services.chain(of_tasks).collect()
}

/// Returns whether a node has reported a volume that the pattern [can become](can_become).
fn has_copy(state: &State, pattern: &str) -> bool {
    let prefix = pattern.split_once("{{").map_or(pattern, |(start, _)| start);
    let mut names = state.volumes().reported_names_with_prefix(prefix);
    names.any(|name| can_become(pattern, name))
}

/// Returns the volumes without an owner that stacks mount under their own prefix, each with the first of these stacks.
fn new_owners(state: &State) -> BTreeMap<String, String> {
    let mut owners = BTreeMap::new();
    for spec in state.services().map(|service| &service.spec) {
        for name in mounted_names(&spec.name, &spec.task.container) {
            if !state.volumes().owners.contains_key(&*name)
                && let Some(stack) = owner(&spec.labels)
                && name.starts_with(&format!("{stack}_"))
            {
                owners
                    .entry(name.into_owned())
                    .or_insert_with(|| stack.to_owned());
            }
        }
    }
    owners
}

/// Returns the volumes with an owner that nothing mounts and no node has.
fn vanished_volumes(state: &State) -> Vec<String> {
    let mounted = LazyCell::new(|| all_mounted_names(state));
    let names = state.volumes().owners.keys();
    names
        .filter(|name| !has_copy(state, name) && !mounted.contains(name.as_str()))
        .cloned()
        .collect()
}

/// Records the volumes that stacks mount under their own prefix, and forgets those that are gone.
pub(crate) fn follow_mounts(state: &mut State) {
    if !replay::records_owners_of_volumes(state) {
        return;
    }
    for name in vanished_volumes(state) {
        state.volumes_mut().owners.remove(&name);
    }
    for (name, stack) in new_owners(state) {
        state.volumes_mut().owners.insert(name, stack);
    }
}
