//! Forwards calls to the leader and returns its responses, so any manager serves any command.
//!
//! A call is repeated with the same request id if the leader changes, or if the connection to the
//! leader breaks before any part of the response has arrived. While there is no leader, the call
//! waits for one. A forwarded call is not forwarded again: its receiver serves it, or responds that
//! it does not lead. A stream whose leader is lost fails as unavailable, and its reader opens it
//! again.
//!
//! Forwarding runs behind the authorization table, so the caller is known. This module does not
//! know the meaning of the calls.

mod body;
mod origin;

use std::{
    convert::Infallible,
    sync::{Arc, Mutex},
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderValue, request::Parts};
use http_body_util::{BodyExt, Full, Limited};
use muster_proto::metadata::{REPEAT_METADATA, REQUEST_ID_METADATA, UNTOUCHED_METADATA};
use muster_raft::{
    consensus::{Peer, leadership::Leadership},
    platform::connect::{self, Connect, SHORT_PING_MAX},
};
use muster_types::{id::RequestId, lock::MutexExt};
use tokio::time::{Instant, sleep_until, timeout};
use tonic::{Status, body::Body, server::NamedService, transport::Channel};
use tower::{Service, ServiceExt};

use self::{
    body::ForwardedBody,
    origin::{Origin, OriginTrust},
};
use crate::{api::authorization::AccessDenied, handle::Handle, status};

/// Maximum overhead of gRPC around a request.
const FRAME_BYTES_MAX: usize = 1 << 10;
/// Maximum time for retries of a call, from its first failure. A slowdown lengthens it.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay between two attempts at the same leader.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Header of a call that another manager has forwarded.
const PASSED_ON: &str = "muster-passed-on";

/// A service whose calls may be forwarded. Such calls are held in memory, even before their caller
/// is authenticated, so the limit must not exceed the needs of the service.
pub trait PassedOn: NamedService {
    const REQUEST_BYTES_MAX: usize;
}

impl Handle {
    /// Returns a service that serves calls here while this manager leads, and otherwise forwards
    /// them to the leader.
    #[must_use]
    pub fn forward<S: PassedOn>(
        &self,
        connect: Arc<dyn Connect>,
        service: S,
    ) -> LeaderForwarder<S> {
        LeaderForwarder {
            handle: Arc::new(self.clone()),
            leader: Arc::new(Leader {
                connect: self.platform.slowdown.adapt(connect),
                channel: Mutex::default(),
            }),
            inner: service,
        }
    }
}

#[derive(Clone, Debug)]
pub struct LeaderForwarder<S> {
    /// Cloned several times for each call.
    handle: Arc<Handle>,
    leader: Arc<Leader>,
    inner: S,
}

/// The connection to the leader, which is kept open.
#[derive(Debug)]
struct Leader {
    connect: Arc<dyn Connect>,
    channel: Mutex<Option<(Peer, Channel)>>,
}

impl Leader {
    fn channel(&self, leader: &Peer) -> Channel {
        let mut held = self.channel.locked();
        match &*held {
            Some((peer, channel)) if peer == leader => channel.clone(),
            Some(_) | None => {
                let channel = connect::channel(&self.connect, leader, SHORT_PING_MAX);
                *held = Some((leader.clone(), channel.clone()));
                channel
            }
        }
    }

    fn forget(&self, leader: &Peer) {
        let mut held = self.channel.locked();
        held.take_if(|(peer, _)| peer == leader);
    }
}

/// A buffered request, which can be sent any number of times.
struct Call {
    parts: Parts,
    body: Bytes,
}

/// Managers that the attempts at a call have reached so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReachedManagers {
    /// No manager that could have acted on the call.
    Nobody,
    Somebody,
}

impl ReachedManagers {
    /// Includes an attempt whose completion was not awaited.
    fn and(self, leadership: &Leadership) -> Self {
        match leadership {
            Leadership::Nobody => self,
            Leadership::Me { .. } | Leadership::Other { .. } => Self::Somebody,
        }
    }

    /// Removes the mark for an untouched call if an earlier attempt may have acted. A rejection only
    /// speaks for its own attempt.
    fn mark(self, mut response: http::Response<Body>) -> http::Response<Body> {
        match self {
            Self::Nobody => {}
            Self::Somebody => drop(response.headers_mut().remove(UNTOUCHED_METADATA)),
        }
        response
    }
}

enum Attempt {
    Responded(http::Response<Body>),
    /// Either the attempt changed nothing, or its outcome is remembered under the request's id.
    Repeat(Status),
}

impl<S: NamedService> NamedService for LeaderForwarder<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for LeaderForwarder<S>
where
    S: PassedOn
        + Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>
        + Clone
        + Send
        + Sync
        + 'static,
    S::Future: Send,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let this = self.clone();
        Box::pin(async move { Ok(this.serve(request).await) })
    }
}

impl<S> LeaderForwarder<S>
where
    S: PassedOn
        + Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>
        + Clone
        + Send
        + Sync
        + 'static,
    S::Future: Send,
{
    async fn serve(&self, request: http::Request<Body>) -> http::Response<Body> {
        let (mut parts, body) = request.into_parts();
        let body = match Limited::new(body, S::REQUEST_BYTES_MAX + FRAME_BYTES_MAX)
            .collect()
            .await
        {
            Ok(body) => body.to_bytes(),
            Err(_) => {
                return Status::out_of_range("the request is too large or was cut short")
                    .into_http();
            }
        };
        if parts.headers.remove(PASSED_ON).is_some() {
            match origin::word(&parts.extensions) {
                OriginTrust::Believed => {
                    let now = self.handle.platform.clock.now();
                    if let Err(denied) = origin::adopt(&mut parts, self.handle.replica(), now) {
                        return denied.into_http();
                    }
                    return self.serve_once(&Call { parts, body }).await;
                }
                OriginTrust::Unlisted(node) => {
                    return AccessDenied::Unlisted(node).status().into_http();
                }
                OriginTrust::Ignored => {}
            }
        }
        origin::strip(&mut parts.headers);
        if !parts.headers.contains_key(REQUEST_ID_METADATA) {
            let id = RequestId::from_bits(self.handle.platform.random.wide_bits()).to_string();
            if let Ok(id) = HeaderValue::from_str(&id) {
                parts.headers.insert(REQUEST_ID_METADATA, id);
            }
        }
        self.serve_until_done(&Call { parts, body }).await
    }

    async fn serve_once(&self, call: &Call) -> http::Response<Body> {
        let leadership = self.handle.replica().leadership().borrow().clone();
        match leadership {
            Leadership::Me { .. } => self.serve_here(call, &leadership).await,
            Leadership::Other { .. } | Leadership::Nobody => {
                status::not_leading(&leadership).into_http()
            }
        }
    }

    async fn serve_until_done(&self, call: &Call) -> http::Response<Body> {
        let mut leadership = self.handle.replica().leadership();
        let mut failed_at = None;
        let mut reached = ReachedManagers::Nobody;
        loop {
            let now = leadership.borrow_and_update().clone();
            let attempt = async {
                match &now {
                    Leadership::Me { .. } => attempted(self.serve_here(call, &now).await),
                    Leadership::Other { leader, .. } => self.pass_on(call, leader).await,
                    Leadership::Nobody => std::future::pending().await,
                }
            };
            let leaderless_since =
                (!now.is_known()).then(|| *failed_at.get_or_insert_with(Instant::now));
            let given_up = async {
                let Some(since) = leaderless_since else {
                    return std::future::pending().await;
                };
                // The limit may grow meanwhile.
                while since.elapsed() < self.leader_timeout() {
                    sleep_until(since + self.leader_timeout()).await;
                }
                self.handle.probe_managers().await
            };
            let another = leadership.wait_for(|then| then.is_known() && *then != now);
            let failed = tokio::select! {
                biased;
                attempt = attempt => match attempt {
                    Attempt::Responded(response) => return reached.mark(response),
                    Attempt::Repeat(why) => why,
                },
                // The new leader knows the outcome of the abandoned attempt.
                changed = another => match changed {
                    Ok(_) => {
                        reached = reached.and(&now);
                        continue;
                    }
                    Err(_closed) => return reached.and(&now).mark(status::replaced().into_http()),
                },
                report = given_up => {
                    return reached.mark(status::untouched(status::leaderless(&report)).into_http());
                }
            };
            if failed_at.get_or_insert_with(Instant::now).elapsed() >= self.leader_timeout() {
                let report = self.handle.probe_managers().await;
                return reached.mark(status::electing(failed, &report).into_http());
            }
            if !failed.metadata().contains_key(UNTOUCHED_METADATA) {
                reached = ReachedManagers::Somebody;
            }
            match timeout(RETRY_DELAY, leadership.changed()).await {
                // A change and a timeout are both reasons to try again.
                Ok(Ok(())) | Err(_) => {}
                Ok(Err(_closed)) => return reached.mark(status::replaced().into_http()),
            }
        }
    }

    fn leader_timeout(&self) -> Duration {
        self.handle.platform.slowdown.stretch(LEADER_TIMEOUT)
    }

    async fn serve_here(&self, call: &Call, leadership: &Leadership) -> http::Response<Body> {
        let service = self.inner.clone();
        match service.oneshot(call.request()).await {
            Ok(response) => ForwardedBody::of_mine(
                response,
                self.handle.replica().leadership(),
                leadership.leading(),
            ),
            Err(never) => match never {},
        }
    }

    async fn pass_on(&self, call: &Call, leader: &Peer) -> Attempt {
        let mut request = call.request();
        Origin::of(&call.parts.extensions).write(request.headers_mut());
        origin::write_name(&call.parts.extensions, request.headers_mut());
        request
            .headers_mut()
            .insert(PASSED_ON, HeaderValue::from_static("1"));
        match self.leader.channel(leader).oneshot(request).await {
            Ok(response) if wants_repetition(&response) => attempted(response),
            Ok(response) => match ForwardedBody::of_another(response).await {
                Ok(response) => Attempt::Responded(response),
                Err(broken) => Attempt::Repeat(broken),
            },
            Err(why) => {
                tracing::debug!(%leader, error = %why, "a call did not get through to the leader");
                self.leader.forget(leader);
                Attempt::Repeat(Status::unavailable(
                    "this manager cannot reach the leader; try again in a moment",
                ))
            }
        }
    }
}

impl Call {
    fn request(&self) -> http::Request<Body> {
        http::Request::from_parts(self.parts.clone(), Body::new(Full::new(self.body.clone())))
    }
}

fn wants_repetition(response: &http::Response<Body>) -> bool {
    response.headers().contains_key(REPEAT_METADATA)
}

fn attempted(mut response: http::Response<Body>) -> Attempt {
    match response.headers_mut().remove(REPEAT_METADATA) {
        Some(_) => Attempt::Repeat(
            Status::from_header_map(response.headers())
                .unwrap_or_else(|| Status::unavailable("try again in a moment")),
        ),
        None => Attempt::Responded(response),
    }
}
