//! The backend's side of a relayed connection, with the request to send again if the connection
//! turns out to be dead.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use tokio_util::sync::WaitForCancellationFutureOwned;

use crate::{
    rotation::BackendClaim,
    upstream::{Link, Upstream},
};

/// Maximum size of a request that can be sent again. Requests without a body, for which this is
/// useful, are far smaller.
const REPLAY_BYTES_MAX: usize = 16 * 1024;

pub(super) struct Backend {
    pub(super) link: Link,
    leaving: Pin<Box<WaitForCancellationFutureOwned>>,
    unpublished: Pin<Box<WaitForCancellationFutureOwned>>,
    pub(super) deposed: Pin<Box<WaitForCancellationFutureOwned>>,
    _lease: BackendClaim,
    /// The backend has responded at least once. From then on it may close between requests, as
    /// servers do with idle connections.
    has_responded: bool,
    /// The request in flight, as long as it may have to be sent again.
    replay: Option<Vec<u8>>,
    /// The last write failed. Bytes that the backend sent earlier may still be readable.
    pub(super) is_broken: bool,
}

impl Backend {
    pub(super) fn new(upstream: Upstream<Link>) -> Self {
        let Upstream { link, lease } = upstream;
        let leaving = Box::pin(lease.leaving.clone().cancelled_owned());
        let unpublished = Box::pin(lease.unpublished.clone().cancelled_owned());
        Self {
            link,
            leaving,
            unpublished,
            deposed: Box::pin(lease.deposed.clone().cancelled_owned()),
            _lease: lease,
            has_responded: false,
            replay: None,
            is_broken: false,
        }
    }

    /// Ready once the backend has left rotation or its port is no longer published. Registers the
    /// waker until then.
    pub(super) fn poll_leaving(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match self.leaving.as_mut().poll(cx) {
            Poll::Ready(()) => Poll::Ready(()),
            Poll::Pending => self.unpublished.as_mut().poll(cx),
        }
    }

    /// Keeps the request only if the connection was used before, because only such a connection can
    /// have been closed for idleness. A backend that closes a new connection without a response may
    /// have crashed on this very request.
    pub(super) fn begin_request(&mut self) {
        self.replay = self.has_responded.then(Vec::new);
    }

    pub(super) fn sends(&mut self, bytes: &[u8]) {
        match &mut self.replay {
            Some(kept) if kept.len() + bytes.len() <= REPLAY_BYTES_MAX => {
                kept.extend_from_slice(bytes)
            }
            Some(_) | None => self.replay = None,
        }
    }

    /// Notes a part of a request that is too long to be kept.
    pub(super) fn sends_unseen(&mut self) {
        self.replay = None;
    }

    pub(super) fn mark_responded(&mut self) {
        self.has_responded = true;
        self.replay = None;
    }

    /// Returns the request in flight from its first byte, if it was kept completely.
    pub(super) fn into_replay(self) -> Option<Vec<u8>> {
        self.replay
    }

    pub(super) fn has_replay(&self) -> bool {
        self.replay.is_some()
    }
}
