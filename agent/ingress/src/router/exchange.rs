//! The record of one request, from its head to the end of its response. The response's body carries it.

use std::{
    io,
    pin::Pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use hyper::{
    HeaderMap, Response, StatusCode, Version,
    body::{Body, Frame, Incoming, SizeHint},
    header::{self, HeaderName, HeaderValue},
};
use muster_types::id::TaskId;
use tokio::time::{Duration, Instant, timeout};
use tokio_util::sync::WaitForCancellationFutureOwned;

use super::{
    access_log::{self, AccessEntry},
    backend::BackendConnection,
    client::ClientInfo,
    counters::RequestCounters,
    index::IndexedRule,
};
use crate::upstream::Upstream;

/// Maximum number of requests that a client cancels between two checks of its connection. More are a flood of resets.
const CANCELLED_MAX: usize = 500;
/// Time for the rest of a request whose response is complete.
const UPLOAD_REST_MAX: Duration = Duration::from_secs(30);
/// nginx's status for a request that its client has given up.
const CLIENT_CLOSED: u16 = 499;
static GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

pub(super) struct Exchange {
    pub(super) client: Arc<ClientInfo>,
    pub(super) version: Version,
    pub(super) had_length: bool,
    pub(super) began: Instant,
    pub(super) rule: Option<Arc<IndexedRule>>,
    pub(super) task: Option<TaskId>,
    pub(super) head: Option<LoggedHead>,
    /// The reason for the proxy's own error, if the client does not get all of it.
    pub(super) cause: Option<String>,
    /// The values of `Set-Cookie` with which authentication services have allowed the request.
    pub(super) auth_cookies: Vec<HeaderValue>,
    status: Option<StatusCode>,
    has_failed: bool,
    bytes: usize,
}

/// The request as it has arrived, for a log and for a second search of its rule.
pub(super) struct LoggedHead {
    pub(super) is_always_logged: bool,
    pub(super) client: Option<std::net::IpAddr>,
    /// That of the client before a trusted proxy.
    pub(super) scheme: super::Scheme,
    pub(super) method: hyper::Method,
    pub(super) uri: hyper::Uri,
    pub(super) host: Option<HeaderValue>,
    pub(super) user_agent: Option<HeaderValue>,
}

pub(super) enum ResponseContent {
    Own(Bytes),
    /// The connection returns to the pool after a complete body.
    Forwarded(Incoming, Upstream<Box<BackendConnection>>),
}

pub(super) struct ResponseBody {
    content: ResponseContent,
    is_complete: bool,
    /// Set once the body has to wait, which a stream does.
    deposed: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
    exchange: Exchange,
}

/// The codes are UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL, UNAVAILABLE and DATA_LOSS.
fn has_grpc_error(headers: &HeaderMap) -> bool {
    headers
        .get(&GRPC_STATUS)
        .is_some_and(|code| matches!(code.as_bytes(), b"2" | b"4" | b"12" | b"13" | b"14" | b"15"))
}

impl Exchange {
    pub(super) fn begin(client: Arc<ClientInfo>, version: Version) -> Self {
        Self {
            had_length: client.activity.begin_request(),
            client,
            version,
            began: Instant::now(),
            rule: None,
            task: None,
            head: None,
            cause: None,
            auth_cookies: Vec::new(),
            status: None,
            has_failed: false,
            bytes: 0,
        }
    }

    fn counters(&self) -> impl Iterator<Item = &RequestCounters> {
        self.rule
            .iter()
            .flat_map(|rule| {
                [
                    Some(&*rule.counters),
                    self.task
                        .and_then(|task| Some(&rule.counters_of(task)?.finished)),
                ]
            })
            .flatten()
    }

    fn count(&mut self, status: StatusCode) {
        self.status = Some(status);
        self.counters()
            .for_each(|counters| counters.add_response(status, self.began.elapsed()));
    }

    fn fail(&mut self) {
        if !std::mem::replace(&mut self.has_failed, true) {
            self.counters().for_each(RequestCounters::add_error);
            if let Some(rule) = &self.rule {
                rule.counters.add_failed_client(self.client_address());
            }
        }
    }

    /// Returns the address of the client before a trusted proxy.
    fn client_address(&self) -> Option<std::net::IpAddr> {
        self.head.as_ref()?.client
    }

    pub(super) fn respond(
        mut self,
        mut response: Response<ResponseContent>,
    ) -> Response<ResponseBody> {
        self.count(response.status());
        if response.status().is_server_error() || has_grpc_error(response.headers()) {
            self.fail();
        } else if let Some(rule) = &self.rule {
            let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
            if matches!(response.body(), ResponseContent::Own(_)) && !is_upgrade {
                rule.counters.add_unforwarded();
            } else if !response.status().is_client_error() {
                rule.counters.add_served_client(self.client_address());
            }
        }
        if self.version != Version::HTTP_2 && self.client.activity.is_last.load(Relaxed) {
            response
                .headers_mut()
                .entry(header::CONNECTION)
                .or_insert(HeaderValue::from_static("close"));
        }
        *response.version_mut() = self.version;
        response.map(|content| ResponseBody {
            content,
            is_complete: false,
            deposed: None,
            exchange: self,
        })
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        if self.status.is_none()
            && let Ok(status) = StatusCode::from_u16(CLIENT_CLOSED)
        {
            self.count(status);
            if self
                .client
                .activity
                .requests_cancelled
                .fetch_add(1, Relaxed)
                >= CANCELLED_MAX
            {
                self.client.activity.flooded.notify_one();
            }
        }
        self.client.activity.requests_open.fetch_sub(1, Relaxed);
        if let Some(head) = self
            .head
            .take_if(|head| head.is_always_logged || self.cause.is_some())
        {
            self.client.shared.router.log(&AccessEntry {
                method: access_log::field(head.method.as_str()),
                host: head.host.map(access_log::field),
                path: access_log::field(head.uri.path()),
                user_agent: head.user_agent.map(access_log::field),
                error: self.cause.take().map(access_log::field),
                status: self.status.map_or(CLIENT_CLOSED, u16::from),
                bytes: self.bytes,
                service: self.rule.as_ref().map(|rule| rule.service.name.clone()),
                task: self.task.map(|task| task.to_string()),
                ..AccessEntry::new(head.client, self.began.elapsed())
            });
        }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let Self {
            content, deposed, ..
        } = &mut *self;
        let next = match content {
            ResponseContent::Own(text) => {
                (!text.is_empty()).then(|| Ok(Frame::data(std::mem::take(text))))
            }
            ResponseContent::Forwarded(body, Upstream { link, lease }) => {
                if let Poll::Ready(next) = link.drive(cx, |cx| Pin::new(&mut *body).poll_frame(cx))
                {
                    next.map(|frame| frame.map_err(io::Error::other))
                } else {
                    let deposed = deposed
                        .get_or_insert_with(|| Box::pin(lease.deposed.clone().cancelled_owned()));
                    ready!(deposed.as_mut().poll(cx));
                    Some(Err(io::Error::other("another task has become the primary")))
                }
            }
        };
        match &next {
            None => self.is_complete = true,
            Some(Err(error)) => {
                self.exchange.cause = Some(access_log::causes(error));
                self.exchange.fail();
            }
            Some(Ok(frame)) => {
                self.exchange.bytes += frame.data_ref().map_or(0, Bytes::len);
                self.is_complete = frame.is_trailers();
                if frame.trailers_ref().is_some_and(has_grpc_error) {
                    self.exchange.fail();
                }
            }
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        match &self.content {
            ResponseContent::Own(text) => text.is_empty(),
            ResponseContent::Forwarded(body, _) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            ResponseContent::Own(text) => SizeHint::with_exact(text.len() as u64),
            ResponseContent::Forwarded(body, _) => body.size_hint(),
        }
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        if (self.is_complete || self.is_end_stream())
            && let ResponseContent::Forwarded(_body, upstream) =
                std::mem::replace(&mut self.content, ResponseContent::Own(Bytes::new()))
            && let Some(rest) = self.exchange.client.shared.router.pool.put(upstream.link)
        {
            let client = self.exchange.client.clone();
            let lease = upstream.lease;
            client.activity.requests_open.fetch_add(1, Relaxed);
            tokio::spawn(async move {
                let _timed_out = timeout(UPLOAD_REST_MAX, rest).await;
                client.activity.requests_open.fetch_sub(1, Relaxed);
                drop(lease);
            });
        }
    }
}
