//! The volumes of sidecars. A sidecar runs on the node of the service whose network it shares, so its volumes keep that
//! service on their node too.

use std::{borrow::Cow, collections::BTreeMap};

use muster_types::service::{Service, ServiceSpec};

use crate::state::State;

/// Returns the name of the service whose network namespace this one is in. That may be its own.
pub(crate) fn owner_name(spec: &ServiceSpec) -> &str {
    spec.task.network_owner().unwrap_or(&spec.name)
}

/// Returns the sidecars with mounts by the names of their owners, as they will be after the deployments in progress.
pub(crate) fn by_owner(state: &State) -> BTreeMap<String, Vec<Cow<'_, Service>>> {
    let mut sidecars: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let is_sidecar = |spec: &ServiceSpec| owner_name(spec) != spec.name;
    for service in super::upcoming_where(state, is_sidecar) {
        let owner = owner_name(&service.spec).to_owned();
        sidecars.entry(owner).or_default().push(service);
    }
    sidecars
}
