//! Remote access: tokens with their roles, the grants of stacks, and webhooks.

mod grant;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

pub use self::grant::{Grant, GrantKind, GuardedSetting};
use crate::{
    id::{ServiceId, TokenId},
    named_enum::named_enum,
    route::AddressRange,
    time::Timestamp,
    trust::Digest,
};

/// The service behind the route of the access host. Its backends are the managers.
pub const MANAGERS_SERVICE: ServiceId = ServiceId::from_bits(u128::MAX);
/// The name under which grants apply to every stack, and to services without one.
pub const EVERY_STACK: &str = "*";
/// Time in which the link of `muster dashboard` has to be opened.
pub const LOGIN_VALIDITY: Duration = Duration::from_secs(60);
/// Default life of a browser's session: one working day.
pub const SESSION_VALIDITY: Duration = Duration::from_hours(12);
/// Limits of a chosen life.
pub const SESSION_LENGTHS: std::ops::RangeInclusive<Duration> =
    Duration::from_mins(1)..=Duration::from_hours(30 * 24);

named_enum! {
    /// Each role includes those before it.
    AccessRole, "role" {
        Viewer = "viewer",
        Operator = "operator",
        Deployer = "deployer",
        Admin = "admin",
    }
}

named_enum! {
    /// The login code in a link becomes a browser's session when the link is opened.
    TokenKind, "kind" {
        Token = "token",
        LoginCode = "link",
        Session = "session",
    }
}

named_enum! {
    /// A heartbeat is sent at an interval, whatever the problems are.
    WebhookFormat, "format" {
        Json = "json",
        Slack = "slack",
        Ntfy = "ntfy",
        Heartbeat = "heartbeat",
        Discord = "discord",
        Teams = "teams",
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessToken {
    pub id: TokenId,
    pub kind: TokenKind,
    /// The caller in the audit log. A session has the name of the caller that opened it.
    pub name: String,
    pub role: AccessRole,
    /// Empty for the whole cluster.
    pub stacks: BTreeSet<String>,
    /// SHA-256 of the secret.
    pub hash: Digest,
    /// The cluster's root at the token's creation. It selects the certificate that the token pins.
    pub root: Digest,
    /// The token with which a session ends.
    pub parent: Option<TokenId>,
    pub created_at: Timestamp,
    pub expires_at: Option<Timestamp>,
    /// The caller that has created a token. `None` if no caller is recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
    /// The leader has later uses in its memory for some minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_at: Option<Timestamp>,
    /// Of a login code: the life of its session, unless that is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session_length: Option<Duration>,
}

impl AccessToken {
    #[must_use]
    pub fn is_expired(&self, now: Timestamp) -> bool {
        self.expires_at.is_some_and(|end| end <= now)
    }

    /// Returns whether the token applies to an object of this stack, or of none.
    #[must_use]
    pub fn covers(&self, stack: Option<&str>) -> bool {
        self.stacks.is_empty() || stack.is_some_and(|stack| self.stacks.contains(stack))
    }
}

/// Where managers accept tokens. Both are closed by default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessSettings {
    pub port: Option<u16>,
    pub host: Option<String>,
    /// What services may have of their hosts.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub privileges: BTreeSet<crate::privileges::Privilege>,
    /// Names the cluster in notifications and in the dashboard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_name: Option<String>,
    /// The clients of the port and of the host. Empty for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allowed: Vec<AddressRange>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session_max: Option<Duration>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_sink: Option<crate::log_sink::LogSinkSetting>,
}

impl AccessSettings {
    #[must_use]
    pub fn session_max(&self) -> Duration {
        self.session_max.unwrap_or(*SESSION_LENGTHS.end())
    }
}

/// Returns whether a list of allowed clients has this one. An unknown address is only in the empty list.
#[must_use]
pub fn allows(allowed: &[AddressRange], client: &str) -> bool {
    allowed.is_empty()
        || client
            .parse()
            .is_ok_and(|address| AddressRange::any_contains(allowed, address))
}

pub fn session_length(text: &str) -> Result<Duration, crate::parse::ParseError> {
    crate::parse::duration(text).and_then(check_session_length)
}

pub fn check_session_length(length: Duration) -> Result<Duration, crate::parse::ParseError> {
    if SESSION_LENGTHS.contains(&length) {
        return Ok(length);
    }
    let text = crate::show::duration(length);
    Err(crate::parse::ParseError::new(
        "length of a session",
        &text,
        "it is out of range",
        "choose one from 1m to 30d",
    ))
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Webhook {
    pub format: WebhookFormat,
    /// Name of the secret that holds the URL.
    pub url_secret: String,
    /// Time for which a problem has to hold, or the interval of a heartbeat.
    pub delay: Duration,
    /// The problems that were announced and have not ended.
    pub announced: BTreeMap<String, AnnouncedProblem>,
    /// Why the last delivery failed.
    pub failure: Option<String>,
    /// Empty for the whole cluster.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub stacks: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub muted_until: Option<Timestamp>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnnouncedProblem {
    pub kind: String,
    pub subject: String,
    pub stack: Option<String>,
    pub since: Timestamp,
    pub reason: String,
    pub next_step: String,
}
