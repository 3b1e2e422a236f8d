//! One attempt to get a host's certificate from the ACME authority (RFC 8555). It continues an order in any state.

use std::{collections::BTreeSet, time::Duration};

use instant_acme::{
    AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Error, Identifier,
    NewOrder, Order, OrderStatus,
};
use muster_ca::{
    ClusterKey,
    routes::{self as ca, CertificateError},
};
use muster_core::state::{
    AcmeOrder, CertificateIssuer, ChallengeUse, ManagedCertificate, StoredCertificate,
};
use muster_types::{lock::MutexExt, time::Timestamp};
use rcgen::{CustomExtension, KeyPair};
use tokio::time::{sleep, timeout};

use super::{
    RouteKeeper,
    account::{AuthorityAccess, describe, kind_of, printable},
};

type Result<T> = std::result::Result<T, CertificateError>;

const ATTEMPT_TIMEOUT: Duration = Duration::from_mins(5);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum wait for the nodes to serve a challenge.
const DISTRIBUTION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Some authorities ask for a day while they validate within seconds.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(15);
/// Bounds of the time between two requests for renewal information.
const RENEWAL_CHECK_MIN: Duration = Duration::from_hours(1);
const RENEWAL_CHECK_MAX: Duration = Duration::from_hours(6);
/// Let's Encrypt certifies IP addresses only with this profile.
const ADDRESS_PROFILE: &str = "shortlived";
/// Limit for what the state keeps of an attempt.
const ADDRESSES_MAX: usize = 8;

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct ValidationFailure(String);

pub(super) struct AcmeJob<'a> {
    keeper: &'a RouteKeeper,
    cluster_key: &'a ClusterKey,
    host: &'a str,
    row: &'a mut ManagedCertificate,
    authority: AuthorityAccess<'a>,
    /// The name of the TXT record, if the order uses DNS-01.
    challenge_name: Option<String>,
}

/// The authority may see other addresses, so an order does not depend on them.
pub(super) async fn addresses_of(host: &str) -> Vec<String> {
    let found = timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host((host, 0))).await;
    let sorted: BTreeSet<_> = found
        .into_iter()
        .flatten()
        .flatten()
        .map(|address| address.ip())
        .collect();
    sorted
        .iter()
        .take(ADDRESSES_MAX)
        .map(ToString::to_string)
        .collect()
}

/// A validation can fail before the authority has responded to the request for it. That response then has the
/// validation's error, and only the order's state distinguishes it from a rejected request.
async fn has_failed_validation(order: &mut Order, error: &CertificateError) -> bool {
    let Some(Error::Api(problem)) = error.downcast_ref() else {
        return false;
    };
    if kind_of(problem) == "rateLimited" {
        return false;
    }
    let state = order.refresh().await;
    state.is_ok_and(|state| state.status == OrderStatus::Invalid)
}

impl<'a> AcmeJob<'a> {
    pub(super) fn new(
        keeper: &'a RouteKeeper,
        host: &'a str,
        row: &'a mut ManagedCertificate,
    ) -> Self {
        Self {
            keeper,
            cluster_key: &keeper.tables.cluster_key,
            host,
            row,
            authority: AuthorityAccess::new(keeper),
            challenge_name: None,
        }
    }

    fn now(&self) -> Timestamp {
        self.keeper.platform.clock.now()
    }

    fn issuer(&self) -> CertificateIssuer {
        CertificateIssuer::Acme {
            directory: self.authority.settings.directory.clone(),
        }
    }

    /// Leaves the result in the row. An order stays unless the authority has rejected it.
    pub(super) async fn order(mut self, by_dns: bool) {
        let mut failures = Vec::new();
        let attempt = async {
            if by_dns {
                self.try_dns().await
            } else {
                self.try_challenges(&mut failures).await
            }
        };
        let error = match timeout(ATTEMPT_TIMEOUT, attempt).await {
            Ok(Ok(issued)) => return self.row.succeed(issued, self.keeper.platform.clock.now()),
            Ok(Err(error)) => error,
            Err(_elapsed) => "the authority has not finished the order in time".into(),
        };
        let is_validation = error.is::<ValidationFailure>();
        let mut message = error.to_string();
        match error.downcast_ref() {
            Some(Error::Api(problem)) => {
                message = describe(problem);
                self.row
                    .order
                    .take_if(|_| kind_of(problem) != "rateLimited");
                // If this fails, the next attempt comes here again.
                drop(self.authority.forget_if_unknown(problem).await);
            }
            Some(Error::Json(_)) => {
                message = format!(
                    "{} does not respond like an ACME directory",
                    self.authority.settings.directory
                )
            }
            _ => {}
        }
        failures.push(message);
        message = printable(&failures.join("; "));
        if is_validation {
            let addresses = if self.row.addresses.is_empty() {
                "no address".to_owned()
            } else {
                self.row.addresses.join(", ")
            };
            message = format!(
                "{message}; the name resolves to {addresses}, and each address has to lead to \
                 ports 80 and 443 of a node"
            );
        }
        let retry_after = self.authority.retry_after.locked().attempt;
        let now = self.now();
        self.row.fail(message, is_validation, retry_after, now);
    }

    async fn try_dns(&mut self) -> Result<StoredCertificate> {
        let name = self.keeper.challenge_name(self.host).await?;
        self.challenge_name = Some(name.clone());
        match self.obtain().await {
            Err(error) if error.is::<ValidationFailure>() => {
                self.row.order = None;
                Err(format!(
                    "DNS-01: {error}; the public DNS has to lead {name} to the zone's provider"
                )
                .into())
            }
            result => result,
        }
    }

    /// A failed validation ends its order, so the other challenge gets a new one.
    async fn try_challenges(&mut self, failures: &mut Vec<String>) -> Result<StoredCertificate> {
        self.row.addresses = addresses_of(self.host).await;
        for _ in 0..2 {
            let name = if self.row.prefers_alpn {
                "TLS-ALPN-01"
            } else {
                "HTTP-01"
            };
            match self.obtain().await {
                Err(error) if error.is::<ValidationFailure>() => {
                    failures.push(format!("{name}: {error}"))
                }
                result => return result,
            }
            (self.row.order, self.row.prefers_alpn) = (None, !self.row.prefers_alpn);
        }
        failures.sort();
        Err(ValidationFailure(failures.pop().unwrap_or_default()).into())
    }

    /// Moves the renewal into the window that the authority suggests, if it does (RFC 9773).
    pub(super) async fn check_renewal(self) {
        let response = async {
            Some(
                self.authority
                    .account()
                    .await
                    .ok()?
                    .renewal_info(&self.replaced()?)
                    .await,
            )
        }
        .await;
        let (window, interval) = match response {
            Some(Ok((info, retry_after))) => (Some(info.suggested_window), retry_after),
            Some(Err(Error::Unsupported(_))) => (None, RENEWAL_CHECK_MAX),
            Some(Err(_)) | None => (None, RENEWAL_CHECK_MIN),
        };
        if let Some((window, issued)) = window.zip(self.row.issued.as_ref()) {
            let [start, end] = [window.start, window.end].map(|time| {
                u64::try_from(time.unix_timestamp())
                    .unwrap_or_default()
                    .saturating_mul(1_000)
            });
            let offset = self.keeper.platform.random.wide_bits()
                % u128::from(end.saturating_sub(start).max(1));
            let chosen = Timestamp::from_millis(start + u64::try_from(offset).unwrap_or_default());
            // A window that is always in the past, or after the expiry, must do no harm.
            let lifetime = issued.not_after.since(issued.not_before);
            self.row.renew_at = chosen
                .min(issued.not_before + lifetime / 10 * 9)
                .max(self.row.check_at + (lifetime / 10).min(RENEWAL_CHECK_MIN / 2));
        }
        self.row.check_at = self.now() + interval.clamp(RENEWAL_CHECK_MIN, RENEWAL_CHECK_MAX);
    }

    fn replaced(&self) -> Option<CertificateIdentifier<'static>> {
        let issued = self
            .row
            .issued
            .as_ref()
            .filter(|issued| issued.issuer == self.issuer())?;
        Some(
            CertificateIdentifier::try_from(ca::certificates_in(&issued.chain).ok()?.first()?)
                .ok()?
                .into_owned(),
        )
    }

    async fn open_order(&mut self) -> Result<(Order, KeyPair)> {
        let account = self.authority.account().await?;
        if let Some(stored) = &self.row.order {
            let key = KeyPair::from_pem(&ca::open(self.cluster_key, &stored.key)?)?;
            return Ok((account.order(stored.url.clone()).await?, key));
        }
        let identifiers = [self
            .host
            .parse()
            .map_or_else(|_| Identifier::Dns(self.host.to_owned()), Identifier::Ip)];
        let has_profile = matches!(identifiers, [Identifier::Ip(_)])
            && account
                .profiles()
                .any(|profile| profile.name == ADDRESS_PROFILE);
        let request = || {
            let request = NewOrder::new(&identifiers);
            if has_profile {
                request.profile(ADDRESS_PROFILE)
            } else {
                request
            }
        };
        let renewal = match self.replaced() {
            Some(replaced) => account.new_order(&request().replaces(replaced)).await,
            None => Err(Error::Unsupported("there is no certificate to replace")),
        };
        let order = match renewal {
            Err(Error::Api(problem)) if kind_of(&problem) == "rateLimited" => {
                return Err(Error::Api(problem).into());
            }
            Err(_) => account.new_order(&request()).await?,
            Ok(order) => order,
        };
        let key = KeyPair::generate()?;
        self.row.order = Some(AcmeOrder {
            url: order.url().to_owned(),
            key: ca::seal(self.cluster_key, &key.serialize_pem())?,
            key_authorization: None,
            challenge_certificate: None,
        });
        self.keeper.save(self.host, self.row).await?;
        Ok((order, key))
    }

    async fn obtain(&mut self) -> Result<StoredCertificate> {
        let (mut order, key) = self.open_order().await?;
        if order.state().status == OrderStatus::Pending
            && let Err(error) = self.start_validation(&mut order, &key).await
            && !has_failed_validation(&mut order, &error).await
        {
            return Err(error);
        }
        let mut delay = POLL_INTERVAL;
        loop {
            match order.refresh().await?.status {
                OrderStatus::Pending | OrderStatus::Processing => {}
                OrderStatus::Ready => {
                    let request = ca::params_for(self.host)?.serialize_request(&key)?;
                    order.finalize_csr(request.der()).await?;
                }
                OrderStatus::Valid => {
                    let chain = order.certificate().await?.unwrap_or_default();
                    self.row.order = None;
                    return ca::read(
                        self.cluster_key,
                        &format!("{chain}\n{}", key.serialize_pem()),
                        self.issuer(),
                        self.now(),
                    );
                }
                OrderStatus::Invalid => {
                    let mut problem = order.state().error.clone();
                    if let Some(Ok(mut authorization)) = order.authorizations().next().await
                        && let Ok(state) = authorization.refresh().await
                    {
                        problem = state
                            .challenges
                            .iter()
                            .find_map(|challenge| challenge.error.clone())
                            .or(problem);
                    }
                    return Err(ValidationFailure(
                        problem
                            .as_ref()
                            .map_or_else(|| "the order has expired".to_owned(), describe),
                    )
                    .into());
                }
            }
            let requested = self.authority.retry_after.locked().poll;
            sleep(delay.max(requested).min(POLL_INTERVAL_MAX)).await;
            delay += POLL_INTERVAL;
        }
    }

    async fn start_validation(&mut self, order: &mut Order, key: &KeyPair) -> Result<()> {
        let order_url = order.url().to_owned();
        let mut authorizations = order.authorizations();
        let Some(mut authorization) = authorizations
            .next()
            .await
            .transpose()?
            .filter(|one| one.status == AuthorizationStatus::Pending)
        else {
            return Ok(());
        };
        if let Some(name) = &self.challenge_name {
            let mut challenge = authorization
                .challenge(ChallengeType::Dns01)
                .ok_or("the authority does not offer DNS-01")?;
            if challenge.status == ChallengeStatus::Pending {
                let user = ChallengeUse {
                    host: self.host.to_owned(),
                    order_url,
                };
                self.keeper
                    .publish_challenge(name, challenge.key_authorization().dns_value(), user)
                    .await?;
                challenge.set_ready().await?;
            }
            return Ok(());
        }
        let offers = |kind| {
            authorization
                .challenges
                .iter()
                .any(|challenge| challenge.r#type == kind)
        };
        let is_alpn = offers(ChallengeType::TlsAlpn01)
            && (self.row.prefers_alpn || !offers(ChallengeType::Http01));
        let mut challenge = authorization
            .challenge(if is_alpn {
                ChallengeType::TlsAlpn01
            } else {
                ChallengeType::Http01
            })
            .ok_or("the authority offers neither HTTP-01 nor TLS-ALPN-01")?;
        let response = challenge.key_authorization();
        if let Some(stored) = self
            .row
            .order
            .as_mut()
            .filter(|stored| stored.key_authorization.is_none())
        {
            stored.key_authorization = Some(response.as_str().to_owned());
            if is_alpn {
                let mut params = ca::params_for(self.host)?;
                params
                    .custom_extensions
                    .push(CustomExtension::new_acme_identifier(
                        response.digest().as_ref(),
                    ));
                stored.challenge_certificate = Some(params.self_signed(key)?.pem());
            }
            self.keeper.save(self.host, self.row).await?;
        }
        let is_served = || {
            let reports = self.keeper.sessions.route_reports();
            let serves = |node| {
                reports
                    .get(&node)
                    .is_some_and(|report| report.challenges.contains(response.as_str()))
            };
            let down = self.keeper.leases.down_now();
            self.keeper.replica.read(|state| {
                state
                    .nodes()
                    .all(|node| serves(node.id) || down.contains(&node.id))
            })
        };
        let distributed = async {
            while !is_served() {
                sleep(POLL_INTERVAL).await;
            }
        };
        // The name may not lead to the node that lags.
        let _timed_out = timeout(DISTRIBUTION_TIMEOUT, distributed).await;
        if challenge.status == ChallengeStatus::Pending {
            challenge.set_ready().await?;
        }
        Ok(())
    }
}
