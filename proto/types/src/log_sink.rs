//! The setting that sends all logs of containers to one receiver, and what a node reports of it.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{route::table::SecretString, time::Timestamp};

const SECRET_PREFIX: &str = "secret:";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SinkAddress {
    Url(String),
    /// Name of the secret that has the URL.
    Secret(String),
}

impl From<&str> for SinkAddress {
    fn from(text: &str) -> Self {
        text.strip_prefix(SECRET_PREFIX).map_or_else(
            || Self::Url(text.to_owned()),
            |name| Self::Secret(name.to_owned()),
        )
    }
}

impl fmt::Display for SinkAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Url(url) => out.write_str(url),
            Self::Secret(name) => write!(out, "{SECRET_PREFIX}{name}"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSinkSetting {
    pub address: SinkAddress,
    pub set_at: Timestamp,
    /// The cluster has had a sink without a break since then.
    pub since: Timestamp,
}

/// The setting as a node gets it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSinkOrders {
    pub url: SecretString,
    pub set_at: Timestamp,
    /// The cluster has had a sink without a break since then.
    pub since: Timestamp,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogSinkReport {
    /// The `set_at` of the setting that the node has tried.
    pub tried: Option<Timestamp>,
    pub send_failure: Option<String>,
    pub disk_failure: Option<String>,
    pub losses: LogLosses,
}

/// What has not reached the sink, and never will. The counts return to zero an hour after the last loss.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogLosses {
    /// Lines that have left the full buffer.
    pub overflowed: usize,
    /// Lines that the sink has rejected.
    pub rejected: usize,
    /// Logs that were rotated or removed before they were read.
    pub unread_logs: usize,
}
