//! Events of the cluster and of this host, as one stream.
//!
//! Events of the cluster come from this host's manager, which has those of all hosts. Events of containers
//! come from the engine and from this node's view of the projects. Docker Engine's own swarm is left out. A worker
//! has no manager, and shows only the events of containers.

mod cluster;
mod embedded;
mod host;
mod message;
mod order;
pub(crate) mod period;
mod projects;
#[cfg(test)]
mod tests;

use futures_util::{StreamExt, stream};
use tokio_util::sync::CancellationToken;

use self::period::{Lines, Period, now};
use crate::{
    api::Api,
    call::Call,
    filters::Filters,
    response::{self, Outcome},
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

/// Responds at once, before there is an event.
pub(crate) async fn stream(api: &Api, call: &Call) -> Outcome {
    let filters = Filters::of(call, FILTERS)?;
    let period = Period::of(call)?;
    let wants = |scope: &str| filters.passes("scope", |wanted| wanted == scope);
    let lost = CancellationToken::new();
    let of_cluster = if wants("swarm") {
        cluster::events(api, period, &filters, &lost).await?
    } else {
        None
    };
    let of_host = if wants("local") {
        projects::events(api, call, period, &filters).await
    } else {
        None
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
    // Clients open the stream again when it closes. They would otherwise miss the cluster's events without a sign.
    let lines = lines.take_until(lost.cancelled_owned());
    Ok(response::stream("application/json", lines.map(Ok)))
}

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
