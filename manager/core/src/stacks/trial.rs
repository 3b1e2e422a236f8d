//! Prepares a dry run, which reports all obstacles of a deployment instead of the first ones.
//!
//! A plan with a missing object or a taken subnet is not simulated, so it hides the conflicts that only the simulation
//! finds. The dry run therefore takes those parts out of its request. It never begins a deployment.

use muster_types::network::Subnet;

use super::{Conflict, release::DeployRequest};
use crate::{plan::addresses, state::State};

/// Removes the external objects that do not exist and the subnets that are taken from the request. Returns a conflict
/// for each.
pub fn take_conflicts(state: &State, request: &mut DeployRequest) -> Vec<Conflict> {
    let mut conflicts = Vec::new();
    for (kind, name) in std::mem::take(&mut request.external_files) {
        if state.file_named(kind, &name).is_some() {
            request.external_files.push((kind, name));
            continue;
        }
        for service in &mut request.services {
            let files = &mut service.spec.task.container.files;
            files.retain(|file| file.kind != kind || file.name != name);
        }
        conflicts.push(Conflict::NoExternalFile { kind, name });
    }
    for service in &mut request.services {
        for attachment in std::mem::take(&mut service.spec.task.networks) {
            let name = &attachment.network;
            let is_own = request.networks.iter().any(|network| network.name == *name);
            if is_own || state.network_named(name).is_some() {
                service.spec.task.networks.push(attachment);
                continue;
            }
            let conflict = Conflict::NoExternalNetwork(attachment.network);
            if !conflicts.contains(&conflict) {
                conflicts.push(conflict);
            }
        }
    }
    for network in &mut request.networks {
        if network.subnet.is_some()
            && state.network_named(&network.name).is_none()
            && let Err(rejection) = addresses::subnet(state, network)
        {
            conflicts.push(Conflict::Rejected {
                name: format!("network {}", network.name),
                rejection: rejection.to_string(),
            });
            network.subnet = None;
            network.gateway = None;
            network.ip_range = None;
        }
    }
    conflicts
}

/// Removes subnets from the descriptions of all nodes in a copy of the state. Their hosts will release them before the
/// deployment.
pub fn release_host_subnets(state: &mut State, subnets: &[Subnet]) {
    for node in state.nodes.values_mut() {
        if let Some(description) = &mut node.description {
            let used = &mut description.networking.subnets;
            used.retain(|subnet| !subnets.contains(subnet));
        }
    }
}
