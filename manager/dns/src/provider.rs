//! The records of one zone at its provider.

use std::{collections::BTreeSet, env, fmt, net::IpAddr, time::Duration};

use dns_update_lite::{
    DnsRecord, DnsRecordType, DnsUpdater, Error, providers::rfc2136::DnsAddress,
};
use muster_types::dns::{DnsProvider, DnsZone};
use tokio::time::timeout;

use crate::{DnsError, cloudflare::CloudflareClient, credentials, lookup, one_line};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// One call has several requests, and the library waits before it repeats one that got 429 or 503.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// The beginnings of the library's errors for a request that got no response.
const NO_RESPONSE: [&str; 2] = ["Failed to send", "Request to"];
const PROXY_VARIABLES: [&str; 4] = ["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"];

pub struct ZoneClient {
    pub zone: DnsZone,
    updater: DnsUpdater,
    cloudflare: Option<CloudflareClient>,
    /// The daemon has a proxy for HTTPS. The library builds its own connector, which cannot use one.
    bypasses_proxy: bool,
}

impl fmt::Debug for ZoneClient {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.zone.fmt(out)
    }
}

fn record_of(ip: IpAddr) -> DnsRecord {
    match ip {
        IpAddr::V4(ip) => DnsRecord::A(ip),
        IpAddr::V6(ip) => DnsRecord::AAAA(ip),
    }
}

impl ZoneClient {
    pub async fn open(zone: DnsZone, secret: &[u8]) -> Result<Self, DnsError> {
        let is_tsig = zone.provider == DnsProvider::Rfc2136;
        let malformed = || DnsError::MalformedCredentials {
            secret: zone.credentials.clone(),
            expected: if is_tsig {
                credentials::TSIG_KEY
            } else {
                credentials::TOKEN
            },
        };
        let token = || credentials::token(secret).ok_or_else(malformed);
        let limit = Some(REQUEST_TIMEOUT);
        let updater = match zone.provider {
            DnsProvider::Rfc2136 => {
                let (name, key, algorithm) = credentials::tsig_key(secret).ok_or_else(malformed)?;
                let server = lookup::reachable(zone.server.as_deref().unwrap_or_default()).await?;
                DnsUpdater::new_rfc2136_tsig(DnsAddress::Tcp(server), name, key, algorithm)
            }
            DnsProvider::Cloudflare => DnsUpdater::new_cloudflare(token()?, limit),
            DnsProvider::Desec => DnsUpdater::new_desec(token()?, limit),
            DnsProvider::DigitalOcean => DnsUpdater::new_digitalocean(token()?, limit),
        };
        let cloudflare = if zone.provider == DnsProvider::Cloudflare {
            Some(CloudflareClient::new(&token()?, REQUEST_TIMEOUT))
        } else {
            None
        };
        let has_proxy = PROXY_VARIABLES
            .iter()
            .any(|name| env::var_os(name).is_some_and(|value| !value.is_empty()));
        Ok(Self {
            bypasses_proxy: has_proxy && !is_tsig,
            updater: updater.map_err(|_| malformed())?,
            cloudflare,
            zone,
        })
    }

    fn provider(&self) -> String {
        self.zone
            .server
            .as_deref()
            .unwrap_or(self.zone.provider.as_str())
            .to_owned()
    }

    /// Returns the error for a change that the provider has accepted and does not list.
    #[must_use]
    pub fn ignored(&self, name: &str) -> DnsError {
        DnsError::Rejected {
            provider: self.provider(),
            zone: self.zone.name.clone(),
            detail: format!("a change of {name} has no effect, as beside a CNAME or NS record"),
        }
    }

    async fn call<T>(&self, call: impl Future<Output = Result<T, Error>>) -> Result<T, DnsError> {
        let provider = self.provider();
        let zone = self.zone.name.clone();
        let error = match timeout(CALL_TIMEOUT, Box::pin(call)).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => error,
            Err(_elapsed) if self.zone.server.is_none() => {
                return Err(DnsError::RateLimited(provider));
            }
            Err(_elapsed) => Error::Client("timed out".to_owned()),
        };
        let detail = match &error {
            Error::Api(text) | Error::Client(text) | Error::Response(text) => one_line(text),
            other => one_line(&other.to_string()),
        };
        let begins = |starts: &[&str]| starts.iter().any(|start| detail.starts_with(start));
        // A server does not sign its response to a wrong key.
        let is_unsigned = self.zone.server.is_some()
            && ["tsig", "sign", "hmac"]
                .iter()
                .any(|word| detail.to_lowercase().contains(word));
        Err(if begins(&["HTTP 429"]) {
            DnsError::RateLimited(provider)
        } else if is_unsigned
            || begins(&[
                "Unauthorized",
                "HTTP 403",
                "Not authorized",
                "Query Refused",
            ])
        {
            let detail = if is_unsigned {
                "it does not accept the signature".to_owned()
            } else {
                detail
            };
            DnsError::Denied {
                provider,
                zone,
                secret: self.zone.credentials.clone(),
                detail,
            }
        } else if self.bypasses_proxy && begins(&NO_RESPONSE) {
            DnsError::UnreachableWithoutProxy { provider, detail }
        } else if matches!(error, Error::Client(_)) || begins(&["HTTP 5"]) || begins(&NO_RESPONSE) {
            DnsError::Unreachable {
                server: provider,
                detail,
            }
        } else {
            DnsError::Rejected {
                provider,
                zone,
                detail,
            }
        })
    }

    /// With RFC 2136 this is a query, so a wildcard responds for a name that does not exist.
    async fn list(&self, name: &str, kind: DnsRecordType) -> Result<Vec<DnsRecord>, DnsError> {
        self.call(self.updater.list_rrset(name, kind, &self.zone.name))
            .await
    }

    async fn add(&self, name: &str, record: DnsRecord, ttl: Duration) -> Result<(), DnsError> {
        let ttl =
            u32::try_from(ttl.max(self.zone.provider.ttl_min()).as_secs()).unwrap_or(u32::MAX);
        self.call(self.updater.add_to_rrset(
            name,
            record.as_type(),
            ttl,
            vec![record],
            &self.zone.name,
        ))
        .await
    }

    async fn remove(&self, name: &str, record: DnsRecord) -> Result<(), DnsError> {
        self.call(self.updater.remove_from_rrset(
            name,
            record.as_type(),
            vec![record],
            &self.zone.name,
        ))
        .await
    }

    pub async fn ips(&self, name: &str) -> Result<BTreeSet<IpAddr>, DnsError> {
        let (ipv4, ipv6) = tokio::try_join!(
            self.list(name, DnsRecordType::A),
            self.list(name, DnsRecordType::AAAA)
        )?;
        let ips = ipv4
            .into_iter()
            .chain(ipv6)
            .filter_map(|record| match record {
                DnsRecord::A(ip) => Some(IpAddr::V4(ip)),
                DnsRecord::AAAA(ip) => Some(IpAddr::V6(ip)),
                _ => None,
            });
        Ok(ips.collect())
    }

    pub async fn add_ip(&self, name: &str, ip: IpAddr, ttl: Duration) -> Result<(), DnsError> {
        self.add(name, record_of(ip), ttl).await
    }

    /// A name that the provider proxies stays proxied.
    pub async fn remove_ip(&self, name: &str, ip: IpAddr) -> Result<(), DnsError> {
        if let Some(cloudflare) = &self.cloudflare {
            self.call(cloudflare.keep_proxied(&self.zone.name, name))
                .await?;
        }
        self.remove(name, record_of(ip)).await
    }

    /// Returns whether the provider serves the addresses of its own proxy in place of the name's records.
    pub async fn is_proxied(&self, name: &str) -> Result<bool, DnsError> {
        let Some(cloudflare) = &self.cloudflare else {
            return Ok(false);
        };
        self.call(cloudflare.is_proxied(&self.zone.name, name))
            .await
    }

    /// Returns the TXT values with this prefix.
    pub async fn texts(&self, name: &str, prefix: &str) -> Result<BTreeSet<String>, DnsError> {
        let texts = self
            .list(name, DnsRecordType::TXT)
            .await?
            .into_iter()
            .filter_map(|record| match record {
                DnsRecord::TXT(text) if text.starts_with(prefix) && text == one_line(&text) => {
                    Some(text)
                }
                _ => None,
            });
        Ok(texts.collect())
    }

    pub async fn add_text(&self, name: &str, value: &str) -> Result<(), DnsError> {
        self.add(
            name,
            DnsRecord::TXT(value.to_owned()),
            self.zone.provider.ttl_default(),
        )
        .await
    }

    pub async fn remove_text(&self, name: &str, value: &str) -> Result<(), DnsError> {
        self.remove(name, DnsRecord::TXT(value.to_owned())).await
    }

    /// Returns whether a wildcard beside or above the name leads somewhere.
    pub async fn has_wildcard(&self, mut name: &str) -> Result<bool, DnsError> {
        while let Some((_, parent)) = name.split_once('.').filter(|_| name != self.zone.name) {
            if self.leads_somewhere(&format!("*.{parent}")).await? {
                return Ok(true);
            }
            name = parent;
        }
        Ok(false)
    }

    async fn leads_somewhere(&self, name: &str) -> Result<bool, DnsError> {
        Ok(!self.list(name, DnsRecordType::CNAME).await?.is_empty()
            || !self.ips(name).await?.is_empty())
    }

    /// Returns whether a record below the name would hide it from the wildcard by which clients find it (RFC 4592).
    pub async fn relies_on_wildcard(&self, name: &str) -> Result<bool, DnsError> {
        if name == self.zone.name || !self.zone.contains(name) {
            return Ok(false);
        }
        // An API lists only the name's own records, and its servers may read wildcards in their own way.
        if self.zone.provider != DnsProvider::Rfc2136
            && (self.leads_somewhere(name).await?
                || self.leads_somewhere(&format!("*.{name}")).await?)
        {
            return Ok(false);
        }
        let results = lookup::ZoneServers::find(&self.zone)
            .await?
            .synthesize(name)
            .await;
        results
            .into_values()
            .max()
            .ok_or_else(|| DnsError::Unreachable {
                server: format!("the DNS server of {}", self.zone.name),
                detail: "none of its NS records responds".to_owned(),
            })
    }

    /// Returns the target of the name's own CNAME record. One that a wildcard produces does not count.
    pub async fn alias(&self, name: &str) -> Result<Option<String>, DnsError> {
        let records = self.list(name, DnsRecordType::CNAME).await?;
        let (Some(DnsRecord::CNAME(target)), Some((_, parent))) =
            (records.first(), name.split_once('.'))
        else {
            return Ok(None);
        };
        let of_wildcard = self
            .list(&format!("_muster-unused.{parent}"), DnsRecordType::CNAME)
            .await?;
        Ok((of_wildcard != records).then(|| lookup::canonical(target)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_without_a_response_names_the_proxy_that_it_has_bypassed() {
        let zone = DnsZone {
            name: "example.test".to_owned(),
            provider: DnsProvider::Desec,
            credentials: "token".to_owned(),
            server: None,
            resolver: None,
            is_inherited: false,
        };
        let mut client = ZoneClient::open(zone, b"token").await.expect("a client");
        for (bypasses_proxy, failure, names_proxy) in [
            (true, "Failed to send request", true),
            (true, "HTTP 502", false),
            (false, "Failed to send request", false),
        ] {
            client.bypasses_proxy = bypasses_proxy;
            let call = std::future::ready(Err::<(), _>(Error::Api(failure.to_owned())));
            let message = client.call(call).await.expect_err("a failure").to_string();
            assert!(message.contains("cannot be reached"), "{message}");
            assert_eq!(message.contains("proxy"), names_proxy, "{message}");
        }
    }
}
