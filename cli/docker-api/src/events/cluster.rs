//! Events of the cluster, from the history of this host's manager.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use muster_proto::{
    metadata::NO_MANAGER_METADATA,
    v1::{self, events_client::EventsClient},
};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status, Streaming, transport::Channel};

use super::{
    message::Message,
    period::{Lines, Period},
};
use crate::{api::Api, error::ApiError, filters::Filters};

/// Maximum time until this host's manager responds again, for example after a change of its role.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(500);

struct Follower {
    client: EventsClient<Channel>,
    request: v1::WatchEventsRequest,
    responses: Streaming<v1::WatchEventsResponse>,
    filters: Filters,
    /// Cancelled if the cluster's event stream closes before the client wants.
    lost: CancellationToken,
}

/// Returns None on a host without a manager.
pub(super) async fn events(
    api: &Api,
    period: Period,
    filters: &Filters,
    lost: &CancellationToken,
) -> Result<Option<Lines>, ApiError> {
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let request = v1::WatchEventsRequest {
        after: None,
        since: period.since.map(millis),
        until: period.until.map(millis),
    };
    let mut client = EventsClient::new(api.daemon.channel()).max_decoding_message_size(usize::MAX);
    let responses = match client.watch(request).await {
        Ok(responses) => responses.into_inner(),
        Err(rejected) if rejected.metadata().contains_key(NO_MANAGER_METADATA) => return Ok(None),
        Err(rejected) => return Err(rejected.into()),
    };
    let follower = Follower {
        client,
        request,
        responses,
        filters: filters.clone(),
        lost: lost.clone(),
    };
    let lines = stream::unfold(follower, |mut follower| async move {
        follower.next().await.map(|lines| (lines, follower))
    });
    Ok(Some(lines.flat_map(stream::iter).boxed()))
}

impl Follower {
    /// Returns the next events, or None after the last one.
    async fn next(&mut self) -> Option<Vec<Bytes>> {
        loop {
            match self.responses.message().await {
                Ok(response) => {
                    let response = response?;
                    self.request.after = response.position.or(self.request.after);
                    let lines = response.events.iter().filter_map(|event| self.line(event));
                    return Some(lines.collect());
                }
                Err(broken) => {
                    tracing::debug!("a stream of events is opened again: {}", broken.message());
                    match self.reopened().await {
                        Ok(responses) => self.responses = responses,
                        Err(rejected) => {
                            tracing::debug!("an event stream has closed: {}", rejected.message());
                            self.lost.cancel();
                            return None;
                        }
                    }
                }
            }
        }
    }

    /// Continues behind the last event that arrived.
    async fn reopened(&mut self) -> Result<Streaming<v1::WatchEventsResponse>, Status> {
        let give_up = Instant::now() + SILENCE_MAX;
        loop {
            sleep(RETRY_DELAY).await;
            match self.client.watch(self.request).await {
                Ok(responses) => return Ok(responses.into_inner()),
                Err(rejected) => {
                    let passes = [Code::Unavailable, Code::FailedPrecondition];
                    if !passes.contains(&rejected.code()) || Instant::now() >= give_up {
                        return Err(rejected);
                    }
                }
            }
        }
    }

    fn line(&self, event: &v1::Event) -> Option<Bytes> {
        let message = Message::of(event, &self.filters)?;
        if !message.passes(&self.filters, &event.labels) {
            return None;
        }
        let mut line = serde_json::to_vec(&message).ok()?;
        line.push(b'\n');
        Some(line.into())
    }
}
