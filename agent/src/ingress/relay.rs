//! Relays one client connection from accept to close. It transfers bytes in both directions with
//! flow control, and changes the backend between two HTTP requests.
//!
//! One poll function over one struct drives both directions, because a response must keep flowing
//! while a request is blocked, and either direction can end first. Bytes are read into a buffer on
//! the stack and written immediately. Only bytes that the other side does not accept are kept, at
//! most one buffer for each direction. An idle connection keeps no buffer.

mod backend;
mod bulk;
mod stream;
mod up;

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::BytesMut;
use tokio::{
    net::TcpStream,
    time::{Sleep, sleep},
};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use self::{
    backend::Backend,
    bulk::Bulk,
    stream::{Moved, Read, read},
};
use super::{dial, http::Tracker, lock::locked, shared::Shared, traffic::Visit};
use crate::ingress::http::ExchangeState;

/// Maximum time that a client may stay connected between requests without a backend. It is longer
/// than clients keep idle connections, so that the client closes first.
const PARKED_MAX: Duration = Duration::from_secs(300);

/// Maximum time without any transfer that a client may take to close after its backend has closed.
const LINGER_MAX: Duration = Duration::from_secs(30);

pub(super) async fn run(client: TcpStream, port: u16, visit: Visit, shared: &Shared) {
    let mut relay = Relay::new(client, visit, shared);
    loop {
        match poll_fn(|cx| relay.poll(cx)).await {
            Next::Dial => match dial::upstream(shared, port, &relay.client).await {
                Some(upstream) => relay.attach(Backend::new(upstream)),
                None => {
                    relay.visit.failed();
                    return;
                }
            },
            Next::Close => return,
            Next::Abort => {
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
enum Next {
    /// The client needs a backend.
    Dial,
    Close,
    Abort,
}

type Transfer = Result<Moved, Next>;

struct Relay {
    client: TcpStream,
    visit: Visit,
    /// None before the first backend, and while the client is parked between requests.
    backend: Option<Backend>,
    tracker: Tracker,
    /// Bytes that were released but not yet accepted by the backend.
    up: BytesMut,
    /// More such bytes, which never left the kernel. At most one of both has bytes.
    up_bulk: Bulk,
    /// Bytes that were read from the client but not released: the next request.
    held: BytesMut,
    client_ended: bool,
    /// The end of the client's stream was passed on to this backend.
    up_shut: bool,
    /// Bytes that the client has not accepted yet.
    down: BytesMut,
    down_bulk: Bulk,
    /// No more bytes will follow those in `down`.
    down_ended: bool,
    down_shut: bool,
    stopping: CancellationToken,
    stopped: Pin<Box<WaitForCancellationFutureOwned>>,
    closing: Pin<Box<WaitForCancellationFutureOwned>>,
    patience: Option<Pin<Box<Sleep>>>,
}

impl Relay {
    fn new(client: TcpStream, visit: Visit, shared: &Shared) -> Self {
        let stopping = shared.stopping.clone();
        Self {
            client,
            visit,
            backend: None,
            tracker: Tracker::new(),
            up: BytesMut::new(),
            up_bulk: Bulk::default(),
            held: BytesMut::new(),
            client_ended: false,
            up_shut: false,
            down: BytesMut::new(),
            down_bulk: Bulk::default(),
            down_ended: false,
            down_shut: false,
            stopped: Box::pin(stopping.clone().cancelled_owned()),
            stopping,
            closing: Box::pin(locked(&shared.closing).clone().cancelled_owned()),
            patience: None,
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

    fn drop_up(&mut self) {
        self.up.clear();
        self.up_bulk = Bulk::default();
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Next> {
        // This poll only registers the waker.
        let _ = self.stopped.as_mut().poll(cx);
        match self.drive(cx) {
            Ok(()) if self.is_between_requests() && self.closing.as_mut().poll(cx).is_ready() => {
                Poll::Ready(Next::Close)
            }
            Ok(()) => self.poll_patience(cx).map(|()| Next::Close),
            Err(next) => Poll::Ready(next),
        }
    }

    /// Transfers bytes until no more can be transferred.
    fn drive(&mut self, cx: &mut Context<'_>) -> Result<(), Next> {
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
            if steps == [Moved::No; 4] {
                return self.decide(cx);
            }
            self.patience = None;
        }
    }

    /// Acts on the state of the connection: drops a backend that is leaving, or returns the next
    /// action.
    fn decide(&mut self, cx: &mut Context<'_>) -> Result<(), Next> {
        let leaving = self
            .backend
            .as_mut()
            .is_some_and(|backend| backend.poll_leaving(cx).is_ready());
        let listing = self.tracker.state();
        let client_is_through = self.client_ended && self.held.is_empty();
        if self.down_ended {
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
                Err(Next::Close)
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
                    return Err(Next::Close);
                }
                if self.backend.is_none() && !self.held.is_empty() {
                    return Err(Next::Dial);
                }
            }
            ExchangeState::Fresh => {
                if self.stopping.is_cancelled() {
                    return Err(Next::Close);
                }
                // No byte has passed in either direction, so the backend can be dropped. The next
                // backend may use a protocol in which the server speaks first.
                if leaving && !self.client_ended {
                    self.backend = None;
                }
                if self.backend.is_none() {
                    return Err(Next::Dial);
                }
            }
            ExchangeState::Busy { .. } | ExchangeState::Last | ExchangeState::Opaque => {
                if self.backend.is_none() {
                    return Err(Next::Dial);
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
        let moved = moved.map_err(|_| Next::Close)?;
        let all_passed = self.is_down_empty() && self.down_ended;
        if all_passed && !self.down_shut && stream::shutdown(&mut self.client, cx).is_ready() {
            self.down_shut = true;
            return Ok(Moved::Yes);
        }
        Ok(moved)
    }

    fn fill_down(&mut self, cx: &mut Context<'_>) -> Transfer {
        let is_empty = self.is_down_empty();
        let Some(backend) = self
            .backend
            .as_mut()
            .filter(|_| is_empty && !self.down_ended)
        else {
            return Ok(Moved::No);
        };
        let (tracker, client, down) = (&mut self.tracker, &mut self.client, &mut self.down);
        let (bulk, unseen) = (&mut self.down_bulk, tracker.unseen_response());
        let answer = match backend.link.socket() {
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
        match answer {
            Poll::Pending => Ok(Moved::No),
            Poll::Ready(Ok(Read::Bytes(written))) => {
                backend.answers();
                self.visit.answered();
                written.map_err(|_| Next::Close)?;
                Ok(Moved::Yes)
            }
            Poll::Ready(Ok(Read::End)) => self.backend_ended(Ok(())),
            Poll::Ready(Err(error)) => self.backend_ended(Err(error)),
        }
    }

    /// Handles a backend that has closed or failed. Hides this from the client if nothing is lost,
    /// and passes it on otherwise.
    fn backend_ended(&mut self, how: io::Result<()>) -> Transfer {
        let replay = self.backend.as_ref().is_some_and(Backend::has_replay);
        match (self.tracker.state(), how) {
            (ExchangeState::Between, _) => {
                self.drop_up();
                self.backend = None;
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
            // the connection ends regularly.
            (
                ExchangeState::Fresh
                | ExchangeState::Busy { .. }
                | ExchangeState::Last
                | ExchangeState::Opaque,
                Err(_),
            ) => {
                return Err(Next::Abort);
            }
            (state @ (ExchangeState::Busy { .. } | ExchangeState::Last), Ok(())) => {
                if state != ExchangeState::Last || self.visit.is_waiting() {
                    self.visit.failed();
                }
                self.backend_gone();
                self.down_ended = true;
            }
            // The backend may have closed only its sending half, so the client may go on sending.
            (ExchangeState::Fresh | ExchangeState::Opaque, Ok(())) => self.down_ended = true,
        }
        Ok(Moved::Yes)
    }

    /// Drops the backend permanently. All further bytes of the client are discarded.
    fn backend_gone(&mut self) {
        self.backend = None;
        self.drop_up();
        self.held.clear();
    }

    /// Ready when the client has been idle for too long without a backend, or after the end of the
    /// response.
    fn poll_patience(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let limit = match (self.down_ended, &self.backend) {
            (true, _) => LINGER_MAX,
            (false, None) => PARKED_MAX,
            (false, Some(_)) => return Poll::Pending,
        };
        self.patience
            .get_or_insert_with(|| Box::pin(sleep(limit)))
            .as_mut()
            .poll(cx)
    }
}
