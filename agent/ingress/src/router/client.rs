//! What the requests of one connection know about it, and the stream that records its activity.

use std::{
    collections::BTreeMap,
    io,
    net::IpAddr,
    pin::Pin,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll},
};

use bytes::Bytes;
use hyper::header::HeaderValue;
use muster_types::id::{ServiceId, TaskId};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::{Notify, OwnedSemaphorePermit},
};

use super::{Scheme, request_line::LinePart};
use crate::{nodes::Stream, shared::ProxyState, traffic::ClientGuard};

/// hyper drops this header without a sign if there is a `Transfer-Encoding` too, so the stream searches for it.
const LENGTH_HEADER: &[u8] = b"\ncontent-length:";
const END_OF_HEAD: usize = usize::MAX;

/// It lives until the connection closes, also after an upgrade.
#[derive(Debug)]
pub(super) struct ClientInfo {
    pub(super) shared: Arc<ProxyState>,
    pub(super) scheme: Scheme,
    pub(super) peer: IpAddr,
    pub(super) peer_header: HeaderValue,
    pub(super) port_header: HeaderValue,
    /// The PROXY header names another port than that of this node.
    pub(super) is_port_mapped: bool,
    pub(super) server_name: Option<String>,
    pub(super) login: OnceLock<ConnectionLogin>,
    pub(super) activity: ClientActivity,
    pub(super) _guards: (ClientGuard, OwnedSemaphorePermit),
}

/// NTLM and Negotiate authenticate a connection, so their client gets connections of its own to one task.
#[derive(Debug)]
pub(super) struct ConnectionLogin {
    pub(super) id: u64,
    pub(super) tasks: Mutex<BTreeMap<ServiceId, TaskId>>,
}

#[derive(Debug, Default)]
pub(super) struct ClientActivity {
    pub(super) requests_begun: AtomicUsize,
    /// The number of the last request that was read to its end, and that no other protocol can follow.
    pub(super) requests_read: AtomicUsize,
    pub(super) requests_open: AtomicUsize,
    /// Requests that the client has given up since the last check, before their response.
    pub(super) requests_cancelled: AtomicUsize,
    pub(super) flooded: Notify,
    /// Bytes have passed since the last check.
    pub(super) has_moved: AtomicBool,
    /// Bytes of an HTTP/1 request have arrived, but not yet all of its head.
    pub(super) is_in_head: AtomicBool,
    /// Number of bytes of [`LENGTH_HEADER`] that the head has matched.
    length_match: AtomicUsize,
    /// The last request was of HTTP/1 and had no body, so no part of it can follow.
    pub(super) may_park: AtomicBool,
    /// Output waits for the client to read.
    pub(super) is_blocked: AtomicBool,
    /// The next HTTP/1 response closes the connection.
    pub(super) is_last: AtomicBool,
}

impl ClientActivity {
    /// Returns whether the next byte of an HTTP/1 connection belongs to a new request.
    pub(super) fn is_read(&self) -> bool {
        self.requests_read.load(Relaxed) == self.requests_begun.load(Relaxed)
    }

    /// Returns whether the request's head had a `Content-Length`. It is false for a pipelined request.
    pub(super) fn begin_request(&self) -> bool {
        self.requests_begun.fetch_add(1, Relaxed);
        self.requests_open.fetch_add(1, Relaxed);
        self.is_in_head.store(false, Relaxed);
        self.length_match.swap(0, Relaxed) == LENGTH_HEADER.len()
    }

    fn scan_head(&self, bytes: &[u8]) {
        let mut matched = self.length_match.load(Relaxed);
        for byte in bytes {
            matched = match (LENGTH_HEADER.get(matched), byte) {
                (None, _) => break,
                (_, b'\r' | b'\n') if matched == 1 => END_OF_HEAD,
                (Some(next), _) if next.eq_ignore_ascii_case(byte) => matched + 1,
                (_, _) => usize::from(*byte == b'\n'),
            };
        }
        self.length_match.store(matched, Relaxed);
        self.is_in_head.store(true, Relaxed);
    }
}

impl Drop for ClientInfo {
    fn drop(&mut self) {
        self.shared.router.clients.fetch_sub(1, Relaxed);
    }
}

pub(super) struct ClientStream {
    pub(super) stream: Stream,
    pub(super) client: Arc<ClientInfo>,
    pub(super) is_http2: bool,
    /// The byte that has woken a parked connection.
    pub(super) peeked: Option<u8>,
    /// The state of the request line that follows this number of requests.
    pub(super) line: (usize, LinePart),
    /// Input with an encoded request line.
    pub(super) encoded: Bytes,
}

impl ClientStream {
    fn encode_line(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        let begun = self.client.activity.requests_begun.load(Relaxed);
        if self.is_http2 || !self.client.activity.is_read() {
            return None;
        }
        if self.line.0 != begun {
            self.line = (begun, LinePart::Method);
        }
        self.line.1.encode(bytes)
    }

    fn note<T>(&self, result: Poll<T>) -> Poll<T> {
        self.client
            .activity
            .is_blocked
            .store(result.is_pending(), Relaxed);
        if result.is_ready() {
            self.client.activity.has_moved.store(true, Relaxed);
        }
        result
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        if self.encoded.is_empty() {
            match self.peeked.take() {
                Some(byte) => into.put_slice(&[byte]),
                None => std::task::ready!(Pin::new(&mut self.stream).poll_read(cx, into))?,
            }
            if let Some(encoded) = self.encode_line(&into.filled()[before..]) {
                self.encoded = encoded.into();
                into.set_filled(before);
            }
        }
        let length = self.encoded.len().min(into.remaining());
        if length > 0 {
            into.put_slice(&self.encoded.split_to(length));
        }
        if !self.is_http2 && self.client.activity.requests_open.load(Relaxed) == 0 {
            self.client.activity.scan_head(&into.filled()[before..]);
        }
        self.client.activity.has_moved.store(true, Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.note(result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.note(result)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_flush(cx);
        self.client
            .activity
            .is_blocked
            .store(result.is_pending(), Relaxed);
        result
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
