//! A network with its services and containers. As in `docker network inspect --verbose`, its JSON lists the services
//! by name.

use std::{collections::BTreeMap, net::Ipv4Addr};

use muster_docker::network::{DRIVER, ENCRYPTED, MTU, SCOPE};
use muster_proto::v1;
use muster_types::{
    network::{NetworkSpec, Subnet},
    time::Timestamp,
};
use serde_json::{Map, Value, json};

use super::{
    node::{self, NodeView},
    spec::set,
};
use crate::{
    error::Error,
    format::text::one_line,
    response::{all, missing, required, unreadable},
};

#[derive(Clone, Debug)]
pub struct NetworkView {
    pub id: String,
    pub version: u64,
    pub created_at: Timestamp,
    pub spec: NetworkSpec,
    /// Subnet as allocated.
    pub subnet: Subnet,
    /// Address of each node that has had a task in the network, by node id.
    pub gateways: BTreeMap<String, Ipv4Addr>,
    /// Containers that were started without Muster.
    pub containers: Vec<ContainerView>,
}

/// Address of a service or a task in one network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressView {
    pub network_id: String,
    pub address: Ipv4Addr,
}

/// A container that was started without Muster.
#[derive(Clone, Debug)]
pub struct ContainerView {
    /// Id that the engine gave to the container.
    pub id: String,
    pub name: String,
    pub aliases: Vec<String>,
    pub node_id: String,
    pub address: Ipv4Addr,
}

/// A service in a network.
#[derive(Clone, Debug)]
pub struct NetworkServiceView {
    pub service_id: String,
    pub name: String,
    /// Further names of the service in this network.
    pub aliases: Vec<String>,
    /// `None` for a service whose name leads to the addresses of its tasks.
    pub virtual_address: Option<Ipv4Addr>,
    pub tasks: Vec<NetworkTaskView>,
}

#[derive(Clone, Debug)]
pub struct NetworkTaskView {
    pub id: String,
    pub node_id: String,
    pub address: Ipv4Addr,
    /// The task takes connections.
    pub is_ready: bool,
}

fn read_address(text: &str) -> Result<Ipv4Addr, Error> {
    text.parse()
        .map_err(|why| unreadable("an address in a network", why))
}

impl TryFrom<v1::Network> for NetworkView {
    type Error = Error;

    fn try_from(network: v1::Network) -> Result<Self, Error> {
        let gateways = network.gateways.into_iter();
        Ok(Self {
            id: network.id,
            version: network.version,
            created_at: Timestamp::from_millis(network.created_at),
            spec: required("a network's spec", network.spec)?,
            subnet: network
                .subnet
                .parse()
                .map_err(|why| unreadable("a network's subnet", why))?,
            gateways: gateways
                .map(|(node, gateway)| Ok((node, read_address(&gateway)?)))
                .collect::<Result<_, Error>>()?,
            containers: all(network.containers)?,
        })
    }
}

impl TryFrom<v1::NetworkAddress> for AddressView {
    type Error = Error;

    fn try_from(wire: v1::NetworkAddress) -> Result<Self, Error> {
        Ok(Self {
            address: read_address(&wire.address)?,
            network_id: wire.network_id,
        })
    }
}

impl TryFrom<v1::AttachedContainer> for ContainerView {
    type Error = Error;

    fn try_from(attached: v1::AttachedContainer) -> Result<Self, Error> {
        let container = attached.container;
        let container = container.ok_or_else(|| missing("a container in a network"))?;
        Ok(Self {
            id: container.id,
            name: one_line(&container.name),
            aliases: container
                .aliases
                .iter()
                .map(|name| one_line(name))
                .collect(),
            node_id: attached.node_id,
            address: read_address(&attached.address)?,
        })
    }
}

impl TryFrom<v1::NetworkService> for NetworkServiceView {
    type Error = Error;

    fn try_from(service: v1::NetworkService) -> Result<Self, Error> {
        let mut names = service.names.iter().map(|name| one_line(name));
        Ok(Self {
            name: names.next().unwrap_or_else(|| service.service_id.clone()),
            aliases: names.collect(),
            virtual_address: service
                .virtual_address
                .as_deref()
                .map(read_address)
                .transpose()?,
            tasks: all(service.tasks)?,
            service_id: service.service_id,
        })
    }
}

impl TryFrom<v1::NetworkTask> for NetworkTaskView {
    type Error = Error;

    fn try_from(task: v1::NetworkTask) -> Result<Self, Error> {
        Ok(Self {
            address: read_address(&task.address)?,
            id: task.task_id,
            node_id: task.node_id,
            is_ready: task.is_ready,
        })
    }
}

/// Returns the JSON of `inspect`.
#[must_use]
pub fn network(network: &NetworkView, members: &[NetworkServiceView], nodes: &[NodeView]) -> Value {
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

fn service(member: &NetworkServiceView, nodes: &[NodeView]) -> Value {
    let task = |task: &NetworkTaskView| {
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
