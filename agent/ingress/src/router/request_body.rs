//! The body of a request on its way to a task.

use std::{
    pin::Pin,
    sync::{Arc, atomic::Ordering::Relaxed},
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
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::client::ClientInfo;

/// Time after which a task that ignores `Expect` gets the body anyway. curl and Go wait as long.
const CONTINUE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub(super) enum BodyError {
    #[error("the request's body is incomplete")]
    Incomplete(#[from] hyper::Error),
}

#[derive(Default)]
pub(super) struct RequestBody(Option<Box<Upload>>);

struct Upload {
    body: Incoming,
    client: Arc<ClientInfo>,
    /// The request's number in its connection. Zero if an upgrade can follow it.
    number: usize,
    /// The first poll of the body sends `100 Continue` to the client, so it waits for that of the task.
    invitation: Option<BoxFuture<'static, ()>>,
}

pub(super) fn wrap(
    mut request: Request<Incoming>,
    client: &Arc<ClientInfo>,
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
    let client = client.clone();
    request.map(|body| {
        RequestBody(Some(Box::new(Upload {
            body,
            client,
            number,
            invitation,
        })))
    })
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
        if let Some(invitation) = &mut upload.invitation {
            ready!(invitation.poll_unpin(cx));
            upload.invitation = None;
        }
        let frame = ready!(Pin::new(&mut upload.body).poll_frame(cx)).transpose()?;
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
