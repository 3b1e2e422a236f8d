//! Networks, and each node's view of them.

use std::collections::BTreeMap;

use muster_types::{
    network::{
        AssignedNetwork, AttachedContainer, ForeignContainer, Network, NetworkAddress,
        NetworkAttachment, NetworkPeer, NetworkService, NetworkSpec, NetworkTask, Networking,
        NodeNetwork, Presence,
    },
    time::Timestamp,
    version::Version,
};

use super::{ConvertError, Result, field};
use crate::v1;

impl From<&NetworkAttachment> for v1::NetworkAttachment {
    fn from(domain: &NetworkAttachment) -> Self {
        Self {
            network: domain.network.clone(),
            aliases: domain.aliases.clone(),
        }
    }
}

impl From<v1::NetworkAttachment> for NetworkAttachment {
    fn from(wire: v1::NetworkAttachment) -> Self {
        Self {
            network: wire.network,
            aliases: wire.aliases,
        }
    }
}

impl From<&NetworkAddress> for v1::NetworkAddress {
    fn from(domain: &NetworkAddress) -> Self {
        Self {
            network_id: domain.network_id.to_string(),
            address: domain.address.to_string(),
        }
    }
}

impl From<&Networking> for v1::Networking {
    fn from(domain: &Networking) -> Self {
        Self {
            unavailable: domain.unavailable.clone(),
            subnets: domain.subnets.iter().map(ToString::to_string).collect(),
        }
    }
}

impl TryFrom<v1::Networking> for Networking {
    type Error = ConvertError;
    fn try_from(wire: v1::Networking) -> Result<Self> {
        let subnets = wire.subnets.iter().take(Self::SUBNETS_MAX);
        let subnets = subnets.map(|subnet| field::subnet("subnets", subnet));
        Ok(Self {
            unavailable: wire.unavailable,
            subnets: subnets.collect::<Result<_>>()?,
        })
    }
}

impl From<&NetworkSpec> for v1::NetworkSpec {
    fn from(domain: &NetworkSpec) -> Self {
        Self {
            name: domain.name.clone(),
            labels: domain.labels.clone(),
            subnet: domain.subnet.map(|subnet| subnet.to_string()),
            gateway: domain.gateway.map(|gateway| gateway.to_string()),
            ip_range: domain.ip_range.map(|range| range.to_string()),
            internal: domain.internal,
            attachable: domain.attachable,
            plain: !domain.encrypted,
            mtu: domain.mtu.map(Into::into),
            as_written: domain.as_written.0.clone(),
        }
    }
}

impl TryFrom<v1::NetworkSpec> for NetworkSpec {
    type Error = ConvertError;
    fn try_from(wire: v1::NetworkSpec) -> Result<Self> {
        let subnet = |name: &str, text: Option<String>| {
            text.map(|text| field::subnet(name, &text)).transpose()
        };
        Ok(Self {
            name: wire.name,
            labels: wire.labels,
            subnet: subnet("subnet", wire.subnet)?,
            gateway: wire
                .gateway
                .map(|gateway| field::address("gateway", &gateway))
                .transpose()?,
            ip_range: subnet("ip_range", wire.ip_range)?,
            internal: wire.internal,
            attachable: wire.attachable,
            encrypted: !wire.plain,
            mtu: wire.mtu.map(|mtu| field::port("mtu", mtu)).transpose()?,
            as_written: field::as_written(wire.as_written)?,
        })
    }
}

impl From<&Network> for v1::Network {
    fn from(domain: &Network) -> Self {
        let gateways = domain.gateways.iter();
        Self {
            id: domain.id.to_string(),
            version: domain.version.0,
            created_at: domain.created_at.millis(),
            spec: Some((&domain.spec).into()),
            subnet: domain.subnet.to_string(),
            number: domain.number,
            gateways: gateways
                .map(|(node, address)| (node.to_string(), address.to_string()))
                .collect(),
            containers: domain.containers.iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<v1::Network> for Network {
    type Error = ConvertError;
    fn try_from(wire: v1::Network) -> Result<Self> {
        let gateways = wire.gateways.iter().map(|(node, address)| {
            let node = field::id("gateways", node)?;
            Ok((node, field::address("gateways", address)?))
        });
        Ok(Self {
            id: field::id("id", &wire.id)?,
            version: Version(wire.version),
            created_at: Timestamp::from_millis(wire.created_at),
            spec: field::required("spec", wire.spec)?,
            subnet: field::subnet("subnet", &wire.subnet)?,
            number: wire.number,
            gateways: gateways.collect::<Result<BTreeMap<_, _>>>()?,
            containers: field::list("containers", wire.containers)?,
        })
    }
}

impl From<&ForeignContainer> for v1::ForeignContainer {
    fn from(domain: &ForeignContainer) -> Self {
        let name_servers = domain.name_servers.iter();
        Self {
            id: domain.id.clone(),
            name: domain.name.clone(),
            aliases: domain.aliases.clone(),
            name_servers: name_servers.map(ToString::to_string).collect(),
        }
    }
}

impl TryFrom<v1::ForeignContainer> for ForeignContainer {
    type Error = ConvertError;
    fn try_from(wire: v1::ForeignContainer) -> Result<Self> {
        let name_servers = wire.name_servers.iter();
        Ok(Self {
            id: wire.id,
            name: wire.name,
            aliases: wire.aliases,
            name_servers: name_servers
                .map(|server| field::text("name_servers", server, "an IP address"))
                .collect::<Result<_>>()?,
        })
    }
}

impl From<&AttachedContainer> for v1::AttachedContainer {
    fn from(domain: &AttachedContainer) -> Self {
        Self {
            task_id: domain.task_id.to_string(),
            node_id: domain.node_id.to_string(),
            address: domain.address.to_string(),
            container: Some((&domain.container).into()),
        }
    }
}

impl TryFrom<v1::AttachedContainer> for AttachedContainer {
    type Error = ConvertError;
    fn try_from(wire: v1::AttachedContainer) -> Result<Self> {
        Ok(Self {
            task_id: field::id("task_id", &wire.task_id)?,
            node_id: field::id("node_id", &wire.node_id)?,
            address: field::address("address", &wire.address)?,
            container: field::required("container", wire.container)?,
        })
    }
}

impl From<&AssignedNetwork> for v1::AssignedNetwork {
    fn from(domain: &AssignedNetwork) -> Self {
        Self {
            id: domain.id.to_string(),
            name: domain.name.clone(),
            subnet: domain.subnet.to_string(),
            address: domain.address.to_string(),
            gateway: domain.gateway.to_string(),
            internal: domain.internal,
            mtu: domain.mtu.into(),
        }
    }
}

impl TryFrom<v1::AssignedNetwork> for AssignedNetwork {
    type Error = ConvertError;
    fn try_from(wire: v1::AssignedNetwork) -> Result<Self> {
        Ok(Self {
            id: field::id("id", &wire.id)?,
            name: wire.name,
            subnet: field::subnet("subnet", &wire.subnet)?,
            address: field::address("address", &wire.address)?,
            gateway: field::address("gateway", &wire.gateway)?,
            internal: wire.internal,
            mtu: field::port("mtu", wire.mtu)?,
        })
    }
}

impl From<&NodeNetwork> for v1::NodeNetwork {
    fn from(domain: &NodeNetwork) -> Self {
        Self {
            id: domain.id.to_string(),
            name: domain.name.clone(),
            number: domain.number,
            subnet: domain.subnet.to_string(),
            gateway: domain.gateway.to_string(),
            internal: domain.internal,
            plain: !domain.encrypted,
            mtu: domain.mtu.into(),
            peers: domain.peers.iter().map(Into::into).collect(),
            node_address: domain.node_address.clone(),
            containers: domain.containers.iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<v1::NodeNetwork> for NodeNetwork {
    type Error = ConvertError;
    fn try_from(wire: v1::NodeNetwork) -> Result<Self> {
        Ok(Self {
            id: field::id("id", &wire.id)?,
            name: wire.name,
            number: wire.number,
            subnet: field::subnet("subnet", &wire.subnet)?,
            gateway: field::address("gateway", &wire.gateway)?,
            node_address: wire.node_address,
            internal: wire.internal,
            encrypted: !wire.plain,
            mtu: field::port("mtu", wire.mtu)?,
            peers: field::list("peers", wire.peers)?,
            containers: field::list("containers", wire.containers)?,
        })
    }
}

impl From<&NetworkPeer> for v1::NetworkPeer {
    fn from(domain: &NetworkPeer) -> Self {
        Self {
            node_id: domain.node_id.to_string(),
            node_address: domain.node_address.clone(),
            gateway: domain.gateway.to_string(),
        }
    }
}

impl TryFrom<v1::NetworkPeer> for NetworkPeer {
    type Error = ConvertError;
    fn try_from(wire: v1::NetworkPeer) -> Result<Self> {
        Ok(Self {
            node_id: field::id("node_id", &wire.node_id)?,
            node_address: wire.node_address,
            gateway: field::address("gateway", &wire.gateway)?,
        })
    }
}

impl From<&NetworkService> for v1::NetworkService {
    fn from(domain: &NetworkService) -> Self {
        Self {
            network_id: domain.network_id.to_string(),
            service_id: domain.service_id.to_string(),
            names: domain.names.clone(),
            stack: domain.stack.clone(),
            member_names: domain.member_names.clone(),
            has_fixed_address: domain.has_fixed_address,
            awaits_successor: domain.awaits_successor,
            virtual_address: domain.virtual_address.map(|address| address.to_string()),
            tasks: domain.tasks.iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<v1::NetworkService> for NetworkService {
    type Error = ConvertError;
    fn try_from(wire: v1::NetworkService) -> Result<Self> {
        let virtual_address = wire
            .virtual_address
            .map(|address| field::address("virtual_address", &address));
        Ok(Self {
            network_id: field::id("network_id", &wire.network_id)?,
            service_id: field::id("service_id", &wire.service_id)?,
            names: wire.names,
            stack: wire.stack,
            member_names: wire.member_names,
            has_fixed_address: wire.has_fixed_address,
            awaits_successor: wire.awaits_successor,
            virtual_address: virtual_address.transpose()?,
            tasks: field::list("tasks", wire.tasks)?,
        })
    }
}

impl From<&NetworkTask> for v1::NetworkTask {
    fn from(domain: &NetworkTask) -> Self {
        Self {
            task_id: domain.task_id.to_string(),
            node_id: domain.node_id.to_string(),
            address: domain.address.to_string(),
            is_ready: domain.is_ready,
            names: domain.names.clone(),
            is_stopping: domain.presence == Presence::Stopping,
            keep_for_ms: field::to_millis(domain.keep_for),
            is_member: domain.is_member,
            role: domain
                .role
                .map_or(v1::MemberRole::Unspecified, Into::into)
                .into(),
            is_node_down: domain.presence == Presence::NodeDown,
        }
    }
}

impl TryFrom<v1::NetworkTask> for NetworkTask {
    type Error = ConvertError;
    fn try_from(wire: v1::NetworkTask) -> Result<Self> {
        Ok(Self {
            task_id: field::id("task_id", &wire.task_id)?,
            node_id: field::id("node_id", &wire.node_id)?,
            address: field::address("address", &wire.address)?,
            is_ready: wire.is_ready,
            role: wire.role().try_into().ok(),
            presence: match (wire.is_node_down, wire.is_stopping) {
                (true, _) => Presence::NodeDown,
                (false, true) => Presence::Stopping,
                (false, false) => Presence::Active,
            },
            names: wire.names,
            keep_for: field::duration("keep_for_ms", wire.keep_for_ms)?,
            is_member: wire.is_member,
        })
    }
}
