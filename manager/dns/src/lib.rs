//! Changes records at DNS providers, and reads them from DNS servers. The leader calls it, and `muster-core` decides.
//!
//! Names are in lower case, without a final dot. Records are added and removed by value, so other values stay.

mod cloudflare;
mod credentials;
pub mod lookup;
mod provider;

pub use provider::ZoneClient;

#[derive(Clone, Debug, thiserror::Error)]
pub enum DnsError {
    #[error(
        "secret {secret} does not hold {expected}; replace it with `muster secret update {secret} FILE`"
    )]
    MalformedCredentials {
        secret: String,
        expected: &'static str,
    },
    #[error(
        "{provider} denies access to the zone {zone} ({detail}); check the key in secret {secret}, and its rights"
    )]
    Denied {
        provider: String,
        zone: String,
        secret: String,
        detail: String,
    },
    #[error(
        "{server} has no zone {zone}; name the zone as its SOA record does, and its primary server"
    )]
    NoSuchZone { server: String, zone: String },
    #[error("{0} limits the rate of requests; wait, or give the cluster an account of its own")]
    RateLimited(String),
    #[error(
        "{server} cannot be reached ({detail}); check that it runs, and that the managers may connect by TCP"
    )]
    Unreachable { server: String, detail: String },
    #[error(
        "{provider} cannot be reached ({detail}), and requests to it do not use the daemon's proxy; let the managers \
         connect directly to port 443 of its API"
    )]
    UnreachableWithoutProxy { provider: String, detail: String },
    #[error("{provider} rejects a request ({detail}); check the zone {zone} there")]
    Rejected {
        provider: String,
        zone: String,
        detail: String,
    },
}

/// Returns another server's words as one short line.
fn one_line(text: &str) -> String {
    const CHARS_MAX: usize = 200;
    text.chars()
        .filter(|c| !c.is_control())
        .take(CHARS_MAX)
        .collect()
}
