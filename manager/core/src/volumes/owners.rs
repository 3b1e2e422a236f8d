//! The stack that a volume belongs to. A pinned volume has it in its labels. The others have no row, so the state
//! remembers the first stack that has mounted them, for as long as a node has a copy.

use std::collections::BTreeSet;

use muster_types::{mount::MountSource, service::ServiceSpec, stack::owner};

use crate::migrate::replay;
use crate::state::State;

/// Fills in the placeholder whose value is known before a task exists.
pub(crate) fn volume_name(spec: &ServiceSpec, source: &str) -> String {
    filled(&spec.name, source)
}

fn filled(service: &str, source: &str) -> String {
    source
        .replace(' ', "")
        .replace("{{.Service.Name}}", service)
}

/// Returns whether a name of a volume can become the other one when its placeholders are filled.
pub(crate) fn can_become(name: &str, other: &str) -> bool {
    name == other
        || name
            .split_once("{{")
            .is_some_and(|(start, _)| !start.is_empty() && other.starts_with(start))
}

#[must_use]
pub fn of<'a>(state: &'a State, name: &str) -> Option<&'a str> {
    let volumes = state.volumes();
    if let Some(pinned) = volumes.get(name) {
        return owner(&pinned.labels);
    }
    let with_placeholders = || {
        let mut all = volumes.owners.iter();
        let found = all.find(|(known, _)| has_only_slot(known, name));
        found.map(|(_, stack)| stack)
    };
    let stack = volumes.owners.get(name).or_else(with_placeholders);
    stack.map(String::as_str)
}

/// Other placeholders would let one name stand for the volumes of others.
fn has_only_slot(known: &str, name: &str) -> bool {
    known
        .split_once("{{.Task.Slot}}")
        .is_some_and(|(start, end)| {
            let slot = name
                .strip_prefix(start)
                .and_then(|rest| rest.strip_suffix(end));
            slot.is_some_and(|slot| slot.parse::<u32>().is_ok())
        })
}

/// Records the volumes that stacks mount under their own prefix, and forgets those that are gone.
pub(crate) fn follow_mounts(state: &mut State) {
    if !replay::records_owners_of_volumes(state) {
        return;
    }
    let named = |source: &MountSource| match source {
        MountSource::Volume { name, .. } => Some(name.clone()),
        MountSource::Bind { .. } | MountSource::Tmpfs { .. } => None,
    };
    let volumes = state.volumes();
    let mut owners = volumes.owners.clone();
    let mut mounted = BTreeSet::new();
    for spec in state.services().map(|service| &service.spec) {
        let mounts = spec.task.container.mounts.iter();
        for name in mounts.filter_map(|mount| named(&mount.source)) {
            let name = volume_name(spec, &name);
            if let Some(stack) = owner(&spec.labels)
                && name.starts_with(&format!("{stack}_"))
            {
                owners.entry(name.clone()).or_insert(stack.to_owned());
            }
            mounted.insert(name);
        }
    }
    owners.retain(|name, _| {
        // The node of a removed service's task may not have reported its copy yet.
        let has_task = || {
            state.tasks().any(|task| {
                let mounts = task.template.spec.container.mounts.iter();
                let mut names = mounts.filter_map(|mount| named(&mount.source));
                names.any(|own| filled(&task.service_name, &own) == *name)
            })
        };
        mounted.contains(name)
            || volumes.reported_names().any(|copy| can_become(name, copy))
            || has_task()
    });
    if owners != volumes.owners {
        state.volumes_mut().owners = owners;
    }
}
