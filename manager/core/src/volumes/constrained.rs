//! Placement constraints that conflict with the node of a volume.
//!
//! Finds the services whose placement constraints keep a volume from a node.

use std::collections::BTreeSet;

use muster_types::{
    id::NodeId,
    node::{Availability, Node},
    service::Service,
    volume::Pinning,
};

use super::{VolumeUsers, distinct_slots, of_slot};
use crate::{services::constraints, state::State};

/// Returns a service that needs the volume and may not run on the node.
#[must_use]
pub fn excluding<'a>(
    state: &'a State,
    name: &str,
    users: &VolumeUsers<'_>,
    node: &Node,
) -> Option<&'a Service> {
    let mut services = users
        .services
        .iter()
        .filter_map(|service| state.service_named(service));
    services.find(|service| {
        constraints::check(&service.template, node).is_err()
            && distinct_slots(service)
                .flat_map(|slot| of_slot(state, service, &service.template, slot))
                .any(|mounted| mounted.name == name && mounted.pinning != Pinning::Never)
    })
}

/// Returns the services that together exclude all active nodes that are up. The list is empty if some node remains.
pub(crate) fn excluding_all(
    state: &State,
    down: &BTreeSet<NodeId>,
    name: &str,
    users: &VolumeUsers<'_>,
) -> Vec<String> {
    let names: Option<BTreeSet<_>> = state
        .nodes()
        .filter(|node| !down.contains(&node.id) && node.spec.availability == Availability::Active)
        .map(|node| excluding(state, name, users, node).map(|service| &service.spec.name))
        .collect();
    names
        .into_iter()
        .flatten()
        .take(super::NAMED_MAX)
        .cloned()
        .collect()
}
