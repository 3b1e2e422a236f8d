//! Events of this host's containers, from the embedded engine.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use muster_proto::v1::{self, host_engine_client::HostEngineClient};
use muster_types::container::api_container_id;
use serde_json::json;
use tokio::time::sleep;
use tonic::{Streaming, transport::Channel};

use super::{
    host::RETRY_DELAY,
    period::{Lines, Period, now},
};
use crate::{api::Api, filters::Filters};

struct Follower {
    engine: HostEngineClient<Channel>,
    period: Period,
    filters: Filters,
    events: Option<Streaming<v1::HostEvent>>,
}

/// Continues behind the last event if the engine is replaced, as when the host joins a cluster.
pub(super) async fn events(api: &Api, mut period: Period, filters: &Filters) -> Lines {
    period.since.get_or_insert_with(now);
    let mut follower = Follower {
        engine: api.host_engine(),
        period,
        filters: filters.clone(),
        events: None,
    };
    follower.open().await;
    stream::unfold(follower, async |mut follower| {
        Some((follower.next().await?, follower))
    })
    .boxed()
}

impl Follower {
    async fn open(&mut self) {
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let request = v1::HostEventsRequest {
            since: self.period.since.map(nanos),
            until: self.period.until.map(nanos),
        };
        self.events = self
            .engine
            .events(request)
            .await
            .ok()
            .map(tonic::Response::into_inner);
    }

    async fn next(&mut self) -> Option<Bytes> {
        loop {
            if let Some(events) = &mut self.events
                && let Ok(Some(event)) = events.message().await
            {
                self.period.since = Some(Duration::from_nanos(event.at + 1));
                if passes(&self.filters, &event) {
                    return Some(line(&event));
                }
            } else if self.period.is_over() {
                return None;
            } else {
                sleep(RETRY_DELAY).await;
                self.open().await;
            }
        }
    }
}

fn attribute<'a>(event: &'a v1::HostEvent, name: &str) -> &'a str {
    event.attributes.get(name).map_or("", String::as_str)
}

pub(super) fn passes(filters: &Filters, event: &v1::HostEvent) -> bool {
    let image = attribute(event, "image");
    let id = api_container_id(&event.id);
    let is_named =
        |wanted: &str| id.starts_with(wanted) || attribute(event, "name").starts_with(wanted);
    let has_prefix = |text: &str, wanted: &str| {
        text.strip_prefix(wanted)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with([':', '@']))
    };
    let others = super::message::OF_OBJECTS
        .iter()
        .filter(|key| **key != "image");
    filters.passes("type", |wanted| wanted == "container")
        && filters.passes("event", |wanted| has_prefix(&event.action, wanted))
        && filters.passes("image", |wanted| has_prefix(image, wanted))
        && others.into_iter().all(|key| filters.passes(key, is_named))
        && filters.passes_labels("label", &event.attributes)
}

pub(super) fn line(event: &v1::HostEvent) -> Bytes {
    let id = api_container_id(&event.id);
    // Older clients read the first three fields.
    let message = json!({
        "status": event.action,
        "id": id,
        "from": attribute(event, "image"),
        "Type": "container",
        "Action": event.action,
        "Actor": {"ID": id, "Attributes": event.attributes},
        "scope": "local",
        "time": event.at / 1_000_000_000,
        "timeNano": event.at,
    });
    format!("{message}\n").into()
}
