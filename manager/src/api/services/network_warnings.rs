//! Warnings about a service that its networks accept, but that works differently than users expect.

use std::{collections::BTreeSet, net::IpAddr};

use muster_core::{assign, state::State};
use muster_types::{
    endpoint::PublishMode,
    id::ServiceId,
    node::Node,
    service::{Service, ServiceSpec},
};

/// `id` is the service that gets this spec.
pub(super) fn of(state: &State, id: ServiceId, spec: &ServiceSpec) -> Vec<String> {
    let mut warnings = taken_names(state, id, spec);
    warnings.extend(unreachable_port(state, spec));
    warnings.extend(unknown_address(state, spec));
    warnings
}

/// A node opens an ingress port even at an address that it does not have, so none reports a typo.
fn unknown_address(state: &State, spec: &ServiceSpec) -> Option<String> {
    spec.endpoint.ingress_ports().find_map(|port| {
        let Some(IpAddr::V4(address)) = port.host_ip else {
            return None;
        };
        let may_have = |node: &Node| {
            let subnets = node.description.as_ref().map(|own| &own.networking.subnets);
            subnets.is_none_or(|all| all.is_empty() || all.iter().any(|one| one.contains(address)))
        };
        (!address.is_loopback() && !address.is_unspecified() && !state.nodes().any(may_have)).then(
            || {
                format!(
                    "port {} of service {} is closed until a node has the address {address}; check \
                 that address",
                    if port.published == 0 {
                        port.target
                    } else {
                        port.published
                    },
                    spec.name
                )
            },
        )
    })
}

/// Names the short names of stacks' services that this service takes over. `apply` rejects other
/// names that are taken.
fn taken_names(state: &State, id: ServiceId, spec: &ServiceSpec) -> Vec<String> {
    let mut warnings = Vec::new();
    let old = state.service(id).map(|old| &old.spec.task.networks);
    let is_new = |attachment: &&_| old.is_none_or(|old| !old.contains(attachment));
    for attachment in spec.task.networks.iter().filter(is_new) {
        let Some(network) = state.network_named(&attachment.network) else {
            continue;
        };
        let others = assign::networks::services(state, network.id, &BTreeSet::new());
        let chosen = attachment
            .aliases
            .iter()
            .filter(|alias| !spec.is_short_name(alias));
        for name in chosen.chain([&spec.name]) {
            let lower = name.to_ascii_lowercase();
            let holders = others.iter().filter(|other| other.names.contains(&lower));
            let holders = holders.filter_map(|other| state.service(other.service_id));
            for Service { spec: other, .. } in holders.filter(|other| other.id != id) {
                warnings.push(format!(
                    "the name {name} in network {} now stands for service {} instead of service {}, \
                     except in the latter's stack; choose another name if its other clients use it",
                    attachment.network, spec.name, other.name
                ));
            }
        }
    }
    warnings
}

/// Packets to a port in host mode go straight to the container, which an internal network forbids.
fn unreachable_port(state: &State, spec: &ServiceSpec) -> Option<String> {
    let is_internal = |name| state.network_named(name).is_some_and(|n| n.spec.internal);
    let is_cut_off = !spec.task.networks.is_empty() && spec.task.network_names().all(is_internal);
    let mut ports = spec.endpoint.ports.iter();
    let port = ports.find(|port| is_cut_off && port.mode == PublishMode::Host)?;
    Some(format!(
        "port {} of service {} cannot be reached in host mode, because all its networks are \
         internal; publish it without mode=host, or add a network that is not internal",
        port.target, spec.name
    ))
}
