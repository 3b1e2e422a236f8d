//! The log formats that the volumes of a service or of a cluster need.

use muster_types::{
    host_storage::HostStorage,
    service::ServiceSpec,
    task::Template,
    volume::{Pinning, VolumeCopy},
};

use super::of_service;
use crate::{
    formats::{PROVENANCE, VOLUMES},
    state::State,
};

/// Returns the log format from which on the template's first task pins all its volumes. `None` if it pins none.
#[must_use]
pub fn format_to_pin(template: &Template, spec: &ServiceSpec) -> Option<u16> {
    formats_to_pin(template, spec).max()
}

fn formats_to_pin(template: &Template, spec: &ServiceSpec) -> impl Iterator<Item = u16> {
    let mounts = template.spec.container.mounts.iter();
    let pinned = mounts.filter(|mount| spec.pinning(mount) == Some(Pinning::Always));
    pinned.map(|mount| HostStorage::of(&mount.source).map_or(VOLUMES, |_| PROVENANCE))
}

/// Returns whether any service has a volume that the managers can pin.
#[must_use]
pub fn are_needed(state: &State) -> bool {
    let mut formats = state
        .services()
        .flat_map(|service| formats_to_pin(&service.template, &service.spec));
    let known = state.log_format().max(VOLUMES);
    formats.any(|format| format <= known)
}

/// Returns whether the cluster has data that the rules of [`PROVENANCE`] protect.
#[must_use]
pub fn need_provenance(state: &State) -> bool {
    state.volumes().pinned().next().is_some()
        || !state.operations().stores.is_empty()
        || state.operations().original.is_some()
        || state
            .services()
            .any(|service| format_to_pin(&service.template, &service.spec) == Some(PROVENANCE))
        || state
            .services()
            .flat_map(|service| of_service(state, service))
            .any(|one| {
                // Only from then on do the nodes report which volumes with options are on their own disks.
                let has_options = |(_, copy)| copy == VolumeCopy::Remote;
                one.pinning == Pinning::Always && state.volumes().copies(&one.name).any(has_options)
            })
}
