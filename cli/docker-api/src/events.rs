//! Events of the cluster and of this host, as one stream.
//!
//! Events of the cluster come from this host's manager, which has those of all hosts. Events of containers,
//! images and volumes come from Docker Engine, which knows only this host. Its own swarm is left out. A worker
//! has no manager, and shows only the latter.

mod cluster;
mod host;
mod message;
mod order;
#[cfg(test)]
mod tests;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::{StreamExt, stream};
use tokio_util::sync::CancellationToken;

use crate::{
    answer::{self, Outcome},
    call::Call,
    error::ApiError,
    filters::Filters,
    server::Api,
};

/// Filters that Docker knows.
const FILTERS: &[&str] = &[
    "config",
    "container",
    "daemon",
    "event",
    "image",
    "label",
    "network",
    "node",
    "plugin",
    "scope",
    "secret",
    "service",
    "type",
    "volume",
];

/// Period that a client asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Period {
    /// Time since 1970. `None` begins with the next event.
    since: Option<Duration>,
    /// `None` goes on until the client leaves.
    until: Option<Duration>,
}

impl Period {
    fn of(call: &Call) -> Result<Self, ApiError> {
        let period = Self {
            since: time(call, "since")?,
            until: time(call, "until")?,
        };
        match period {
            Period {
                since: Some(since),
                until: Some(until),
            } if until < since => Err(ApiError::malformed(
                "`since` time cannot be after `until` time",
            )),
            _ => Ok(period),
        }
    }

    fn is_over(self) -> bool {
        self.until.is_some_and(|until| until <= now())
    }
}

fn now() -> Duration {
    // Only a clock before 1970 has no value.
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
}

/// Reads seconds with up to nine decimals.
fn time(call: &Call, name: &str) -> Result<Option<Duration>, ApiError> {
    let text = call.value(name).unwrap_or_default();
    if text.is_empty() {
        return Ok(None);
    }
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let nanos = format!("{fraction:0<9}");
    let parts = seconds.parse().ok().zip(nanos.parse().ok());
    let parts = parts.filter(|_| is_number(seconds) && is_number(fraction) && nanos.len() == 9);
    match parts {
        Some((seconds, nanos)) => Ok(Some(Duration::new(seconds, nanos))),
        None => Err(ApiError::malformed(format!(
            "invalid {name} '{text}': write the seconds since 1970, with up to nine decimals"
        ))),
    }
}

/// Answers at once, before there is an event.
pub(crate) async fn stream(api: &Api, call: &Call) -> Outcome {
    let filters = Filters::of(call, FILTERS)?;
    let period = Period::of(call)?;
    let wants = |scope: &str| filters.passes("scope", |wanted| wanted == scope);
    let lost = CancellationToken::new();
    let of_cluster = match wants("swarm") {
        true => cluster::events(api, period, &filters, &lost).await?,
        false => None,
    };
    let of_host = match wants("local") {
        true => host::events(api, call, period, &filters).await,
        false => None,
    };
    let (cluster, host) = match (of_cluster, of_host) {
        (None, None) => (quiet(period), stream::empty().boxed()),
        (cluster, host) => (
            cluster.unwrap_or_else(|| stream::empty().boxed()),
            host.unwrap_or_else(|| stream::empty().boxed()),
        ),
    };
    let past = period.since.map(|_| now());
    let lines = order::joined(cluster, host, past);
    // Clients open the stream again when it ends. They would otherwise miss the cluster's events without a sign.
    let lines = lines.take_until(lost.cancelled_owned());
    Ok(answer::stream("application/json", lines.map(Ok)))
}

/// Lines of JSON.
type Lines = stream::BoxStream<'static, bytes::Bytes>;

/// Returns no event until the end of the period.
fn quiet(period: Period) -> Lines {
    let end = async move {
        match period.until {
            Some(until) => tokio::time::sleep(until.saturating_sub(now())).await,
            None => std::future::pending().await,
        }
    };
    stream::once(end)
        .filter_map(|()| std::future::ready(None))
        .boxed()
}
