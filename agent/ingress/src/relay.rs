//! Relays one client connection from accept to close. It transfers bytes in both directions with
//! flow control, and changes the backend between two HTTP requests.
//!
//! One poll function over one struct drives both directions, because a response must keep flowing
//! while a request is blocked, and either direction can close first. Bytes are read into a buffer on
//! the stack and written immediately. Only bytes that the other side does not accept are kept, at
//! most one buffer for each direction. An idle connection keeps no buffer.

mod backend;
mod bulk;
pub(super) mod stream;
mod up;

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::BytesMut;
use muster_types::lock::MutexExt;
use tokio::{
    net::TcpStream,
    time::{Sleep, sleep},
};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use self::{
    backend::Backend,
    bulk::BulkTransfer,
    stream::{Read, StepProgress, read},
};
use super::{dial, http::ExchangeTracker, shared::ProxyState, traffic::ClientGuard};
use crate::http::ExchangeState;

/// Maximum time that a client may stay connected between requests without a backend. It is longer
/// than clients keep idle connections, so the client closes first.
const PARKED_MAX: Duration = Duration::from_secs(300);

/// Maximum time without any transfer that a client may take to close after its backend has closed.
const LINGER_MAX: Duration = Duration::from_secs(30);

pub(super) async fn run(client: TcpStream, port: u16, visit: ClientGuard, shared: &ProxyState) {
    let mut relay = Relay::new(client, visit, shared);
    loop {
        match poll_fn(|cx| relay.poll(cx)).await {
            RelayAction::DialNode => match dial::upstream(shared, port, &relay.client).await {
                Some(upstream) => relay.attach(Backend::new(upstream)),
                None => {
                    relay.visit.failed();
                    return;
                }
            },
            RelayAction::Close => {
                if relay.is_between_requests() || (relay.up_shut && relay.down_closed) {
                    relay.release_backend();
                }
                return;
            }
            RelayAction::Abort => {
                relay.visit.failed();
                // After a plain close, a truncated response would look complete if the end of the
                // connection marks its end.
                if let Err(error) = relay.client.set_zero_linger() {
                    tracing::debug!(port, %error, "cannot reset the connection of a client whose backend failed");
                }
                return;
            }
        }
    }
}

/// Actions that the relay cannot take by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RelayAction {
    /// The client needs a backend.
    DialNode,
    Close,
    Abort,
}

type Transfer = Result<StepProgress, RelayAction>;

struct Relay {
    client: TcpStream,
    visit: ClientGuard,
    /// None before the first backend, and while the client is parked between requests.
    backend: Option<Backend>,
    tracker: ExchangeTracker,
    /// Bytes that were released but not yet accepted by the backend.
    up: BytesMut,
    /// More such bytes, which never left the kernel. At most one of both has bytes.
    up_bulk: BulkTransfer,
    /// Bytes that were read from the client but not released: the next request.
    held: BytesMut,
    client_closed: bool,
    /// The client's EOF was passed on to this backend.
    up_shut: bool,
    /// Bytes that the client has not accepted yet.
    down: BytesMut,
    down_bulk: BulkTransfer,
    /// No more bytes will follow those in `down`.
    down_closed: bool,
    down_shut: bool,
    stopping: CancellationToken,
    stopped: Pin<Box<WaitForCancellationFutureOwned>>,
    closing: Pin<Box<WaitForCancellationFutureOwned>>,
    idle_timer: Option<Pin<Box<Sleep>>>,
    outage_max: Duration,
}

impl Relay {
    fn new(client: TcpStream, visit: ClientGuard, shared: &ProxyState) -> Self {
        let stopping = shared.stopping.clone();
        Self {
            client,
            visit,
            backend: None,
            tracker: ExchangeTracker::new(),
            up: BytesMut::new(),
            up_bulk: BulkTransfer::default(),
            held: BytesMut::new(),
            client_closed: false,
            up_shut: false,
            down: BytesMut::new(),
            down_bulk: BulkTransfer::default(),
            down_closed: false,
            down_shut: false,
            stopped: Box::pin(stopping.clone().cancelled_owned()),
            stopping,
            closing: Box::pin(shared.closing.locked().clone().cancelled_owned()),
            idle_timer: None,
            outage_max: shared.outage_max(),
        }
    }

    fn attach(&mut self, backend: Backend) {
        self.backend = Some(backend);
        self.up_shut = false;
    }

    /// Returns whether the backend has accepted all released bytes.
    fn is_up_empty(&self) -> bool {
        self.up.is_empty() && self.up_bulk.is_empty()
    }

    fn is_down_empty(&self) -> bool {
        self.down.is_empty() && self.down_bulk.is_empty()
    }

    fn is_between_requests(&self) -> bool {
        self.tracker.state() == ExchangeState::Between
            && self.held.is_empty()
            && self.is_up_empty()
            && self.is_down_empty()
    }

    /// Closes the backend's connection after a complete exchange. Every other close breaks a hop's stream.
    fn release_backend(&mut self) {
        if let Some(backend) = self.backend.take()
            && !backend.is_broken
            && self.is_up_empty()
        {
            backend.link.release();
        }
    }

    fn drop_up(&mut self) {
        self.up.clear();
        self.up_bulk = BulkTransfer::default();
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<RelayAction> {
        // This poll only registers the waker.
        let _ = self.stopped.as_mut().poll(cx);
        match self.drive(cx) {
            Ok(()) if self.is_between_requests() && self.closing.as_mut().poll(cx).is_ready() => {
                Poll::Ready(RelayAction::Close)
            }
            Ok(()) => self.poll_idle_timer(cx).map(|()| RelayAction::Close),
            Err(next) => Poll::Ready(next),
        }
    }

    /// Transfers bytes until no more can be transferred.
    fn drive(&mut self, cx: &mut Context<'_>) -> Result<(), RelayAction> {
        loop {
            self.decide(cx)?;
            // Responses come first. They free buffers, and a closed backend is noticed before it
            // receives a request.
            let steps = [
                self.flush_down(cx)?,
                self.fill_down(cx)?,
                self.flush_up(cx)?,
                self.fill_up(cx)?,
            ];
            if steps == [StepProgress::No; 4] {
                return self.decide(cx);
            }
            self.idle_timer = None;
        }
    }

    /// Acts on the state of the connection: drops a backend that is leaving, or returns the next
    /// action.
    fn decide(&mut self, cx: &mut Context<'_>) -> Result<(), RelayAction> {
        let leaving = self
            .backend
            .as_mut()
            .is_some_and(|backend| backend.poll_leaving(cx).is_ready());
        let listing = self.tracker.state();
        let client_is_through = self.client_closed && self.held.is_empty();
        if self.down_closed {
            if self
                .backend
                .as_ref()
                .is_some_and(|backend| backend.is_broken)
            {
                self.backend_gone();
            }
            let up_over = self.backend.is_none() || self.up_shut;
            let nothing_left = (client_is_through && up_over) || self.stopping.is_cancelled();
            return if self.down_shut && nothing_left {
                Err(RelayAction::Close)
            } else {
                Ok(())
            };
        }
        match listing {
            ExchangeState::Between => {
                if leaving && self.is_up_empty() {
                    self.backend = None;
                }
                if self.is_down_empty() && (client_is_through || self.stopping.is_cancelled()) {
                    return Err(RelayAction::Close);
                }
                if self.backend.is_none() && !self.held.is_empty() {
                    return Err(RelayAction::DialNode);
                }
            }
            ExchangeState::Fresh => {
                if self.stopping.is_cancelled() {
                    return Err(RelayAction::Close);
                }
                // No byte has passed in either direction, so the backend can be dropped. The next
                // backend may use a protocol in which the server speaks first.
                if leaving && !self.client_closed {
                    self.backend = None;
                }
                if self.backend.is_none() {
                    return Err(RelayAction::DialNode);
                }
            }
            ExchangeState::Busy { .. } | ExchangeState::Last | ExchangeState::Opaque => {
                let backend = self.backend.as_mut().ok_or(RelayAction::DialNode)?;
                if listing == ExchangeState::Opaque
                    && let Some(grace) = backend.link.grace()
                {
                    grace.grant(self.outage_max);
                }
                if leaving && backend.deposed.as_mut().poll(cx).is_ready() {
                    return Err(RelayAction::Abort);
                }
            }
        }
        Ok(())
    }

    fn flush_down(&mut self, cx: &mut Context<'_>) -> Transfer {
        let moved = if self.down_bulk.is_empty() {
            stream::flush(&mut self.client, &mut self.down, cx)
        } else {
            self.down_bulk.flush(&self.client, cx)
        };
        let moved = moved.map_err(|_| RelayAction::Close)?;
        let all_passed = self.is_down_empty() && self.down_closed;
        if all_passed && !self.down_shut && stream::shutdown(&mut self.client, cx).is_ready() {
            self.down_shut = true;
            return Ok(StepProgress::Yes);
        }
        Ok(moved)
    }

    fn fill_down(&mut self, cx: &mut Context<'_>) -> Transfer {
        let is_empty = self.is_down_empty();
        let Some(backend) = self
            .backend
            .as_mut()
            .filter(|_| is_empty && !self.down_closed)
        else {
            return Ok(StepProgress::No);
        };
        let tracker = &mut self.tracker;
        let client = &mut self.client;
        let down = &mut self.down;
        let bulk = &mut self.down_bulk;
        let unseen = tracker.unseen_response();
        let response = match backend.link.socket() {
            Some(socket) if bulk.takes(unseen) => bulk.fill(socket, unseen, cx).map_ok(|read| {
                read.map(|bytes| {
                    tracker.skip_response(bytes);
                    bulk.flush(client, cx).map(drop)
                })
            }),
            Some(_) | None => read(&mut backend.link.stream(), cx, |bytes, cx| {
                bulk.saw(bytes.len());
                tracker.response(bytes);
                stream::write(client, bytes, down, cx)
            }),
        };
        match response {
            Poll::Pending => Ok(StepProgress::No),
            Poll::Ready(Ok(Read::Bytes(written))) => {
                backend.mark_responded();
                self.visit.on_response();
                written.map_err(|_| RelayAction::Close)?;
                Ok(StepProgress::Yes)
            }
            Poll::Ready(Ok(Read::Eof)) => self.backend_closed(Ok(())),
            Poll::Ready(Err(error)) => self.backend_closed(Err(error)),
        }
    }

    /// Handles a backend that has closed or failed. Hides this from the client if nothing is lost,
    /// and passes it on otherwise.
    fn backend_closed(&mut self, how: io::Result<()>) -> Transfer {
        let replay = self.backend.as_ref().is_some_and(Backend::has_replay);
        match (self.tracker.state(), how) {
            (ExchangeState::Between, _) => {
                self.release_backend();
                self.drop_up();
            }
            (ExchangeState::Busy { replayable: true }, _) if replay => {
                let kept = self
                    .backend
                    .take()
                    .and_then(Backend::into_replay)
                    .unwrap_or_default();
                self.up = BytesMut::from(kept.as_slice());
            }
            // A response that is delimited only by the end of the connection is complete only if
            // the connection closes cleanly.
            (
                ExchangeState::Fresh
                | ExchangeState::Busy { .. }
                | ExchangeState::Last
                | ExchangeState::Opaque,
                Err(_),
            ) => {
                return Err(RelayAction::Abort);
            }
            (state @ (ExchangeState::Busy { .. } | ExchangeState::Last), Ok(())) => {
                if state != ExchangeState::Last || self.visit.is_waiting() {
                    self.visit.failed();
                } else {
                    self.release_backend();
                }
                self.backend_gone();
                self.down_closed = true;
            }
            // The backend may have closed only its sending half, so the client may go on sending.
            (ExchangeState::Fresh | ExchangeState::Opaque, Ok(())) => self.down_closed = true,
        }
        Ok(StepProgress::Yes)
    }

    /// Drops the backend permanently. All further bytes of the client are discarded.
    fn backend_gone(&mut self) {
        self.backend = None;
        self.drop_up();
        self.held.clear();
    }

    /// Ready when the client has been idle for too long without a backend, or after the end of the
    /// response.
    fn poll_idle_timer(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let limit = match (self.down_closed, &self.backend) {
            (true, _) => LINGER_MAX,
            (false, None) => PARKED_MAX,
            (false, Some(_)) => return Poll::Pending,
        };
        self.idle_timer
            .get_or_insert_with(|| Box::pin(sleep(limit)))
            .as_mut()
            .poll(cx)
    }
}
