//! A network as JSON. As in `docker network inspect --verbose`, its services are listed by name.

use std::collections::BTreeMap;

use muster_docker::network::{DRIVER, ENCRYPTED, MTU, SCOPE};
use serde_json::{Map, Value, json};

use super::spec::set;
use crate::object::{
    Network, Node,
    network::{Member, MemberTask},
    node,
};

#[must_use]
pub fn network(network: &Network, members: &[Member], nodes: &[Node]) -> Value {
    let spec = &network.spec;
    let gateways = network.gateways.iter().map(|(id, address)| {
        json!({
            "NodeID": id,
            "NodeName": node::name(nodes, id),
            "Addr": address.to_string(),
        })
    });
    let mut options = BTreeMap::from([(ENCRYPTED, spec.encrypted.to_string())]);
    options.extend(spec.mtu.map(|mtu| (MTU, mtu.to_string())));
    let services: Map<String, Value> = members
        .iter()
        .map(|member| (member.name.clone(), service(member, nodes)))
        .collect();
    let containers: Map<String, Value> = network
        .containers
        .iter()
        .map(|other| {
            let shown = json!({
                "Name": other.name,
                "Aliases": set(other.aliases.clone()),
                "NodeID": other.node_id,
                "NodeName": node::name(nodes, &other.node_id),
                "IPv4Address": format!("{}/{}", other.address, network.subnet.prefix()),
            });
            (other.id.clone(), shown)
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

fn service(member: &Member, nodes: &[Node]) -> Value {
    let task = |task: &MemberTask| {
        json!({
            "ID": task.id,
            "NodeID": task.node_id,
            "NodeName": node::name(nodes, &task.node_id),
            "Addr": task.address.to_string(),
            "Ready": task.is_ready,
        })
    };
    json!({
        "ID": member.service_id,
        "VIP": member.virtual_address.map(|address| address.to_string()),
        "Aliases": set(member.aliases.clone()),
        "Tasks": member.tasks.iter().map(task).collect::<Vec<_>>(),
    })
}
