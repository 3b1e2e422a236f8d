//! A network with its services and containers. As in `docker network inspect --verbose`, its JSON lists the services
//! by name.

use std::collections::BTreeMap;

use muster_docker::network::{DRIVER, ENCRYPTED, MTU, SCOPE};
use muster_proto::v1;
use muster_types::network::{
    ForeignContainer, Network, NetworkAddress, NetworkService, NetworkTask,
};
use serde_json::{Map, Value, json};

use super::{
    node::{self, NodeView},
    spec::set,
};
use crate::{error::Error, format::text::one_line, response::unreadable};

/// Reads the addresses of a service or a task.
pub(super) fn read_addresses(
    addresses: &[v1::NetworkAddress],
) -> Result<Vec<NetworkAddress>, Error> {
    addresses.iter().map(read_address).collect()
}

fn read_address(wire: &v1::NetworkAddress) -> Result<NetworkAddress, Error> {
    Ok(NetworkAddress {
        network_id: wire
            .network_id
            .parse()
            .map_err(|why| unreadable("a network's id", why))?,
        address: wire
            .address
            .parse()
            .map_err(|why| unreadable("an address in a network", why))?,
    })
}

/// Returns the service's name without control characters, or its id if it has no name.
#[must_use]
pub fn service_name(service: &NetworkService) -> String {
    match service.names.first() {
        Some(name) => one_line(name),
        None => service.service_id.to_string(),
    }
}

/// Returns the service's further names in the network, without control characters.
#[must_use]
pub fn service_aliases(service: &NetworkService) -> Vec<String> {
    service
        .names
        .iter()
        .skip(1)
        .map(|name| one_line(name))
        .collect()
}

/// Returns the container's further names in the network, without control characters.
#[must_use]
pub fn container_aliases(container: &ForeignContainer) -> Vec<String> {
    container
        .aliases
        .iter()
        .map(|name| one_line(name))
        .collect()
}

/// Returns the JSON of `inspect`.
#[must_use]
pub fn network(network: &Network, members: &[NetworkService], nodes: &[NodeView]) -> Value {
    let spec = &network.spec;
    let gateways = network.gateways.iter().map(|(id, address)| {
        json!({
            "NodeID": id,
            "NodeName": node::name(nodes, &id.to_string()),
            "Addr": address.to_string(),
        })
    });
    let mut options = BTreeMap::from([(ENCRYPTED, spec.encrypted.to_string())]);
    options.extend(spec.mtu.map(|mtu| (MTU, mtu.to_string())));
    let services: Map<String, Value> = members
        .iter()
        .map(|member| (service_name(member), service(member, nodes)))
        .collect();
    let containers: Map<String, Value> = network
        .containers
        .iter()
        .map(|attached| {
            let shown = json!({
                "Name": one_line(&attached.container.name),
                "Aliases": set(container_aliases(&attached.container)),
                "NodeID": attached.node_id,
                "NodeName": node::name(nodes, &attached.node_id.to_string()),
                "IPv4Address": format!("{}/{}", attached.address, network.subnet.prefix()),
            });
            (attached.container.id.clone(), shown)
        })
        .collect();
    json!({
        "ID": network.id,
        "Version": {"Index": network.version},
        "CreatedAt": network.created_at.to_string(),
        "Name": spec.name,
        "Labels": spec.labels,
        "Scope": SCOPE,
        "Driver": DRIVER,
        "IPAM": {"Config": [{
            "Subnet": network.subnet.to_string(),
            "IPRange": spec.ip_range.map(|range| range.to_string()),
            "Gateway": spec.gateway.map(|gateway| gateway.to_string()),
        }]},
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "Options": options,
        "Gateways": gateways.collect::<Vec<_>>(),
        "Services": services,
        "Containers": containers,
    })
}

fn service(member: &NetworkService, nodes: &[NodeView]) -> Value {
    let task = |task: &NetworkTask| {
        json!({
            "ID": task.task_id,
            "NodeID": task.node_id,
            "NodeName": node::name(nodes, &task.node_id.to_string()),
            "Addr": task.address.to_string(),
            "Ready": task.is_ready,
        })
    };
    json!({
        "ID": member.service_id,
        "VIP": member.virtual_address.map(|address| address.to_string()),
        "Aliases": set(service_aliases(member)),
        "Tasks": member.tasks.iter().map(task).collect::<Vec<_>>(),
    })
}
