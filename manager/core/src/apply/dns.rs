//! Applies the commands about DNS zones and their records.

use std::{collections::BTreeMap, sync::Arc};

use muster_types::{
    dns::DnsZone,
    event::{Action, Event, EventSubject},
    file::FileKind,
    id::NodeId,
    node::NodeSpec,
};

use super::{EntryStamp, TouchedObjects};
use crate::{
    command::DnsCommand,
    rejection::RoutingError,
    routing::dns::listed,
    state::{PublicAddress, State},
};

/// Maximum number of zones, and of addresses. Each address costs several requests when a node fails.
const NAMES_MAX: usize = 64;

pub(super) fn apply(
    state: &mut State,
    stamp: EntryStamp,
    cluster: EventSubject,
    command: &DnsCommand,
    touched: &mut TouchedObjects,
) -> Result<(), RoutingError> {
    let dns = &mut Arc::make_mut(&mut state.routing).dns;
    match command {
        DnsCommand::PutZone(zone) => put_zone(state, stamp, zone)?,
        DnsCommand::RemoveZone(name) => {
            let is_inside =
                |address: &&String| dns.zone_of(address).is_some_and(|zone| zone.name == *name);
            if let Some(address) = dns.addresses.keys().find(is_inside) {
                return Err(RoutingError::ZoneInUse {
                    zone: name.clone(),
                    address: address.clone(),
                });
            }
            dns.zones
                .remove(name)
                .ok_or_else(|| RoutingError::NoZone(name.clone()))?;
            dns.challenges.retain(|(record, _)| record.zone != *name);
        }
        DnsCommand::PutAddress {
            name,
            spec,
            adopted,
            former_owners,
        } => {
            dns.zone_of(name)
                .ok_or_else(|| RoutingError::OutsideOfZones(name.clone()))?;
            check_room(&dns.addresses, name)?;
            let row = Arc::make_mut(dns.addresses.entry(name.clone()).or_default());
            if row.status.served_ttl.is_zero()
                && !row.status.records.is_empty()
                && spec.ttl < row.spec.ttl
            {
                // No DNS server has responded, so none will report the former TTL.
                row.status.served_ttl = row.spec.ttl;
            }
            row.spec = spec.clone();
            row.status.claimed.extend(adopted);
            row.status
                .former_owners
                .extend(former_owners.iter().cloned());
            start_anew(row, stamp);
        }
        DnsCommand::RemoveAddress(name) => {
            dns.addresses
                .remove(name)
                .ok_or_else(|| RoutingError::NoAddress(name.clone()))?;
        }
        DnsCommand::NoteAddress {
            name,
            version,
            status,
        } => {
            let row = dns
                .addresses
                .get_mut(name)
                .filter(|row| row.version == *version);
            let row = Arc::make_mut(row.ok_or(RoutingError::Changed)?);
            if row.status.records != status.records {
                touched.events.push(
                    Event::new(cluster, Action::Update, name)
                        .with("records", listed(&status.records)),
                );
            }
            row.version = stamp.version();
            row.status = *status.clone();
        }
        DnsCommand::PutChallenge(record, user) => {
            dns.zones
                .get(&record.zone)
                .ok_or_else(|| RoutingError::NoZone(record.zone.clone()))?;
            dns.challenges.retain(|(other, _)| other != record);
            dns.challenges.push((record.clone(), user.clone()));
        }
        DnsCommand::ForgetChallenge(record) => dns.challenges.retain(|(other, _)| other != record),
    }
    Ok(())
}

fn check_room<T>(known: &BTreeMap<String, T>, name: &str) -> Result<(), RoutingError> {
    let has_room = known.len() < NAMES_MAX || known.contains_key(name);
    has_room
        .then_some(())
        .ok_or(RoutingError::TooManyDnsNames(NAMES_MAX))
}

fn start_anew(row: &mut PublicAddress, stamp: EntryStamp) {
    row.version = stamp.version();
    row.spec_version = stamp.version();
    let status = &mut row.status;
    status.health = None;
    status.is_written = false;
    status.fault = None;
    status.stale = None;
}

fn put_zone(state: &mut State, stamp: EntryStamp, zone: &DnsZone) -> Result<(), RoutingError> {
    state
        .file_named(FileKind::Secret, &zone.credentials)
        .ok_or_else(|| RoutingError::NoZoneSecret(zone.credentials.clone()))?;
    let routing = Arc::make_mut(&mut state.routing);
    check_room(&routing.dns.zones, &zone.name)?;
    routing.dns.zones.insert(zone.name.clone(), zone.clone());
    for (_, row) in routing
        .dns
        .addresses
        .iter_mut()
        .filter(|(name, _)| zone.contains(name))
    {
        start_anew(Arc::make_mut(row), stamp);
    }
    // The change may be the fix for failed orders.
    for row in routing
        .managed
        .values_mut()
        .filter(|row| row.backoff.is_some())
        .map(Arc::make_mut)
    {
        row.version = stamp.version();
        row.backoff = None;
    }
    Ok(())
}

pub(super) fn check_public_ips(
    state: &State,
    id: NodeId,
    spec: &NodeSpec,
) -> Result<(), RoutingError> {
    for ip in &spec.public_ips {
        if let Some(other) = state
            .nodes()
            .find(|other| other.id != id && other.spec.public_ips.contains(ip))
        {
            return Err(RoutingError::PublicIpTaken {
                ip: ip.to_string(),
                node: other
                    .description
                    .as_ref()
                    .map_or_else(|| other.id.to_string(), |host| host.hostname.clone()),
            });
        }
    }
    Ok(())
}
