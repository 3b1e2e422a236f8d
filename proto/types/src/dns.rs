//! Public DNS: the zones that the cluster may change, and the names whose records follow its nodes.

use std::{fmt, net::IpAddr, str::FromStr, time::Duration};

use serde::{Deserialize, Serialize};

use crate::parse;

/// Leaves room for the labels of the owner's record and of a challenge.
const NAME_BYTES_MAX: usize = 230;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DnsProvider {
    Rfc2136,
    Cloudflare,
    Desec,
    DigitalOcean,
}

impl DnsProvider {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Rfc2136 => "rfc2136",
            Self::Cloudflare => "cloudflare",
            Self::Desec => "desec",
            Self::DigitalOcean => "digitalocean",
        }
    }

    #[must_use]
    pub fn ttl_min(self) -> Duration {
        Duration::from_secs(match self {
            Self::Rfc2136 => 1,
            Self::DigitalOcean => 30,
            Self::Cloudflare => 60,
            Self::Desec => 3_600,
        })
    }

    #[must_use]
    pub fn ttl_default(self) -> Duration {
        self.ttl_min().max(Duration::from_mins(1))
    }
}

impl FromStr for DnsProvider {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [
            Self::Rfc2136,
            Self::Cloudflare,
            Self::Desec,
            Self::DigitalOcean,
        ]
        .into_iter()
        .find(|provider| provider.as_str().eq_ignore_ascii_case(text))
        .ok_or(
            "choose rfc2136, cloudflare, desec or digitalocean, or delegate a zone to one of them",
        )
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsZone {
    pub name: String,
    pub provider: DnsProvider,
    /// Name of a secret.
    pub credentials: String,
    /// The `host:port` that takes updates by RFC 2136.
    pub server: Option<String>,
    /// The `host:port` that finds the zone's DNS servers, and aliases that lead into the zone.
    pub resolver: Option<String>,
    /// The zone came with a backup, so the original cluster may still use it.
    pub is_inherited: bool,
}

impl DnsZone {
    #[must_use]
    pub fn contains(&self, name: &str) -> bool {
        name.strip_suffix(&self.name)
            .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    }
}

/// What the leader knows of a node's public IP address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IpHealth {
    Serving,
    /// It serves again, but not for long enough.
    Returning,
    /// The node is down, but its health path passes.
    DaemonAway,
    /// The node is up, but the leader reaches neither this address nor another that would prove its own path.
    Unconfirmed,
    /// The leader is new, or a failure has not lasted yet.
    Checking,
    Down,
    Unreachable,
    /// Its health path fails, or it cannot open a port of the routes.
    Unhealthy,
    ShuttingDown,
    Drained,
}

impl fmt::Display for IpHealth {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(match self {
            Self::Serving => "serving",
            Self::Returning => "returning",
            Self::DaemonAway => "daemon away",
            Self::Unconfirmed => "unconfirmed",
            Self::Checking => "checking",
            Self::Down => "down",
            Self::Unreachable => "unreachable",
            Self::Unhealthy => "unhealthy",
            Self::ShuttingDown => "shutting down",
            Self::Drained => "drained",
        })
    }
}

/// Returns the canonical name of a zone or an address.
pub fn check_name(text: &str) -> Result<String, &'static str> {
    let name = parse::route_host(text)
        .ok()
        .filter(|name| name.len() <= NAME_BYTES_MAX);
    match name {
        Some(name) if name.starts_with('*') => Err(
            "a wildcard is not possible here; choose a name like edge.example.com, and point a CNAME record at it",
        ),
        Some(name) if name.parse::<IpAddr>().is_ok() => Err(
            "an IP address is not possible here; give it to its node with `muster node update --public-addr IP NODE`",
        ),
        name => name
            .ok_or("this is no DNS name of up to 230 ASCII characters; write it like example.com"),
    }
}
