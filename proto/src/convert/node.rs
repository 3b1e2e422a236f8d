//! Nodes: the agent's description in both directions, an operator's change from the wire, and the
//! node object to the wire.

use std::{collections::BTreeSet, net::IpAddr};

use muster_types::{
    endpoint::ClosedPort,
    migrate::SettingsLevel,
    node::{EngineHealth, Node, NodeChange, NodeDescription, NodeState, SystemMemory},
    time::Timestamp,
    version::RaftId,
};

use super::{ConvertError, Result, field};
use crate::v1;

impl From<&NodeDescription> for v1::NodeDescription {
    fn from(domain: &NodeDescription) -> Self {
        let engine_unavailable = domain.engine_health.problem().cloned();
        Self {
            hostname: domain.hostname.clone(),
            os: domain.os.clone(),
            arch: domain.arch.clone(),
            resources: Some((&domain.resources).into()),
            engine: domain.engine.clone(),
            engine_version: domain.engine_version.clone(),
            engine_labels: domain.engine_labels.clone(),
            engine_unavailable,
            muster_version: domain.muster_version.clone(),
            problems: domain.problems.clone(),
            networking: (!domain.networking.is_default()).then(|| (&domain.networking).into()),
            takes_files: domain.takes_files,
            settings: crate::SETTINGS_GENERATION,
            devices: domain.devices.names.iter().cloned().collect(),
            generic_resources: domain.devices.resources.clone(),
            missing_paths: domain.missing_paths.iter().cloned().collect(),
        }
    }
}

impl TryFrom<v1::NodeDescription> for NodeDescription {
    type Error = ConvertError;
    fn try_from(wire: v1::NodeDescription) -> Result<Self> {
        Ok(Self {
            hostname: wire.hostname,
            os: wire.os,
            arch: wire.arch,
            resources: field::required("resources", wire.resources)?,
            engine: wire.engine,
            engine_version: wire.engine_version,
            engine_labels: wire.engine_labels,
            engine_health: wire
                .engine_unavailable
                .map_or(EngineHealth::Ok, EngineHealth::Unavailable),
            problems: wire.problems,
            muster_version: wire.muster_version,
            networking: field::optional("networking", wire.networking)?.unwrap_or_default(),
            takes_files: wire.takes_files,
            missing_paths: wire.missing_paths.into_iter().collect(),
            settings: SettingsLevel::NEWEST,
            devices: muster_types::privileges::NodeDevices {
                names: wire.devices.into_iter().collect(),
                resources: wire.generic_resources,
            },
        })
    }
}

impl TryFrom<v1::UpdateNodeRequest> for NodeChange {
    type Error = ConvertError;
    fn try_from(wire: v1::UpdateNodeRequest) -> Result<Self> {
        let availability = field::choice::<v1::Availability, _>("availability", wire.availability)?;
        let role = match wire.role {
            0 => None,
            said => Some(field::choice::<v1::Role, _>("role", said)?),
        };
        Ok(Self {
            role,
            availability,
            labels: wire.labels,
            as_written: wire.as_written.map(field::as_written).transpose()?,
            system_memory: wire.system_memory.map(Into::into),
            public_ips: wire.public_ips.map(TryInto::try_into).transpose()?,
        })
    }
}

impl TryFrom<v1::IpAddresses> for BTreeSet<IpAddr> {
    type Error = ConvertError;
    fn try_from(wire: v1::IpAddresses) -> Result<Self> {
        let ips = wire
            .ips
            .iter()
            .map(|ip| muster_types::parse::ip_address(ip));
        ips.map(|ip| ip.map_err(|error| ConvertError::new("public_ips", error.to_string())))
            .collect()
    }
}

impl From<&BTreeSet<IpAddr>> for v1::IpAddresses {
    fn from(domain: &BTreeSet<IpAddr>) -> Self {
        Self {
            ips: domain.iter().map(ToString::to_string).collect(),
        }
    }
}

impl From<v1::SystemMemory> for SystemMemory {
    fn from(wire: v1::SystemMemory) -> Self {
        wire.bytes.map_or(Self::Auto, Self::Bytes)
    }
}

impl From<SystemMemory> for v1::SystemMemory {
    fn from(domain: SystemMemory) -> Self {
        let bytes = match domain {
            SystemMemory::Auto => None,
            SystemMemory::Bytes(bytes) => Some(bytes),
        };
        Self { bytes }
    }
}

/// A node with the state that is not replicated and that only the leader has in memory.
#[derive(Clone, Copy, Debug)]
pub struct NodeNow<'a> {
    pub node: &'a Node,
    pub state: NodeState,
    pub leader: bool,
    /// `None` for workers. A demoted manager keeps it until the Raft group has removed it.
    pub manager: Option<ManagerNow>,
    pub last_seen: Option<Timestamp>,
    pub closed_ports: &'a [ClosedPort],
}

/// State of a manager as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ManagerNow {
    pub raft_id: RaftId,
    pub voter: bool,
    pub reachable: bool,
    /// Number of log entries that the manager does not have yet.
    pub lag: u64,
}

impl From<ManagerNow> for v1::ManagerStatus {
    fn from(
        ManagerNow {
            raft_id,
            voter,
            reachable,
            lag,
        }: ManagerNow,
    ) -> Self {
        Self {
            raft_id: raft_id.0,
            voter,
            reachable,
            lag,
        }
    }
}

impl From<NodeNow<'_>> for v1::Node {
    fn from(
        NodeNow {
            node,
            state,
            leader,
            manager,
            last_seen,
            closed_ports,
        }: NodeNow<'_>,
    ) -> Self {
        Self {
            id: node.id.to_string(),
            version: node.version.0,
            created_at: node.created_at.millis(),
            updated_at: node.updated_at.millis(),
            role: v1::Role::from(node.spec.role).into(),
            availability: v1::Availability::from(node.spec.availability).into(),
            labels: node.spec.labels.clone(),
            description: node.description.as_ref().map(Into::into),
            address: node.address.clone(),
            state: v1::NodeState::from(state).into(),
            leader,
            manager: manager.map(Into::into),
            last_seen: last_seen.map(Timestamp::millis),
            certificate_expires_at: node
                .certificate
                .as_ref()
                .map(|certificate| certificate.expires_at.millis()),
            closed_ports: closed_ports.iter().map(Into::into).collect(),
            as_written: node.spec.as_written.0.clone(),
            system_memory: Some(node.spec.system_memory.into()),
            public_ips: Some((&node.spec.public_ips).into()),
        }
    }
}
