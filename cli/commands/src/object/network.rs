//! A network as the daemon reports it.

use std::{collections::BTreeMap, net::Ipv4Addr};

use muster_proto::v1;
use muster_types::{
    network::{NetworkSpec, Subnet},
    time::Timestamp,
};

use super::{all, missing, required, unreadable};
use crate::{error::Error, format::text::one_line};

#[derive(Clone, Debug)]
pub struct Network {
    pub id: String,
    pub version: u64,
    pub created_at: Timestamp,
    pub spec: NetworkSpec,
    /// Subnet as allocated.
    pub subnet: Subnet,
    /// Address of each node that has had a task in the network, by node id.
    pub gateways: BTreeMap<String, Ipv4Addr>,
    /// Containers that were started without Muster.
    pub containers: Vec<Container>,
}

/// Address of a service or a task in one network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub network_id: String,
    pub address: Ipv4Addr,
}

/// A container that was started without Muster.
#[derive(Clone, Debug)]
pub struct Container {
    /// Id that the engine gave to the container.
    pub id: String,
    pub name: String,
    pub aliases: Vec<String>,
    pub node_id: String,
    pub address: Ipv4Addr,
}

/// A service in a network.
#[derive(Clone, Debug)]
pub struct Member {
    pub service_id: String,
    pub name: String,
    /// Further names of the service in this network.
    pub aliases: Vec<String>,
    /// `None` for a service whose name leads to the addresses of its tasks.
    pub virtual_address: Option<Ipv4Addr>,
    pub tasks: Vec<MemberTask>,
}

#[derive(Clone, Debug)]
pub struct MemberTask {
    pub id: String,
    pub node_id: String,
    pub address: Ipv4Addr,
    /// The task takes connections.
    pub is_ready: bool,
}

fn address(text: &str) -> Result<Ipv4Addr, Error> {
    text.parse()
        .map_err(|why| unreadable("an address in a network", why))
}

impl TryFrom<v1::Network> for Network {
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
                .map(|(node, gateway)| Ok((node, address(&gateway)?)))
                .collect::<Result<_, Error>>()?,
            containers: all(network.containers)?,
        })
    }
}

impl TryFrom<v1::NetworkAddress> for Address {
    type Error = Error;

    fn try_from(wire: v1::NetworkAddress) -> Result<Self, Error> {
        Ok(Self {
            address: address(&wire.address)?,
            network_id: wire.network_id,
        })
    }
}

impl TryFrom<v1::AttachedContainer> for Container {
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
            address: address(&attached.address)?,
        })
    }
}

impl TryFrom<v1::NetworkService> for Member {
    type Error = Error;

    fn try_from(service: v1::NetworkService) -> Result<Self, Error> {
        let mut names = service.names.iter().map(|name| one_line(name));
        Ok(Self {
            name: names.next().unwrap_or_else(|| service.service_id.clone()),
            aliases: names.collect(),
            virtual_address: service
                .virtual_address
                .as_deref()
                .map(address)
                .transpose()?,
            tasks: all(service.tasks)?,
            service_id: service.service_id,
        })
    }
}

impl TryFrom<v1::NetworkTask> for MemberTask {
    type Error = Error;

    fn try_from(task: v1::NetworkTask) -> Result<Self, Error> {
        Ok(Self {
            address: address(&task.address)?,
            id: task.task_id,
            node_id: task.node_id,
            is_ready: task.is_ready,
        })
    }
}
