//! DNS zones, and the records that the cluster keeps in them.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use muster_types::{
    dns::{DnsZone, IpHealth},
    placement::Constraint,
    time::Timestamp,
    version::Version,
};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsState {
    pub zones: BTreeMap<String, DnsZone>,
    /// Each name is in one of the zones.
    pub addresses: BTreeMap<String, Arc<PublicAddress>>,
    /// A record is here before it is written, so any leader can remove it.
    pub challenges: Vec<(ChallengeRecord, ChallengeUse)>,
}

impl DnsState {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the closest zone that contains the name.
    #[must_use]
    pub fn zone_of(&self, name: &str) -> Option<&DnsZone> {
        self.zones
            .values()
            .filter(|zone| zone.contains(name))
            .max_by_key(|zone| zone.name.len())
    }

    pub(crate) fn zone_with(&self, secret: &str) -> Option<&DnsZone> {
        self.zones.values().find(|zone| zone.credentials == secret)
    }
}

/// A name whose A and AAAA records follow the nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublicAddress {
    /// Changes with every command about the address.
    pub version: Version,
    /// Changes when a user adds the address or its zone.
    pub spec_version: Version,
    pub spec: AddressSpec,
    pub status: AddressStatus,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressSpec {
    pub ttl: Duration,
    pub constraints: Vec<Constraint>,
    pub skips_check: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressStatus {
    /// `None` until the leader's first pass after a change of the spec.
    pub health: Option<BTreeMap<IpAddr, IpHealth>>,
    /// As the provider has last listed them.
    pub records: BTreeSet<IpAddr>,
    /// The values that the cluster may remove: it has adopted or written them, or is about to write them.
    pub claimed: BTreeSet<IpAddr>,
    /// The owner records of other clusters that it may replace.
    pub former_owners: BTreeSet<String>,
    /// The records have been written since the last change of the spec.
    pub is_written: bool,
    /// The highest TTL with which the DNS servers have last served the records.
    pub served_ttl: Duration,
    /// Until this time, resolvers may have the records with an earlier, higher TTL.
    pub former_ttl_ends: Timestamp,
    /// Removed values that resolvers may still have.
    pub cached_until: BTreeMap<IpAddr, Timestamp>,
    pub fault: Option<AddressFault>,
    pub stale: Option<StaleServer>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AddressFault {
    Provider(String),
    /// Has the value of its owner record.
    OtherOwner(String),
}

/// A DNS server whose records differ from the provider's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaleServer {
    pub name: String,
    pub since: Timestamp,
    /// The removed values that any server still has.
    #[serde(default)]
    pub lingering: BTreeSet<IpAddr>,
}

/// A TXT record for DNS-01.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChallengeRecord {
    pub zone: String,
    pub name: String,
    pub value: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChallengeUse {
    pub host: String,
    pub order_url: String,
}
