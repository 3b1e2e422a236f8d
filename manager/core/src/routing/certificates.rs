//! Decides where each host's certificate comes from, and when the leader has to act for it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use muster_types::{
    problem::{Problem, ProblemCause},
    route::{self, TlsMode, table::RouteTable},
    time::Timestamp,
};

use crate::state::{CertificateIssuer, ManagedCertificate, Routing, State, StoredCertificate};

/// Delays in minutes after failed attempts. The last one repeats. Let's Encrypt allows five failed
/// validations in an hour.
const BACKOFF: [u64; 10] = [1, 1, 10, 30, 60, 60, 60, 60, 60, 360];
/// An added certificate is a problem for this long before it expires, or for the last third of its life.
const EXPIRY_NOTICE: Duration = Duration::from_hours(14 * 24);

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
    pub issuer: CertificateIssuer,
    /// The certificate that nodes serve.
    pub present: Option<&'a StoredCertificate>,
}

/// Returns the hosts that have TLS. An added certificate takes precedence, but a wildcard not over a named issuer.
#[must_use]
pub fn needs<'a>(
    routing: &'a Routing,
    table: &'a RouteTable,
) -> BTreeMap<&'a str, CertificateNeed<'a>> {
    let mut hosts: BTreeMap<&str, (TlsMode, &str)> = BTreeMap::new();
    for service in table.services.values() {
        for rule in service
            .rules
            .iter()
            .filter(|rule| rule.tls != TlsMode::Off && !rule.host.is_empty())
        {
            let (mode, _) = hosts.entry(&rule.host).or_insert((rule.tls, &service.name));
            *mode = rule.tls.max(*mode);
        }
    }
    let own = own_by_name(routing);
    hosts
        .into_iter()
        .map(|(host, (mode, service))| {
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
            let issuer = if added.is_some() {
                CertificateIssuer::Own
            } else if mode == TlsMode::Local || mode == TlsMode::Auto && route::is_private(host) {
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
                    present: added.or_else(|| routing.managed.get(host)?.issued.as_ref()),
                },
            )
        })
        .collect()
}

/// Returns the time of the next order. The error says why there will be none.
fn next_attempt(
    routing: &Routing,
    host: &str,
    issuer: &CertificateIssuer,
    row: &ManagedCertificate,
) -> Result<Timestamp, ProblemCause> {
    if matches!(issuer, CertificateIssuer::Acme { .. }) {
        if host.starts_with('*') {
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
    Order,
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
    let (mut needs, mut due) = (needs(routing, table), Vec::new());
    needs.retain(|_, need| need.issuer != CertificateIssuer::Own);
    for (host, need) in &needs {
        let row = routing.managed.get(*host).cloned().unwrap_or_default();
        let Ok(at) = next_attempt(routing, host, &need.issuer, &row) else {
            continue;
        };
        let work = match (at <= now, need.issuer == CertificateIssuer::Local) {
            (true, true) => CertificateWork::SignLocally,
            (true, false) => CertificateWork::Order,
            (false, false) if row.backoff.is_none() && row.check_at <= now => {
                CertificateWork::CheckRenewal
            }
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
        (
            self.issued,
            self.check_at,
            self.order,
            self.failures,
            self.backoff,
        ) = (Some(issued), now, None, 0, None);
    }

    /// After a failed validation, the other challenge has its turn: the first time at once.
    pub fn fail(
        &mut self,
        error: String,
        is_validation: bool,
        retry_after: Duration,
        now: Timestamp,
    ) {
        let minutes = if is_validation && self.failures == 0 {
            0
        } else {
            BACKOFF[(self.failures as usize).min(BACKOFF.len() - 1)]
        };
        self.backoff = Some((error, now + Duration::from_mins(minutes).max(retry_after)));
        self.failures = self.failures.saturating_add(1);
        self.prefers_alpn ^= is_validation;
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
        if let Some(own) = need
            .present
            .filter(|_| need.issuer == CertificateIssuer::Own)
        {
            let name = own.names.first().map_or("", String::as_str);
            let status = all.entry((name, true)).or_insert_with(|| own.into());
            status.hosts.push(host.to_owned());
            let is_expiring = own.not_after <= now + EXPIRY_NOTICE && own.last_third() <= now;
            status.problem = is_expiring.then(|| {
                problem(ProblemCause::OwnCertificateExpires {
                    route: name.to_owned(),
                    expires_at: own.not_after,
                })
            });
            continue;
        }
        let row = routing.managed.get(host).cloned().unwrap_or_default();
        let next = next_attempt(routing, host, &need.issuer, &row);
        let failure = row
            .backoff
            .clone()
            .map(|(detail, retry_at)| ProblemCause::OrderFailed {
                route: host.to_owned(),
                detail,
                retry_at,
            });
        all.insert(
            (host, false),
            CertificateStatus {
                names: vec![host.to_owned()],
                expires_at: need.present.map(|present| present.not_after),
                next_attempt_at: next.as_ref().ok().map(|at| now.max(*at)),
                hosts: vec![host.to_owned()],
                addresses: row.addresses.clone(),
                problem: next.err().or(failure).map(problem),
                issuer: need.issuer,
            },
        );
    }
    all.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_validations_alternate_and_stay_within_the_hourly_limit() {
        let (mut row, mut now, mut attempts) =
            (ManagedCertificate::default(), Timestamp::EPOCH, Vec::new());
        for _ in 0..6 {
            attempts.push((now.millis() / 60_000, row.prefers_alpn));
            row.fail(String::new(), true, Duration::ZERO, now);
            now = row.backoff.as_ref().unwrap().1;
        }
        assert_eq!(
            attempts,
            [
                (0, false),
                (0, true),
                (1, false),
                (11, true),
                (41, false),
                (101, true)
            ]
        );
        row.fail(String::new(), false, Duration::from_hours(30), now);
        assert_eq!(row.backoff.unwrap().1, now + Duration::from_hours(30));
    }
}
