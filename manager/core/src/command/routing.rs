//! Commands about the settings and certificates of routes, and about canaries.

use std::{collections::BTreeSet, net::IpAddr};

use muster_types::{
    canary::AnalysisState, dns::DnsZone, id::ServiceId, route::settings::RoutingSettings,
    service::ServiceSpec, time::Timestamp, version::Version,
};
use serde::{Deserialize, Serialize};

use super::Command;
use crate::state::{
    AcmeAccount, AddressSpec, AddressStatus, ChallengeRecord, ChallengeUse, ManagedCertificate,
    StoredCertificate,
};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RoutingCommand {
    /// Rejected if the settings are no longer at `version`.
    Configure {
        version: Version,
        settings: RoutingSettings,
    },
    /// Rejected if the settings are no longer at `version`.
    SetAccount {
        version: Version,
        account: Option<AcmeAccount>,
    },
    /// Has no effect if there is a root.
    CreateRoot(StoredCertificate),
    /// Rejected if the host's row is no longer at the version of `row`. A host without a row has version zero.
    PutManaged {
        host: String,
        row: Box<ManagedCertificate>,
    },
    ForgetManaged {
        host: String,
        version: Version,
    },
    Renew {
        host: String,
    },
    AddOwn(StoredCertificate),
    RemoveOwn {
        name: String,
    },
    /// Rejected unless the rollout that started at this time still waits for a verdict.
    JudgeCanaries {
        service: ServiceId,
        rollout: Timestamp,
        verdict: AnalysisState,
    },
    /// Updates the service that gives up a route and the one that gets it, or neither.
    MoveRoute(Vec<(ServiceId, Version, ServiceSpec)>),
    Dns(Box<DnsCommand>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum DnsCommand {
    PutZone(DnsZone),
    RemoveZone(String),
    PutAddress {
        name: String,
        spec: AddressSpec,
        adopted: BTreeSet<IpAddr>,
        former_owners: BTreeSet<String>,
    },
    RemoveAddress(String),
    /// Rejected if the address is no longer at `version`.
    NoteAddress {
        name: String,
        version: Version,
        status: Box<AddressStatus>,
    },
    PutChallenge(ChallengeRecord, ChallengeUse),
    ForgetChallenge(ChallengeRecord),
}

impl From<DnsCommand> for RoutingCommand {
    fn from(command: DnsCommand) -> Self {
        Self::Dns(Box::new(command))
    }
}

impl From<RoutingCommand> for Command {
    fn from(command: RoutingCommand) -> Self {
        Command::Routing(Box::new(command))
    }
}
