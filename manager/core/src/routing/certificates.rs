//! Decides where each host's certificate comes from, and when the leader has to act for it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use muster_types::{
    problem::{Problem, ProblemCause},
    route::{self, TlsMode, table::RouteTable},
    time::Timestamp,
};

use crate::state::{CertificateIssuer, ManagedCertificate, Routing, State, StoredCertificate};

/// Delays in minutes after failed attempts. The last one repeats. Let's Encrypt allows five failed
/// validations at once and another every 12 minutes, and an attempt can have two.
const BACKOFF: [u64; 9] = [1, 15, 30, 60, 60, 60, 60, 60, 360];
/// An added certificate needs a successor for this long before it expires, or for the last third of its life.
const EXPIRY_NOTICE: Duration = Duration::from_hours(14 * 24);
/// A public successor takes over this long before the expiry, because the clocks of clients differ.
const HANDOVER_MAX: Duration = Duration::from_hours(24);

/// Returns the added certificate for each name. Of several, the one that is valid longest counts.
#[must_use]
pub fn own_by_name(routing: &Routing) -> BTreeMap<&str, &StoredCertificate> {
    let mut own: Vec<_> = routing.own.values().collect();
    own.sort_by_key(|certificate| certificate.not_after);
    let all: BTreeMap<_, _> = own
        .into_iter()
        .flat_map(|one| one.names.iter().map(move |name| (name.as_str(), &**one)))
        .collect();
    let wildcard = |name| all.get(route::wildcard_of(name)?.as_str());
    all.iter()
        .map(|(name, exact)| {
            (
                *name,
                *wildcard(name)
                    .filter(|wild| wild.not_after > exact.not_after)
                    .unwrap_or(exact),
            )
        })
        .collect()
}

#[derive(Clone, Debug)]
pub struct CertificateNeed<'a> {
    /// One of the services with a route for the host.
    service: &'a str,
    mode: TlsMode,
    /// The source of the host's automatic certificate.
    pub issuer: CertificateIssuer,
    pub own: Option<&'a StoredCertificate>,
    /// An order has to use DNS-01.
    needs_dns: bool,
    row: Option<&'a Arc<ManagedCertificate>>,
}

impl<'a> CertificateNeed<'a> {
    /// Leaves out the local certificate that stands in for the first one of an ACME authority.
    #[must_use]
    pub fn automatic(&self) -> Option<&'a StoredCertificate> {
        let issued = self.row?.issued.as_ref();
        issued.filter(|issued| {
            issued.issuer != CertificateIssuer::Local || self.issuer == CertificateIssuer::Local
        })
    }

    /// Returns the automatic certificate that outlasts the added one, and when it takes over.
    fn successor(&self) -> Option<(Timestamp, &'a StoredCertificate)> {
        let own = self.own?;
        let next = self.automatic()?;
        let lifetime = own.not_after.since(own.not_before);
        let lead = if next.issuer == CertificateIssuer::Local {
            Duration::ZERO
        } else {
            HANDOVER_MAX.min(lifetime / 10)
        };
        (own.not_after < next.not_after).then_some((own.not_before + (lifetime - lead), next))
    }

    /// Returns the end of the host's last certificate, without a successor that clients may not trust.
    #[must_use]
    pub fn expires_at(&self) -> Option<Timestamp> {
        let automatic = self
            .automatic()
            .filter(|_| self.own.is_none() || self.trusts_issuer());
        self.own
            .into_iter()
            .chain(automatic)
            .map(|one| one.not_after)
            .max()
    }

    #[must_use]
    pub fn served_at(&self, now: Timestamp) -> Option<&'a StoredCertificate> {
        let next = self.successor().filter(|(at, _)| *at <= now);
        next.map(|(_, next)| next).or(self.own).or(self.automatic())
    }

    #[must_use]
    pub fn is_ordered_by_dns(&self) -> bool {
        self.needs_dns && self.issuer != CertificateIssuer::Local
    }

    /// Returns whether the removal of a valid added certificate would leave a gap until the end of an order.
    #[must_use]
    pub fn lacks_successor(&self, now: Timestamp) -> bool {
        let is_valid = |one: &StoredCertificate| now < one.not_after;
        self.issuer != CertificateIssuer::Local
            && self.own.is_some_and(is_valid)
            && !self.automatic().is_some_and(is_valid)
    }

    fn trusts_issuer(&self) -> bool {
        self.issuer != CertificateIssuer::Local || self.mode == TlsMode::Local
    }

    fn wants_automatic(&self, now: Timestamp) -> bool {
        let is_requested = self
            .row
            .is_some_and(|row| row.renew_at == Timestamp::EPOCH && row.backoff.is_none());
        is_requested
            || self.mode == TlsMode::Acme
            || self.own.is_none_or(|own| own.is_expiring(now))
    }

    /// Returns why the host can get no automatic certificate.
    #[must_use]
    pub fn obstacle(&self, state: &State, host: &str) -> Option<Problem> {
        let cause =
            next_attempt(state.routing(), host, self, &ManagedCertificate::default()).err()?;
        Some(super::of_service(state, self.service, cause))
    }
}

/// A certificate, and the one that takes over at some time.
pub type CertificateSequence<'a> = (
    &'a StoredCertificate,
    Option<(Timestamp, &'a StoredCertificate)>,
);

/// Returns what nodes serve for each host or wildcard.
#[must_use]
pub fn served<'a>(
    routing: &'a Routing,
    table: &'a RouteTable,
) -> BTreeMap<&'a str, CertificateSequence<'a>> {
    let own = own_by_name(routing);
    let mut all: BTreeMap<_, _> = own
        .iter()
        .map(|(name, own)| (*name, (*own, None)))
        .collect();
    for (host, need) in needs(routing, table) {
        let has_wildcard =
            route::wildcard_of(host).is_some_and(|name| own.contains_key(name.as_str()));
        let stand_in = || need.row.filter(|_| !has_wildcard)?.issued.as_ref();
        let sequence = match need.own {
            Some(own) => need.successor().map(|next| (own, Some(next))),
            None => need.automatic().or_else(stand_in).map(|one| (one, None)),
        };
        all.extend(sequence.map(|sequence| (host, sequence)));
    }
    all
}

/// Returns the hosts that have TLS. An added certificate takes precedence, but a wildcard not over a named issuer.
#[must_use]
pub fn needs<'a>(
    routing: &'a Routing,
    table: &'a RouteTable,
) -> BTreeMap<&'a str, CertificateNeed<'a>> {
    let mut hosts: BTreeMap<&str, (TlsMode, &str, bool)> = BTreeMap::new();
    for service in table.services.values() {
        for rule in service
            .rules
            .iter()
            .filter(|rule| rule.tls != TlsMode::Off && !rule.host.is_empty())
        {
            let (mode, _, needs_dns) = hosts.entry(&rule.host).or_insert((
                rule.tls,
                &service.name,
                rule.host.starts_with('*'),
            ));
            *mode = rule.tls.max(*mode);
            *needs_dns |= rule.dns_challenge;
        }
    }
    let own = own_by_name(routing);
    hosts
        .into_iter()
        .map(|(host, (mode, service, needs_dns))| {
            let added = own
                .get(host)
                .or_else(|| {
                    own.get(
                        route::wildcard_of(host)
                            .filter(|_| mode == TlsMode::Auto)?
                            .as_str(),
                    )
                })
                .copied();
            let issuer =
                if mode == TlsMode::Local || mode == TlsMode::Auto && route::is_private(host) {
                    CertificateIssuer::Local
                } else {
                    CertificateIssuer::Acme {
                        directory: routing.settings.acme.directory.clone(),
                    }
                };
            (
                host,
                CertificateNeed {
                    service,
                    issuer,
                    mode,
                    own: added,
                    needs_dns,
                    row: routing.managed.get(host),
                },
            )
        })
        .collect()
}

/// Returns the time of the next order. The error says why there will be none.
fn next_attempt(
    routing: &Routing,
    host: &str,
    CertificateNeed {
        issuer, needs_dns, ..
    }: &CertificateNeed<'_>,
    row: &ManagedCertificate,
) -> Result<Timestamp, ProblemCause> {
    if matches!(issuer, CertificateIssuer::Acme { .. }) {
        // A CNAME record may lead the challenge into any zone.
        let is_paused = routing
            .dns
            .zone_of(host)
            .is_some_and(|zone| zone.is_inherited);
        if *needs_dns && (is_paused || routing.dns.zones.values().all(|zone| zone.is_inherited)) {
            return Err(ProblemCause::WildcardNotCertified {
                route: host.to_owned(),
            });
        }
        if routing.settings.acme.email.is_empty() {
            return Err(ProblemCause::AcmeNotConfigured {
                route: host.to_owned(),
            });
        }
        if let Some((_, retry_at)) = row.backoff {
            return Ok(retry_at);
        }
    }
    let is_settled = row.backoff.is_none()
        && row
            .issued
            .as_ref()
            .is_some_and(|issued| issued.issuer == *issuer);
    Ok(if is_settled {
        row.renew_at
    } else {
        Timestamp::EPOCH
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateWork {
    SignLocally,
    /// A CDN passes the challenge on only after a handshake.
    SignStandIn,
    /// After a failed validation, other addresses of the name are a reason for another attempt.
    CheckAddresses,
    Order,
    OrderByDns,
    CheckRenewal,
    Forget,
}

/// Returns the work that is due. The certificate of a removed route stays until it expires, because orders are limited.
#[must_use]
pub fn due(
    routing: &Routing,
    table: &RouteTable,
    now: Timestamp,
) -> Vec<(CertificateWork, String, Arc<ManagedCertificate>)> {
    let needs = needs(routing, table);
    let mut due = Vec::new();
    for (host, need) in needs.iter().filter(|(_, need)| need.wants_automatic(now)) {
        let row = need.row.cloned().unwrap_or_default();
        if need.issuer != CertificateIssuer::Local
            && need.own.or(need.automatic()).is_none()
            && row
                .issued
                .as_ref()
                .is_none_or(|stand_in| stand_in.last_third() <= now || stand_in.is_premature(now))
        {
            due.push((CertificateWork::SignStandIn, (*host).to_owned(), row));
            continue;
        }
        let Ok(at) = next_attempt(routing, host, need, &row) else {
            continue;
        };
        let is_premature = row
            .issued
            .as_ref()
            .is_some_and(|issued| issued.is_premature(now));
        let is_due = at <= now || is_premature && need.issuer == CertificateIssuer::Local;
        let work = match (is_due, need.issuer == CertificateIssuer::Local) {
            (true, true) => CertificateWork::SignLocally,
            (true, false) if need.needs_dns => CertificateWork::OrderByDns,
            (true, false) => CertificateWork::Order,
            (false, false) if row.backoff.is_none() && row.check_at <= now => {
                CertificateWork::CheckRenewal
            }
            (false, false) if row.check_at <= now => CertificateWork::CheckAddresses,
            (false, _) => continue,
        };
        due.push((work, (*host).to_owned(), row));
    }
    for (host, row) in routing
        .managed
        .iter()
        .filter(|(host, _)| !needs.contains_key(host.as_str()))
    {
        let is_valuable = row.issued.as_ref().is_some_and(|issued| {
            issued.issuer != CertificateIssuer::Local && now < issued.not_after
        });
        if !is_valuable
            && row
                .backoff
                .as_ref()
                .is_none_or(|(_, retry_at)| *retry_at <= now)
        {
            due.push((CertificateWork::Forget, host.clone(), Arc::clone(row)));
        }
    }
    due
}

impl StoredCertificate {
    /// Returns whether a leader whose clock was ahead has signed it. The dates of other authorities are right.
    fn is_premature(&self, now: Timestamp) -> bool {
        self.issuer == CertificateIssuer::Local
            && (Timestamp::EARLIEST_PLAUSIBLE..self.not_before).contains(&now)
    }

    fn is_expiring(&self, now: Timestamp) -> bool {
        self.not_after <= now + EXPIRY_NOTICE && self.last_third() <= now
    }

    /// Returns the time at which a third of the lifetime is left.
    fn last_third(&self) -> Timestamp {
        self.not_before + self.not_after.since(self.not_before) / 3 * 2
    }
}

impl ManagedCertificate {
    pub fn succeed(&mut self, issued: StoredCertificate, now: Timestamp) {
        // An authority that backdates must not cause one order after another.
        self.renew_at = issued
            .last_third()
            .max(now + issued.not_after.since(now) / 2);
        self.issued = Some(issued);
        self.check_at = now;
        self.order = None;
        self.failures = 0;
        self.backoff = None;
    }

    pub fn fail(
        &mut self,
        error: String,
        is_validation: bool,
        retry_after: Duration,
        now: Timestamp,
    ) {
        let minutes = BACKOFF[(self.failures as usize).min(BACKOFF.len() - 1)];
        let retry_at = now + Duration::from_mins(minutes).max(retry_after);
        self.backoff = Some((error, retry_at));
        self.check_at = if is_validation { now } else { retry_at };
        self.failures = self.failures.saturating_add(1);
        // The order itself may be what fails.
        self.order.take_if(|_| self.failures.is_multiple_of(3));
    }
}

#[derive(Clone, Debug)]
pub struct CertificateStatus {
    pub names: Vec<String>,
    pub issuer: CertificateIssuer,
    pub expires_at: Option<Timestamp>,
    pub next_attempt_at: Option<Timestamp>,
    /// The hosts of routes that use the certificate.
    pub hosts: Vec<String>,
    pub addresses: Vec<String>,
    pub problem: Option<Problem>,
    /// The cluster does not need it yet, so its problem is none of the cluster.
    pub is_optional: bool,
}

impl From<&StoredCertificate> for CertificateStatus {
    fn from(stored: &StoredCertificate) -> Self {
        Self {
            names: stored.names.clone(),
            issuer: stored.issuer.clone(),
            expires_at: Some(stored.not_after),
            next_attempt_at: None,
            hosts: Vec::new(),
            addresses: Vec::new(),
            problem: None,
            is_optional: false,
        }
    }
}

/// Returns the certificates that the cluster has or needs, in order of name.
#[must_use]
pub fn statuses(state: &State, table: &RouteTable, now: Timestamp) -> Vec<CertificateStatus> {
    let routing = state.routing();
    // By name, and by whether a user has added it.
    let mut all: BTreeMap<(&str, bool), CertificateStatus> = BTreeMap::new();
    all.extend(
        routing
            .own
            .iter()
            .map(|(name, own)| ((name.as_str(), true), (&**own).into())),
    );
    all.extend(
        routing
            .managed
            .iter()
            .filter_map(|(host, row)| Some(((host.as_str(), false), row.issued.as_ref()?.into()))),
    );
    for (host, need) in needs(routing, table) {
        let problem = |cause| super::of_service(state, need.service, cause);
        let is_used = need.own.is_none() || need.successor().is_some_and(|(at, _)| at <= now);
        if let Some(own) = need.own {
            let name = own.names.first().map_or("", String::as_str);
            let status = all.entry((name, true)).or_insert_with(|| own.into());
            status.hosts.extend((!is_used).then(|| host.to_owned()));
            if own.is_expiring(now) && need.expires_at() == Some(own.not_after) {
                status.problem = Some(problem(ProblemCause::OwnCertificateExpires {
                    route: name.to_owned(),
                    expires_at: own.not_after,
                }));
            }
        }
        let row = need.row.cloned().unwrap_or_default();
        let is_wanted = need.wants_automatic(now);
        let next = next_attempt(routing, host, &need, &row);
        let backoff = row
            .backoff
            .clone()
            .filter(|(_, retry_at)| is_wanted || now < *retry_at);
        if !is_used && (next.is_err() || !is_wanted && backoff.is_none()) {
            if need.automatic().is_none() {
                all.remove(&(host, false));
            }
            continue;
        }
        let failure = backoff.map(|(detail, retry_at)| ProblemCause::OrderFailed {
            route: host.to_owned(),
            detail,
            retry_at,
        });
        all.insert(
            (host, false),
            CertificateStatus {
                names: vec![host.to_owned()],
                expires_at: need.automatic().map(|present| present.not_after),
                next_attempt_at: next
                    .as_ref()
                    .ok()
                    .filter(|_| is_wanted)
                    .map(|at| now.max(*at)),
                hosts: is_used
                    .then(|| host.to_owned())
                    .into_iter()
                    .collect::<Vec<_>>(),
                addresses: row.addresses.clone(),
                problem: next.err().or(failure).map(problem),
                is_optional: !is_wanted,
                issuer: need.issuer,
            },
        );
    }
    all.into_values().collect()
}

#[cfg(test)]
mod tests;
