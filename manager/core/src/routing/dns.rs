//! Decides which records an address should have, and what its state means for users.
//!
//! Invariants: a value is removed only while another one leads to a node that is alive, and never if somebody else
//! has made it. Without knowledge of a node, its records stay as they are.

mod health;
mod report;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use muster_types::{dns::IpHealth, node::Node, show, time::Timestamp};

pub(crate) use self::report::remaining_on;
pub use self::{
    health::{HealthTracker, ProbeResult},
    report::{is_pending, problems_of, zone_problem},
};
use crate::{
    services::constraints,
    state::{AddressSpec, AddressStatus, ChallengeRecord, PublicAddress, StaleServer, State},
};

/// Start of the TXT value that names the cluster which keeps an address.
pub const OWNER_PREFIX: &str = "muster-cluster=";
/// Maximum number of values in a message.
const VALUES_SHOWN_MAX: usize = 8;

pub fn listed<T: ToString>(values: impl IntoIterator<Item = T>) -> String {
    show::listed(
        &values
            .into_iter()
            .map(|value| value.to_string())
            .collect::<Vec<_>>(),
        VALUES_SHOWN_MAX,
    )
}

#[must_use]
pub fn owner_name(address: &str) -> String {
    format!("_muster.{address}")
}

/// A restored cluster has the id of its original, and a later incarnation.
#[must_use]
pub fn owner_value(state: &State) -> String {
    let value = state
        .cluster()
        .map(|cluster| format!("{OWNER_PREFIX}{}/{}", cluster.id, cluster.incarnation));
    value.unwrap_or_default()
}

/// Returns whether the owner `own` is `other`, or a successor of it.
#[must_use]
pub fn succeeds(own: &str, other: &str) -> bool {
    let [own, other] = [own, other].map(|value| {
        let (cluster, incarnation) = value.split_once('/')?;
        Some((cluster, incarnation.parse::<u64>().ok()?))
    });
    own.zip(other)
        .is_some_and(|(own, other)| own.0 == other.0 && own.1 >= other.1)
}

pub(crate) fn set_inherited(state: &mut State, is_inherited: bool) {
    for zone in Arc::make_mut(&mut state.routing).dns.zones.values_mut() {
        zone.is_inherited = is_inherited;
    }
}

/// Returns the addresses whose records the cluster may change.
pub fn active(state: &State) -> impl Iterator<Item = (&String, &Arc<PublicAddress>)> {
    let dns = &state.routing().dns;
    dns.addresses
        .iter()
        .filter(|(name, _)| dns.zone_of(name).is_some_and(|zone| !zone.is_inherited))
}

/// Returns the public IPs of the nodes that meet the constraints.
pub fn candidates<'a>(
    state: &'a State,
    spec: &'a AddressSpec,
) -> impl Iterator<Item = (IpAddr, &'a Node)> {
    state
        .nodes()
        .flat_map(|node| node.spec.public_ips.iter().map(move |ip| (*ip, node)))
        .filter(|(_, node)| {
            spec.constraints
                .iter()
                .all(|constraint| constraints::is_met(constraint, node))
        })
}

/// Returns the records whose orders have ended.
pub fn obsolete_challenges(state: &State) -> impl Iterator<Item = &ChallengeRecord> {
    let routing = state.routing();
    routing.dns.challenges.iter().filter_map(|(record, user)| {
        let order = routing
            .managed
            .get(&user.host)
            .and_then(|row| row.order.as_ref());
        let is_used = order.is_some_and(|order| order.url == user.order_url);
        (!is_used && !routing.dns.zones.get(&record.zone)?.is_inherited).then_some(record)
    })
}

impl AddressStatus {
    fn each(&self) -> impl Iterator<Item = (IpAddr, IpHealth)> {
        self.health
            .iter()
            .flatten()
            .map(|(ip, health)| (*ip, *health))
    }

    /// Returns the records that the cluster may remove.
    #[must_use]
    pub fn own(&self) -> BTreeSet<IpAddr> {
        let known = self
            .claimed
            .iter()
            .copied()
            .chain(self.each().map(|(ip, _)| ip));
        known.filter(|ip| self.records.contains(ip)).collect()
    }

    fn alive(&self) -> BTreeSet<IpAddr> {
        let alive = self.each().filter(|(ip, health)| match health {
            IpHealth::Serving => true,
            IpHealth::Returning | IpHealth::DaemonAway | IpHealth::Unconfirmed => {
                self.records.contains(ip)
            }
            IpHealth::Checking
            | IpHealth::Down
            | IpHealth::Unreachable
            | IpHealth::Unhealthy
            | IpHealth::ShuttingDown
            | IpHealth::Drained => false,
        });
        alive.map(|(ip, _)| ip).collect()
    }

    /// Many clients have no IPv6, so it cannot take the place of the last A record.
    fn lacks_ipv4(&self) -> bool {
        self.own().iter().any(IpAddr::is_ipv4) && !self.alive().iter().any(IpAddr::is_ipv4)
    }

    /// Returns the own records that can go if these addresses take their clients.
    fn replaced_by(&self, alive: &BTreeSet<IpAddr>) -> BTreeSet<IpAddr> {
        let health = |ip: &IpAddr| self.health.as_ref()?.get(ip).copied();
        let mut old = &self.own() - alive;
        old.retain(|ip| {
            // A drained node and an adopted value may still work, so their successor has to pass its check.
            let may_work = matches!(health(ip), None | Some(IpHealth::Drained));
            let mut successors = alive.iter().filter(|next| next.is_ipv4() || ip.is_ipv6());
            health(ip) != Some(IpHealth::Checking)
                && successors.any(|next| !may_work || health(next) != Some(IpHealth::Unconfirmed))
        });
        old
    }

    /// Returns what should replace [`Self::own`]. `None` if no node is known to be alive.
    #[must_use]
    pub fn wanted(&self) -> Option<BTreeSet<IpAddr>> {
        let alive = Some(self.alive()).filter(|alive| !alive.is_empty())?;
        Some(&(&self.own() - &self.replaced_by(&alive)) | &alive)
    }

    /// Returns the records whose successors the provider lists already.
    #[must_use]
    pub fn removable(&self) -> BTreeSet<IpAddr> {
        self.replaced_by(&(&self.alive() & &self.records))
    }
}

impl PublicAddress {
    fn cache(&mut self, ips: BTreeSet<IpAddr>, now: Timestamp) {
        let until = self
            .status
            .former_ttl_ends
            .max(now + self.spec.ttl.max(self.status.served_ttl));
        for ip in ips {
            let known = self.status.cached_until.entry(ip).or_default();
            *known = until.max(*known);
        }
    }

    /// Takes what the provider lists.
    pub fn note_records(&mut self, records: BTreeSet<IpAddr>, now: Timestamp) {
        self.cache(&self.status.claimed - &records, now);
        self.status
            .cached_until
            .retain(|ip, _| !records.contains(ip));
        self.status.records = records;
        self.status.claimed = self.status.own();
    }

    /// Takes the values and TTLs of each DNS server that has responded.
    pub fn note_served(
        &mut self,
        servers: &BTreeMap<String, BTreeMap<IpAddr, Duration>>,
        now: Timestamp,
    ) {
        let before = self.status.stale.clone();
        let status = &mut self.status;
        let own = servers
            .values()
            .flatten()
            .filter(|(ip, _)| status.claimed.contains(ip));
        if let Some(ttl) = own.map(|(_, ttl)| *ttl).max() {
            if ttl < status.served_ttl {
                status.former_ttl_ends = status.former_ttl_ends.max(now + status.served_ttl);
            }
            status.served_ttl = ttl;
        }
        if !servers.is_empty() {
            let since = status.stale.as_ref().map_or(now, |stale| stale.since);
            let stale = servers
                .iter()
                .find(|(_, values)| values.keys().ne(&status.records));
            status.stale = stale.map(|(name, _)| StaleServer {
                name: name.clone(),
                since,
                lingering: servers
                    .values()
                    .flat_map(BTreeMap::keys)
                    .filter(|ip| status.cached_until.contains_key(ip))
                    .copied()
                    .collect(),
            });
        }
        let mut lingering: BTreeSet<_> = before
            .iter()
            .chain(&status.stale)
            .flat_map(|stale| &stale.lingering)
            .copied()
            .collect();
        lingering.retain(|ip| status.cached_until.contains_key(ip));
        self.cache(lingering, now);
        self.status.cached_until.retain(|_, until| now < *until);
    }
}

#[cfg(test)]
mod tests;
