//! Messages between managers and agents.

use std::{collections::BTreeSet, sync::Arc};

use muster_types::{
    assignment::{Assignment, AwaitedPorts, Backend, IngressService, TaskReport},
    endpoint::{PortConfig, Protocol},
    task::Template,
    version::Fence,
    writer::DataOwner,
};

use super::{ConvertError, Result, field};
use crate::v1;

fn ports_to_wire(ports: &BTreeSet<u16>) -> Vec<u32> {
    ports.iter().map(|port| u32::from(*port)).collect()
}

fn ports_from_wire(name: &str, wire: &[u32]) -> Result<BTreeSet<u16>> {
    wire.iter().map(|port| field::port(name, *port)).collect()
}

impl From<&Assignment> for v1::Assignment {
    fn from(domain: &Assignment) -> Self {
        Self {
            task_id: domain.task_id.to_string(),
            service_id: domain.service_id.to_string(),
            service_name: domain.service_name.clone(),
            slot: Some((&domain.slot).into()),
            fence: domain.fence.0,
            desired: v1::DesiredState::from(domain.desired).into(),
            spec: Some((&domain.template.spec).into()),
            host_ports: domain.template.host_ports.iter().map(Into::into).collect(),
            limits: Some((&domain.limits).into()),
            networks: domain.networks.iter().map(Into::into).collect(),
            allows_new_privileges: !domain.no_new_privileges,
            volumes: domain
                .volumes
                .iter()
                .filter(|claim| claim.storage.is_none())
                .map(Into::into)
                .collect(),
            host_volumes: domain
                .volumes
                .iter()
                .filter(|claim| claim.storage.is_some())
                .map(Into::into)
                .collect(),
            awaits_volumes: domain.awaits_volumes,
            awaits_writers: domain.awaits_writers,
            data_owner: domain.data_owner.clone().map(|owner| owner.0),
            has_private_ipc: domain.has_private_ipc,
            skips_image_check: domain.skips_image_check,
            is_confined: domain.is_confined,
            awaited_ports: ports_to_wire(&domain.awaited_ports.targets),
            undecided_ports: ports_to_wire(&domain.awaited_ports.undecided),
            requires_awaited_ports: domain.awaited_ports.are_required,
        }
    }
}

impl TryFrom<v1::Assignment> for Assignment {
    type Error = ConvertError;
    fn try_from(wire: v1::Assignment) -> Result<Self> {
        let template = Template {
            spec: field::required("spec", wire.spec)?,
            host_ports: field::list("host_ports", wire.host_ports)?,
        };
        let awaited_ports = AwaitedPorts {
            targets: ports_from_wire("awaited_ports", &wire.awaited_ports)?,
            undecided: ports_from_wire("undecided_ports", &wire.undecided_ports)?,
            are_required: wire.requires_awaited_ports,
        };
        Ok(Self {
            task_id: field::id("task_id", &wire.task_id)?,
            service_id: field::id("service_id", &wire.service_id)?,
            service_name: wire.service_name,
            slot: field::required("slot", wire.slot)?,
            fence: Fence(wire.fence),
            desired: field::choice::<v1::DesiredState, _>("desired", wire.desired)?,
            template: Arc::new(template),
            limits: field::required("limits", wire.limits)?,
            networks: field::list("networks", wire.networks)?,
            no_new_privileges: !wire.allows_new_privileges,
            volumes: field::list("volumes", [wire.volumes, wire.host_volumes].concat())?,
            awaits_volumes: wire.awaits_volumes,
            awaits_writers: wire.awaits_writers,
            data_owner: wire.data_owner.map(DataOwner),
            has_private_ipc: wire.has_private_ipc,
            skips_image_check: wire.skips_image_check,
            is_confined: wire.is_confined,
            awaited_ports,
        })
    }
}

impl From<&Backend> for v1::Backend {
    fn from(domain: &Backend) -> Self {
        Self {
            task_id: domain.task_id.to_string(),
            node_id: domain.node_id.to_string(),
            address: domain.address.to_string(),
            node_address: domain.node_address.clone(),
        }
    }
}

impl TryFrom<v1::Backend> for Backend {
    type Error = ConvertError;
    fn try_from(wire: v1::Backend) -> Result<Self> {
        Ok(Self {
            task_id: field::id("task_id", &wire.task_id)?,
            node_id: field::id("node_id", &wire.node_id)?,
            address: field::text("address", &wire.address, "an IP address")?,
            node_address: wire.node_address,
        })
    }
}

impl From<&IngressService> for v1::IngressService {
    fn from(domain: &IngressService) -> Self {
        let (at_addresses, others): (Vec<_>, Vec<_>) =
            domain.ports.iter().partition(|port| port.host_ip.is_some());
        let ports = |protocol| {
            let all = others.iter().copied();
            all.filter(|port| port.protocol == protocol)
                .map(Into::into)
                .collect()
        };
        Self {
            service_id: domain.service_id.to_string(),
            ports: ports(Protocol::Tcp),
            is_primary: domain.is_primary,
            udp_ports: ports(Protocol::Udp),
            ports_at_addresses: at_addresses.into_iter().map(Into::into).collect(),
            backends: domain.backends.iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<v1::IngressService> for IngressService {
    type Error = ConvertError;
    fn try_from(wire: v1::IngressService) -> Result<Self> {
        let mut ports: Vec<PortConfig> = field::list("ports", wire.ports)?;
        ports.extend(field::list::<_, PortConfig>("udp_ports", wire.udp_ports)?);
        ports.extend(field::list::<_, PortConfig>(
            "ports_at_addresses",
            wire.ports_at_addresses,
        )?);
        Ok(Self {
            service_id: field::id("service_id", &wire.service_id)?,
            ports,
            backends: field::list("backends", wire.backends)?,
            is_primary: wire.is_primary,
        })
    }
}

impl From<&TaskReport> for v1::TaskReport {
    fn from(domain: &TaskReport) -> Self {
        Self {
            task_id: domain.task_id.to_string(),
            fence: domain.fence.0,
            status: Some((&domain.status).into()),
        }
    }
}

impl TryFrom<v1::TaskReport> for TaskReport {
    type Error = ConvertError;
    fn try_from(wire: v1::TaskReport) -> Result<Self> {
        Ok(Self {
            task_id: field::id("task_id", &wire.task_id)?,
            fence: Fence(wire.fence),
            status: field::required("status", wire.status)?,
        })
    }
}
