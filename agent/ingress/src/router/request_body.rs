//! The body of a request on its way to a task.

use std::{
    pin::Pin,
    sync::{Arc, Mutex, OnceLock, atomic::Ordering::Relaxed},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use hyper::{
    Request, StatusCode,
    body::{Body, Frame, Incoming, SizeHint},
    header,
};
use muster_types::{
    lock::MutexExt,
    route::table::{Middleware, RouteRule},
    show,
};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::client::ClientInfo;

/// Time after which a task that ignores `Expect` gets the body anyway. curl and Go wait as long.
const CONTINUE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum BodyError {
    #[error("the request's body is incomplete")]
    Incomplete,
    #[error("the request's body is larger than {}", show::bytes(*.0))]
    TooLarge(u64),
}

/// The time since which the proxy waits for the task. `None` while it waits for the client.
#[derive(Clone, Default)]
pub(super) struct TaskWait(Arc<Mutex<Option<Instant>>>);

impl TaskWait {
    pub(super) async fn exceeds(&self, limit: Duration) {
        self.set(true);
        loop {
            let waited = self
                .0
                .locked()
                .map_or(Duration::ZERO, |since| since.elapsed());
            if waited >= limit {
                return;
            }
            sleep(limit - waited).await;
        }
    }

    fn set(&self, is_waiting: bool) {
        *self.0.locked() = is_waiting.then(Instant::now);
    }
}

#[derive(Default)]
pub(super) struct RequestBody(Option<Box<Upload>>);

/// What the sender of a request knows about the body that its connection polls.
#[derive(Default)]
pub(super) struct UploadState {
    /// HTTP/2 reports it only as a reset.
    pub(super) error: OnceLock<BodyError>,
    is_released: OnceLock<bool>,
}

impl UploadState {
    /// Returns whether the body still waited for its invitation. The task could read it as another request, so it
    /// is never sent.
    pub(super) fn withhold(&self) -> bool {
        !self.is_released.get_or_init(|| false)
    }
}

impl RequestBody {
    pub(super) fn state(&self) -> Option<Arc<UploadState>> {
        self.0.as_ref().map(|upload| upload.state.clone())
    }
}

struct Upload {
    state: Arc<UploadState>,
    body: Incoming,
    bytes: u64,
    bytes_max: u64,
    wait: Option<TaskWait>,
    client: Arc<ClientInfo>,
    /// The request's number in its connection. Zero if an upgrade can follow it.
    number: usize,
    /// The first poll of the body sends `100 Continue` to the client, so it waits for that of the task.
    invitation: Option<BoxFuture<'static, ()>>,
}

pub(super) fn wrap(
    mut request: Request<Incoming>,
    client: &Arc<ClientInfo>,
    rule: &RouteRule,
    wait: Option<TaskWait>,
) -> Request<RequestBody> {
    if request.body().is_end_stream() {
        return request.map(|_| RequestBody::default());
    }
    let invitation = request.headers().contains_key(header::EXPECT).then(|| {
        let token = CancellationToken::new();
        let invited = token.clone().cancelled_owned();
        hyper::ext::on_informational(&mut request, move |response| {
            if response.status() == StatusCode::CONTINUE {
                token.cancel();
            }
        });
        async { timeout(CONTINUE_TIMEOUT, invited).await.unwrap_or_default() }.boxed()
    });
    let number = if request.headers().contains_key(header::UPGRADE) {
        0
    } else {
        client.activity.requests_begun.load(Relaxed)
    };
    let bytes_max = rule.middlewares.iter().fold(u64::MAX, |max, middleware| {
        if let Middleware::MaxBody(limit) = middleware {
            max.min(*limit)
        } else {
            max
        }
    });
    let client = client.clone();
    request.map(|body| {
        RequestBody(Some(Box::new(Upload {
            body,
            state: Arc::default(),
            bytes: 0,
            bytes_max,
            wait,
            client,
            number,
            invitation,
        })))
    })
}

impl Upload {
    fn poll_client(&mut self, cx: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        if let Some(invitation) = &mut self.invitation {
            ready!(invitation.poll_unpin(cx));
            self.invitation = None;
        }
        if *self.state.is_released.get_or_init(|| true) {
            Pin::new(&mut self.body).poll_frame(cx)
        } else {
            Poll::Pending
        }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Some(upload) = &mut self.0 else {
            return Poll::Ready(None);
        };
        let polled = upload.poll_client(cx);
        if let Some(wait) = &upload.wait {
            wait.set(polled.is_ready());
        }
        let fail = |error| *upload.state.error.get_or_init(|| error);
        let frame = ready!(polled)
            .transpose()
            .map_err(|_| fail(BodyError::Incomplete))?;
        upload.bytes += frame
            .as_ref()
            .and_then(Frame::data_ref)
            .map_or(0, Bytes::len) as u64;
        if upload.bytes > upload.bytes_max {
            return Poll::Ready(Some(Err(fail(BodyError::TooLarge(upload.bytes_max)))));
        }
        if frame.is_none() || upload.body.is_end_stream() {
            upload
                .client
                .activity
                .requests_read
                .fetch_max(upload.number, Relaxed);
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.0
            .as_ref()
            .is_none_or(|upload| upload.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.0
            .as_ref()
            .map_or(SizeHint::with_exact(0), |upload| upload.body.size_hint())
    }
}
