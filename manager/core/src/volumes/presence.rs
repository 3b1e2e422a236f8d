//! Decides whether a service, or the whole cluster, has data that is pinned to a node.
//!
//! The checks read only specs and the replicated state. A mount counts from the moment that a spec has it, even if no
//! task has pinned the volume yet.

use muster_types::{
    host_storage::HostStorage,
    mount::Mount,
    service::ServiceSpec,
    task::Template,
    volume::{Pinning, VolumeCopy},
};

use super::of_service;
use crate::state::State;

/// Returns the mounts that the template's first task pins.
fn pinned_mounts<'a>(
    template: &'a Template,
    spec: &'a ServiceSpec,
) -> impl Iterator<Item = &'a Mount> {
    let mounts = template.spec.container.mounts.iter();
    mounts.filter(|mount| spec.pinning(mount) == Some(Pinning::Always))
}

/// Returns whether the template's first task pins a volume of any kind.
#[must_use]
pub fn pins_volumes(template: &Template, spec: &ServiceSpec) -> bool {
    pinned_mounts(template, spec).next().is_some()
}

/// Returns whether the template's first task pins a path or a device of its host.
#[must_use]
pub fn pins_host_storage(template: &Template, spec: &ServiceSpec) -> bool {
    pinned_mounts(template, spec).any(|mount| HostStorage::of(&mount.source).is_some())
}

/// Returns whether any service has a volume to pin.
#[must_use]
pub fn any_service_pins(state: &State) -> bool {
    state
        .services()
        .any(|service| pins_volumes(&service.template, &service.spec))
}

/// Returns whether the cluster has data on its nodes or in a backup store.
#[must_use]
pub fn has_data_to_protect(state: &State) -> bool {
    state.volumes().pinned().next().is_some()
        || !state.operations().stores.is_empty()
        || state.operations().original.is_some()
        || state
            .services()
            .any(|service| pins_host_storage(&service.template, &service.spec))
        || mounts_volume_with_options(state)
}

/// Returns whether a service would pin a volume that a node has reported with driver options. Such a volume may be on
/// the node's own disk.
fn mounts_volume_with_options(state: &State) -> bool {
    state
        .services()
        .flat_map(|service| of_service(state, service))
        .filter(|mounted| mounted.pinning == Pinning::Always)
        .any(|mounted| {
            let mut copies = state.volumes().copies(&mounted.name);
            copies.any(|(_, copy)| copy == VolumeCopy::Remote)
        })
}
