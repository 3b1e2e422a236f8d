//! The calls about DNS zones and addresses. A change is tried at the provider before it enters the state.

use std::{collections::BTreeSet, time::Duration};

use muster_core::{
    command::{DnsCommand, RoutingCommand},
    routing::dns,
    state::{AddressSpec, State},
};
use muster_proto::v1;
use muster_types::{
    consent::{Loss, LossKind},
    dns::{DnsProvider, DnsZone, IpHealth, check_name},
    parse, show,
    time::Timestamp,
};
use tonic::Status;

use super::RoutesApi;
use crate::{
    api::{
        RpcResult,
        handling::{changes, lookup, request::RequestContext},
    },
    leader::routes::{open_zone, open_zone_of},
    status,
};

const TTL_MAX: Duration = Duration::from_hours(24);
const CONSTRAINTS_MAX: usize = 16;
const CONSTRAINT_BYTES_MAX: usize = 1_024;
const TEST_VALUE: &str = "muster-test";

fn failed(error: impl ToString) -> Status {
    Status::failed_precondition(error.to_string())
}

fn read_name(name: &str) -> Result<String, Status> {
    check_name(name).map_err(Status::invalid_argument)
}

fn read_zone(state: &State, wire: v1::DnsZone) -> Result<DnsZone, Status> {
    let provider = DnsProvider::try_from(wire.provider()).map_err(|_| {
        Status::invalid_argument("the leader does not know this provider; upgrade all managers")
    })?;
    if wire.server.is_some() != (provider == DnsProvider::Rfc2136) {
        return Err(Status::invalid_argument(
            "rfc2136 needs the zone's primary server, and no other provider takes one; add or remove --server",
        ));
    }
    let [server, resolver] = [wire.server, wire.resolver].map(|text| {
        let address = text
            .map(|text| parse::address(&text))
            .transpose()
            .map_err(|error| status::malformed(&error));
        address.map(|address| {
            address.map(|address| address.or_port(muster_dns::lookup::PORT).to_string())
        })
    });
    let name = read_name(&wire.name)?;
    // The message leaves the value out, because it may be the key itself.
    if state
        .file_named(muster_types::file::FileKind::Secret, &wire.credentials)
        .is_none()
    {
        return Err(failed(
            "--credentials names no secret; put the key into one with `muster secret create NAME FILE`",
        ));
    }
    let known = &state.routing().dns;
    // A new zone must not take an address out of an inherited one.
    let taken = known
        .addresses
        .keys()
        .filter(|address| **address == name || address.ends_with(&format!(".{name}")));
    let is_inherited = taken
        .filter_map(|address| known.zone_of(address))
        .chain(known.zones.get(&name))
        .any(|zone| zone.is_inherited);
    Ok(DnsZone {
        name,
        provider,
        credentials: wire.credentials,
        server: server?,
        resolver: resolver?,
        is_inherited,
    })
}

fn changed_spec(
    known: Option<&AddressSpec>,
    request: &v1::AddAddressRequest,
    provider: DnsProvider,
) -> Result<AddressSpec, Status> {
    let mut spec = known.cloned().unwrap_or(AddressSpec {
        ttl: provider.ttl_default(),
        ..AddressSpec::default()
    });
    spec.ttl = request.ttl_seconds.map_or(spec.ttl, Duration::from_secs);
    spec.skips_check = request.skips_check.unwrap_or(spec.skips_check);
    if !(provider.ttl_min()..=TTL_MAX).contains(&spec.ttl) {
        let [min, max] = [provider.ttl_min(), TTL_MAX].map(show::duration);
        let provider = provider.as_str();
        return Err(Status::invalid_argument(format!(
            "{provider} takes no such TTL; choose one from {min} to {max}"
        )));
    }
    if let Some(texts) = request.constraints.as_ref().map(|list| &list.constraints) {
        if texts.len() > CONSTRAINTS_MAX
            || texts.iter().any(|text| text.len() > CONSTRAINT_BYTES_MAX)
        {
            return Err(Status::invalid_argument(
                "the constraints are too many or too long; select nodes by one label",
            ));
        }
        let parsed = texts
            .iter()
            .map(|text| parse::constraint(text).map_err(|error| status::malformed(&error)));
        spec.constraints = parsed.collect::<Result<_, _>>()?;
    }
    Ok(spec)
}

impl RoutesApi {
    pub(super) async fn put_zone(
        &self,
        context: RequestContext,
        wire: v1::DnsZone,
    ) -> RpcResult<v1::RoutingChanged> {
        let zone = read_zone(&*self.handle.state().await?, wire)?;
        let command = RoutingCommand::from(DnsCommand::PutZone(zone.clone()));
        let replica = &self.handle.replica;
        let name = dns::owner_name(&zone.name);
        let client = open_zone(replica, &self.handle.route_tables, zone)
            .await
            .map_err(failed)?;
        muster_dns::lookup::check(&client.zone)
            .await
            .map_err(failed)?;
        client.add_text(&name, TEST_VALUE).await.map_err(failed)?;
        let found = client.texts(&name, TEST_VALUE).await;
        client
            .remove_text(&name, TEST_VALUE)
            .await
            .map_err(failed)?;
        if found.map_err(failed)?.is_empty() {
            return Err(failed(client.ignored(&name)));
        }
        self.change_routing(context, command, Vec::new()).await
    }

    pub(super) async fn forget_zone(
        &self,
        context: RequestContext,
        name: &str,
    ) -> RpcResult<v1::RoutingChanged> {
        let name = read_name(name)?;
        let state = self.handle.state().await?;
        let known = &state.routing().dns;
        let table = self.handle.route_table(&state);
        let left = known
            .challenges
            .iter()
            .filter(|(record, _)| record.zone == name);
        let mut warnings: Vec<_> = left
            .map(|(record, _)| format!("the TXT record {} stays; remove it", record.name))
            .collect();
        let mut needs = muster_core::routing::certificates::needs(state.routing(), &table);
        needs.retain(|host, need| {
            need.is_ordered_by_dns() && known.zone_of(host).is_none_or(|zone| zone.name == name)
        });
        let (in_zone, elsewhere): (Vec<&&str>, Vec<&&str>) =
            needs.keys().partition(|host| known.zone_of(host).is_some());
        if !in_zone.is_empty() {
            let description = format!(
                "the certificate for {} cannot be renewed without this zone; remove those routes first",
                dns::listed(in_zone)
            );
            let loss = Loss::new(LossKind::NoCertificate, description);
            warnings.extend(changes::require_consent([loss])?);
        }
        // The name of a challenge can be an alias of one in this zone.
        if !elsewhere.is_empty() {
            let hosts = dns::listed(elsewhere);
            warnings.push(format!(
                "the renewal for {hosts} may need this zone; check it with `muster cert renew HOST`"
            ));
        }
        self.change_routing(context, DnsCommand::RemoveZone(name).into(), warnings)
            .await
    }

    pub(super) async fn put_address(
        &self,
        context: RequestContext,
        request: v1::AddAddressRequest,
    ) -> RpcResult<v1::RoutingChanged> {
        let name = read_name(&request.name)?;
        let state = self.handle.state().await?;
        let client = open_zone_of(&self.handle.replica, &self.handle.route_tables, &name)
            .await
            .map_err(failed)?;
        let known = state
            .routing()
            .dns
            .addresses
            .get(&name)
            .map(|row| &row.spec);
        let spec = changed_spec(known, &request, client.zone.provider)?;
        let warnings = self.review_address(&state, &name, &spec)?;
        let owner_name = dns::owner_name(&name);
        let found = tokio::try_join!(
            client.alias(&name),
            client.ips(&name),
            client.texts(&owner_name, dns::OWNER_PREFIX)
        );
        let (alias, mut adopted, mut former_owners) = found.map_err(failed)?;
        if let Some(target) = alias {
            return Err(failed(format!(
                "{name} is a CNAME for {target}; add another name, and point this one at it"
            )));
        }
        // The zone's servers would never serve the records, so no change could be confirmed.
        if known.is_none() && client.is_proxied(&name).await.map_err(failed)? {
            return Err(failed(format!(
                "{name} is proxied by {}; add another name, and make this one a proxied CNAME to it",
                client.zone.provider.as_str()
            )));
        }
        former_owners.remove(&dns::owner_value(&state));
        if !request.adopt {
            let values: Vec<_> = adopted
                .iter()
                .map(ToString::to_string)
                .chain(former_owners.iter().cloned())
                .collect();
            if known.is_none() && !values.is_empty() {
                let values = dns::listed(values);
                return Err(failed(format!(
                    "{name} is in use ({values}); choose another name, or take it over with --adopt"
                )));
            }
            (adopted, former_owners) = Default::default();
        }
        if !spec.skips_check
            && self.handle.route_table(&state).services.is_empty()
            && (!adopted.is_empty()
                || known.is_none() && client.has_wildcard(&name).await.map_err(failed)?)
        {
            return Err(failed(format!(
                "the cluster has no route, so nothing shows that it can take the clients of {name}; create the \
                 route first, or add --no-check"
            )));
        }
        self.change_routing(
            context,
            DnsCommand::PutAddress {
                name,
                spec,
                adopted,
                former_owners,
            }
            .into(),
            warnings,
        )
        .await
    }

    /// Returns warnings.
    fn review_address(
        &self,
        state: &State,
        name: &str,
        spec: &AddressSpec,
    ) -> Result<Vec<String>, Status> {
        const ADVICE: &str = "run `muster node update --public-addr IP NODE`";
        let node = if spec.constraints.is_empty() {
            "node"
        } else {
            "node that meets the constraints"
        };
        let mut warnings = match dns::candidates(state, spec)
            .map(|(_, node)| node.id)
            .collect::<BTreeSet<_>>()
            .len()
        {
            0 => return Err(failed(format!("no {node} has a public address; {ADVICE}"))),
            1 => vec![format!(
                "only one {node} has a public address, so {name} fails with it; {ADVICE}"
            )],
            _ => Vec::new(),
        };
        if spec.ttl > Duration::from_mins(5) {
            warnings.push(format!(
                "clients may use a dead host for the TTL of {}",
                show::duration(spec.ttl)
            ));
        }
        if !spec.skips_check && self.handle.route_table(state).services.is_empty() {
            warnings.push(
                "the nodes' public addresses are not checked until the cluster has a route"
                    .to_owned(),
            );
        }
        Ok(warnings)
    }

    pub(super) async fn forget_address(
        &self,
        context: RequestContext,
        name: &str,
    ) -> RpcResult<v1::RoutingChanged> {
        let name = read_name(name)?;
        let state = self.handle.state().await?;
        let mut response = self
            .change_routing(
                context,
                DnsCommand::RemoveAddress(name.clone()).into(),
                Vec::new(),
            )
            .await?;
        if dns::active(&state).any(|(other, _)| *other == name) {
            let owner_name = dns::owner_name(&name);
            let own = dns::owner_value(&state);
            let is_unmarked =
                match open_zone_of(&self.handle.replica, &self.handle.route_tables, &name).await {
                    Ok(client) => client.remove_text(&owner_name, &own).await.is_ok(),
                    Err(_) => false,
                };
            let names = if is_unmarked {
                name
            } else {
                format!("{name} and {owner_name}")
            };
            let warning = format!(
                "the records of {names} stay, and no longer follow the nodes; remove them if unused"
            );
            response.get_mut().warnings.push(warning);
        }
        Ok(response)
    }
}

pub(super) fn zones(state: &State) -> v1::ListDnsZonesResponse {
    let zones = state.routing().dns.zones.values().map(|zone| v1::DnsZone {
        name: zone.name.clone(),
        provider: v1::DnsProvider::from(zone.provider).into(),
        credentials: zone.credentials.clone(),
        server: zone.server.clone(),
        resolver: zone.resolver.clone(),
        problem: dns::zone_problem(zone).as_ref().map(Into::into),
    });
    v1::ListDnsZonesResponse {
        zones: zones.collect(),
    }
}

pub(super) fn addresses(state: &State, now: Timestamp) -> v1::ListAddressesResponse {
    let known = &state.routing().dns;
    let addresses = known.addresses.iter().map(|(name, row)| {
        let paused = known.zone_of(name).and_then(dns::zone_problem);
        let candidates = dns::candidates(state, &row.spec)
            .filter(|_| paused.is_none())
            .map(|(ip, node)| {
                let health = row
                    .status
                    .health
                    .as_ref()
                    .and_then(|all| all.get(&ip).copied());
                v1::address_info::Candidate {
                    node: lookup::name(state, node),
                    ip: ip.to_string(),
                    health: v1::IpHealth::from(health.unwrap_or(IpHealth::Checking)).into(),
                }
            });
        v1::AddressInfo {
            name: name.clone(),
            ttl_seconds: row.spec.ttl.as_secs(),
            constraints: row
                .spec
                .constraints
                .iter()
                .map(ToString::to_string)
                .collect(),
            skips_check: row.spec.skips_check,
            records: row.status.records.iter().map(ToString::to_string).collect(),
            candidates: candidates.collect(),
            is_pending: paused.is_none() && dns::is_pending(&row.status, now),
            problems: paused
                .map_or_else(|| dns::problems_of(name, row, now), |one| vec![one])
                .iter()
                .map(Into::into)
                .collect(),
        }
    });
    v1::ListAddressesResponse {
        addresses: addresses.collect(),
    }
}
