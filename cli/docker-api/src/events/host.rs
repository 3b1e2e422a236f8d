//! Events of this host's containers, images and volumes, from Docker Engine.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use muster_dial::docker::Connection;
use tokio::time::{sleep, timeout};

use super::period::{Lines, Period, now};
use crate::{
    api::Api, call::Call, daemon::Engine, error::ApiError, filters::Filters, version::ApiVersion,
};

/// Delay before reconnecting to the engine after its stream has closed, for example because it restarts.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum time for the engine to begin its response.
const ENGINE_MAX: Duration = Duration::from_secs(5);

struct Follower {
    socket: PathBuf,
    /// Path without a period.
    path: String,
    period: Period,
    response: Option<(Incoming, Connection)>,
    /// Beginning of a line whose end has not arrived yet.
    rest: BytesMut,
}

/// An engine that does not respond is retried until
/// it does. Its absence must not hide the events of the cluster.
pub(super) async fn events(
    api: &Api,
    call: &Call,
    period: Period,
    filters: &Filters,
) -> Option<Lines> {
    let Engine::Docker(socket) = api.daemon.engine().await else {
        return Some(super::embedded::events(api, period, filters).await);
    };
    let version = api.engine.docker_version(&socket, call.version);
    let version = timeout(ENGINE_MAX, version).await.ok().and_then(Result::ok);
    let mut follower = Follower {
        path: path(version, filters),
        socket,
        period,
        response: None,
        rest: BytesMut::new(),
    };
    // The engine listens before the client gets a response so that no event is missed.
    follower.response = follower.open().await.ok();
    let lines = stream::unfold(follower, |mut follower| async move {
        follower.next().await.map(|line| (line, follower))
    });
    Some(lines.boxed())
}

/// Adds the filter that leaves out the engine's own swarm.
fn path(version: Option<ApiVersion>, filters: &Filters) -> String {
    let mut filters: BTreeMap<&str, Vec<&str>> = filters.all().collect();
    filters.insert("scope", vec!["local"]);
    // String keys and lists of strings always serialize.
    let filters = serde_json::to_string(&filters).unwrap_or_default();
    let filters: String = form_urlencoded::byte_serialize(filters.as_bytes()).collect();
    let version = version
        .map(|version| format!("/v{version}"))
        .unwrap_or_default();
    format!("{version}/events?filters={filters}")
}

impl Follower {
    async fn open(&self) -> Result<(Incoming, Connection), ApiError> {
        let time = |name: &str, time: Option<Duration>| match time {
            Some(time) => format!("&{name}={}.{:09}", time.as_secs(), time.subsec_nanos()),
            None => String::new(),
        };
        let Period { since, until } = self.period;
        let path = format!(
            "{}{}{}",
            self.path,
            time("since", since),
            time("until", until)
        );
        let opened = timeout(ENGINE_MAX, crate::engine::docker::open(&self.socket, &path)).await;
        opened.unwrap_or_else(|_elapsed| {
            Err(ApiError::internal("Docker Engine does not respond in time"))
        })
    }

    /// Returns the next line, or None after the last one.
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            if let Some(end) = self.rest.iter().position(|byte| *byte == b'\n') {
                return Some(self.rest.split_to(end + 1).freeze());
            }
            let frame = match &mut self.response {
                Some((body, _connection)) => body.frame().await,
                None => None,
            };
            if let Some(Ok(frame)) = frame {
                if let Ok(data) = frame.into_data() {
                    self.rest.extend_from_slice(&data);
                }
                continue;
            }
            if self.period.is_over() {
                return None;
            }
            let closed_at = now();
            self.rest.clear();
            if self.response.take().is_some() {
                self.period.since = Some(closed_at);
            }
            sleep(RETRY_DELAY).await;
            self.response = self.open().await.ok();
        }
    }
}
