//! Tracks the messages of one HTTP/1 connection to know when the connection is between two
//! requests. Only then may its backend change. Pure: the relay passes in all bytes of both
//! directions and queries the state of the connection.
//!
//! The tracker changes no byte, and delays none within a message. It releases a second request only
//! after the first has its response, so at most one request is in flight. A connection that the
//! tracker does not understand becomes [`ExchangeState::Opaque`] permanently: all bytes pass, and
//! the backend stays.

mod chunked;
mod head;

use chunked::{BodyProgress, ChunkedState};
use head::{Framing, HeadCollector, Method, Persistence, RequestHead};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExchangeState {
    /// No byte has passed yet. Any backend can be used, whatever the protocol.
    Fresh,
    /// The last request has its complete response, and the next one has not begun.
    Between,
    /// A request or its response is in progress. `replayable` means that the request can safely be
    /// sent again to another backend, from its first byte.
    Busy { replayable: bool },
    /// The connection closes after this response.
    Last,
    /// The connection does not use HTTP/1, or has stopped using it.
    Opaque,
}

#[derive(Debug)]
pub(super) struct ExchangeTracker {
    mode: TrackerMode,
    request: MessageState<RequestHead>,
    response: MessageState<()>,
    /// Number of completed exchanges.
    exchanges: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TrackerMode {
    Http,
    Last,
    Opaque,
}

/// The progress of one message. `H` is the information that is kept from its head.
#[derive(Debug)]
enum MessageState<H> {
    Awaited,
    Head(HeadCollector),
    Body(H, Body),
    Done(H),
}

#[derive(Debug)]
enum Body {
    Length(u64),
    Chunked(ChunkedState),
}

impl Body {
    fn new(framing: Framing) -> Option<Self> {
        match framing {
            Framing::Length(0) | Framing::Unsaid => None,
            Framing::Length(length) => Some(Self::Length(length)),
            Framing::Chunked => Some(Self::Chunked(ChunkedState::new())),
        }
    }

    fn advance(&mut self, bytes: &[u8]) -> Result<BodyProgress, chunked::MalformedBody> {
        match self {
            Self::Chunked(chunked) => chunked.advance(bytes),
            Self::Length(left) => match usize::try_from(*left) {
                Ok(whole) if whole <= bytes.len() => Ok(BodyProgress::Complete(whole)),
                Ok(_) | Err(_) => {
                    *left -= bytes.len() as u64;
                    Ok(BodyProgress::All)
                }
            },
        }
    }
}

impl<H> MessageState<H> {
    fn after_head(head: H, body: Option<Body>) -> Self {
        match body {
            Some(body) => Self::Body(head, body),
            None => Self::Done(head),
        }
    }
}

impl ExchangeTracker {
    pub(super) fn new() -> Self {
        Self {
            mode: TrackerMode::Http,
            request: MessageState::Awaited,
            response: MessageState::Awaited,
            exchanges: 0,
        }
    }

    pub(super) fn state(&self) -> ExchangeState {
        match (self.mode, &self.request, &self.response) {
            (TrackerMode::Opaque, ..) => ExchangeState::Opaque,
            (TrackerMode::Last, ..) => ExchangeState::Last,
            (TrackerMode::Http, MessageState::Awaited, MessageState::Awaited)
                if self.exchanges == 0 =>
            {
                ExchangeState::Fresh
            }
            (TrackerMode::Http, MessageState::Awaited, MessageState::Awaited) => {
                ExchangeState::Between
            }
            // An incomplete head is not a request yet, so the backend has not acted on it.
            (TrackerMode::Http, MessageState::Head(_), MessageState::Awaited) => {
                ExchangeState::Busy { replayable: true }
            }
            (
                TrackerMode::Http,
                MessageState::Body(head, _) | MessageState::Done(head),
                MessageState::Awaited,
            ) => ExchangeState::Busy {
                replayable: matches!(head.method, Method::Idempotent | Method::Head),
            },
            (
                TrackerMode::Http,
                _,
                MessageState::Head(_) | MessageState::Body(..) | MessageState::Done(()),
            ) => ExchangeState::Busy { replayable: false },
        }
    }

    /// Returns how many of the client's next bytes may pass without [`ExchangeTracker::request`]. The end of
    /// a message is never among them.
    pub(super) fn unseen_request(&self) -> u64 {
        match &self.request {
            MessageState::Body(_, body) => self.unseen(Some(body)),
            MessageState::Awaited | MessageState::Head(_) | MessageState::Done(_) => {
                self.unseen(None)
            }
        }
    }

    /// Like [`ExchangeTracker::unseen_request`], for the backend.
    pub(super) fn unseen_response(&self) -> u64 {
        match &self.response {
            MessageState::Body((), body) => self.unseen(Some(body)),
            MessageState::Awaited | MessageState::Head(_) | MessageState::Done(()) => {
                self.unseen(None)
            }
        }
    }

    fn unseen(&self, body: Option<&Body>) -> u64 {
        match (self.mode, body) {
            (TrackerMode::Last | TrackerMode::Opaque, _) => u64::MAX,
            (TrackerMode::Http, Some(Body::Length(left))) => left.saturating_sub(1),
            (TrackerMode::Http, Some(Body::Chunked(_)) | None) => 0,
        }
    }

    /// Notes that this many bytes of the client have passed unseen.
    pub(super) fn skip_request(&mut self, bytes: usize) {
        if let MessageState::Body(_, Body::Length(left)) = &mut self.request {
            *left = left.saturating_sub(bytes as u64);
        }
    }

    pub(super) fn skip_response(&mut self, bytes: usize) {
        if let MessageState::Body((), Body::Length(left)) = &mut self.response {
            *left = left.saturating_sub(bytes as u64);
        }
    }

    /// Processes bytes of the client and returns how many of them may go to the backend
    /// immediately. The others wait until the response is complete.
    pub(super) fn request(&mut self, bytes: &[u8]) -> usize {
        let mut passed = 0;
        while passed < bytes.len() && self.mode == TrackerMode::Http {
            let rest = &bytes[passed..];
            match &mut self.request {
                MessageState::Awaited => match rest[0] {
                    // Some clients send an extra CRLF after a body.
                    b'\r' | b'\n' if self.exchanges > 0 => passed += 1,
                    first if is_token(first) => {
                        self.request = MessageState::Head(HeadCollector::default())
                    }
                    _ => self.mode = TrackerMode::Opaque,
                },
                MessageState::Head(head) => match head.take(rest) {
                    Ok(None) => return bytes.len(),
                    Ok(Some(taken)) => {
                        passed += taken;
                        match head.request() {
                            Ok(head) => {
                                self.request =
                                    MessageState::after_head(head, Body::new(head.framing))
                            }
                            Err(head::NotUnderstood) => self.mode = TrackerMode::Opaque,
                        }
                    }
                    Err(head::NotUnderstood) => self.mode = TrackerMode::Opaque,
                },
                MessageState::Body(head, body) => match body.advance(rest) {
                    Ok(BodyProgress::All) => return bytes.len(),
                    Ok(BodyProgress::Complete(taken)) => {
                        passed += taken;
                        self.request = MessageState::Done(*head);
                    }
                    Err(chunked::MalformedBody) => self.mode = TrackerMode::Opaque,
                },
                MessageState::Done(_) => {
                    self.finish_exchange();
                    if matches!(self.request, MessageState::Done(_)) {
                        return passed;
                    }
                }
            }
        }
        self.finish_exchange();
        match self.mode {
            TrackerMode::Http => passed,
            TrackerMode::Last | TrackerMode::Opaque => bytes.len(),
        }
    }

    /// Processes bytes of the backend. All of them go to the client.
    pub(super) fn response(&mut self, bytes: &[u8]) {
        let mut passed = 0;
        while passed < bytes.len() && self.mode == TrackerMode::Http {
            let rest = &bytes[passed..];
            match &mut self.response {
                MessageState::Awaited => {
                    // Tracking stops if a backend speaks first, or before it can know the request.
                    self.response = MessageState::Head(HeadCollector::default());
                    if matches!(self.request, MessageState::Awaited | MessageState::Head(_)) {
                        self.mode = TrackerMode::Opaque;
                    }
                }
                MessageState::Head(head) => match head.take(rest) {
                    Ok(None) => return,
                    Ok(Some(taken)) => {
                        passed += taken;
                        self.response_head();
                    }
                    Err(head::NotUnderstood) => self.mode = TrackerMode::Opaque,
                },
                MessageState::Body((), body) => match body.advance(rest) {
                    Ok(BodyProgress::All) => return,
                    Ok(BodyProgress::Complete(taken)) => {
                        passed += taken;
                        self.response = MessageState::Done(());
                    }
                    Err(chunked::MalformedBody) => self.mode = TrackerMode::Opaque,
                },
                // The backend has sent more than was requested.
                MessageState::Done(()) => self.mode = TrackerMode::Opaque,
            }
        }
        self.finish_exchange();
    }

    fn response_head(&mut self) {
        let (
            MessageState::Head(collected),
            MessageState::Body(request, _) | MessageState::Done(request),
        ) = (&self.response, &self.request)
        else {
            self.mode = TrackerMode::Opaque;
            return;
        };
        let Ok(head) = collected.response() else {
            self.mode = TrackerMode::Opaque;
            return;
        };
        let success = (200..300).contains(&head.status);
        if head.status == 101 || (request.method == Method::Connect && success) {
            self.mode = TrackerMode::Opaque;
            return;
        }
        if head.status < 200 {
            // The final response is still to come after 100 Continue and other interim responses.
            self.response = MessageState::Head(HeadCollector::default());
            return;
        }
        let bodiless = request.method == Method::Head || matches!(head.status, 204 | 304);
        if !bodiless && head.framing == Framing::Unsaid {
            self.mode = TrackerMode::Last;
            return;
        }
        if head.persistence == Persistence::Close
            && let MessageState::Body(request, _) | MessageState::Done(request) = &mut self.request
        {
            request.persistence = Persistence::Close;
        }
        let body = if bodiless {
            None
        } else {
            Body::new(head.framing)
        };
        self.response = MessageState::after_head((), body);
    }

    /// Finishes the exchange if both messages are complete. The next request may then begin, or the
    /// connection is on its last exchange.
    fn finish_exchange(&mut self) {
        if self.mode != TrackerMode::Http {
            return;
        }
        if let (MessageState::Done(request), MessageState::Done(())) =
            (&self.request, &self.response)
        {
            match request.persistence {
                Persistence::KeepAlive => {
                    self.exchanges += 1;
                    self.request = MessageState::Awaited;
                    self.response = MessageState::Awaited;
                }
                Persistence::Close => self.mode = TrackerMode::Last,
            }
        }
    }
}

/// Returns true if a method name may begin with this byte. TLS and most binary protocols begin
/// differently.
fn is_token(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte)
}

#[cfg(test)]
mod tests;
