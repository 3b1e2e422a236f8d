//! Either end of a connection between two nodes that carries the bytes of a client.
//!
//! A client may read as slowly as it likes, so bytes may wait here forever. The kernel's own limit
//! for waiting bytes (`TCP_USER_TIMEOUT`) cannot distinguish a paused reader from a dead host, and TCP
//! keep-alive sends no probes while bytes wait. The difference is that a live host responds
//! retransmissions. While bytes may be waiting, this module therefore checks how many
//! retransmissions in a row were not acknowledged. An idle connection costs nothing and is left to the
//! keep-alive, which gives up after 8 s. With an [`IdleGrace`], `TCP_USER_TIMEOUT` extends that until the
//! connection is used again.

mod tcp_info;

use std::{
    future::Future as _,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use muster_agent::dial::IdleGrace;
use socket2::SockRef;
use tcp_info::TcpInfo;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::{Instant, Sleep, sleep},
};

/// Interval between two checks while bytes may be waiting.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of unacknowledged retransmissions. Their intervals grow, so this many take about six
/// seconds on a fast network. The connection survives an interruption of three seconds.
const REPEATED_MAX: u8 = 5;
/// Data that arrives later than this after the request may be part of a download.
const RESPONSE_MAX: Duration = Duration::from_millis(500);
/// So may this many bytes. A client of HTTP/2 or SSH keeps sending during a download.
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// The kernel counts an outage from the last keep-alive probe before it, to the first one after it.
const PROBE_AGE_MAX: Duration = Duration::from_secs(8);

/// The party on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HopEnd {
    Client,
    Task,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HopActivity {
    Sent,
    Received,
    /// The socket has the timeout of its grace.
    Idle,
}

/// A stream over one TCP connection.
pub(crate) trait OverTcp: AsyncRead + AsyncWrite + Unpin {
    fn socket(&self) -> &TcpStream;
}

impl OverTcp for tokio_rustls::client::TlsStream<TcpStream> {
    fn socket(&self) -> &TcpStream {
        self.get_ref().0
    }
}

#[derive(Debug)]
pub(crate) struct RelayedStream<S> {
    stream: S,
    end: HopEnd,
    grace: IdleGrace,
    activity: HopActivity,
    /// Since the connection was last idle.
    received_bytes: usize,
    /// Identifies the client whose bytes are counted.
    grace_resets: u64,
    /// None while the connection is left to the keep-alive.
    next_check: Option<Pin<Box<Sleep>>>,
}

impl<S: OverTcp> RelayedStream<S> {
    pub(crate) fn new(stream: S, end: HopEnd, grace: IdleGrace) -> io::Result<Self> {
        SockRef::from(stream.socket()).set_tcp_user_timeout(None)?;
        Ok(Self {
            stream,
            end,
            grace,
            activity: HopActivity::Sent,
            received_bytes: 0,
            grace_resets: 0,
            next_check: None,
        })
    }

    fn note(&mut self, activity: HopActivity) -> io::Result<()> {
        if std::mem::replace(&mut self.activity, activity) == HopActivity::Idle {
            SockRef::from(self.stream.socket()).set_tcp_user_timeout(None)?;
        }
        self.next_check
            .get_or_insert_with(|| Box::pin(sleep(POLL_INTERVAL)));
        Ok(())
    }

    /// Returns an error once the other host is considered dead. Wakes the task for the next check.
    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        while let Some(next_check) = &mut self.next_check {
            if next_check.as_mut().poll(context).is_pending() {
                return Ok(());
            }
            let info = TcpInfo::of(self.stream.socket())?;
            if info.repeated >= REPEATED_MAX {
                return Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    "the other host has stopped responding",
                ));
            }
            let is_client = self.end == HopEnd::Client;
            let grace = self
                .grace
                .get()
                .filter(|_| !is_client || self.activity == HopActivity::Received);
            if info.is_something_waiting
                || is_client && grace.is_some() && may_be_download(info, self.received_bytes)
            {
                next_check.as_mut().reset(Instant::now() + POLL_INTERVAL);
                continue;
            }
            self.next_check = None;
            if let Some(grace) = grace {
                SockRef::from(self.stream.socket())
                    .set_tcp_user_timeout(Some(grace + PROBE_AGE_MAX))?;
                self.activity = HopActivity::Idle;
                self.received_bytes = 0;
            }
        }
        Ok(())
    }
}

/// A long response counts as complete once the other host has acknowledged a probe after it.
fn may_be_download(info: TcpInfo, bytes: usize) -> bool {
    (info.since_sent > info.since_received + RESPONSE_MAX || bytes > RESPONSE_BYTES_MAX)
        && info.since_received < info.since_acknowledged + POLL_INTERVAL
}

impl<S: OverTcp> AsyncRead for RelayedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(context)?;
        let filled = into.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, into))?;
        if let bytes @ 1.. = into.filled().len() - filled {
            let resets = self.grace.resets();
            if std::mem::replace(&mut self.grace_resets, resets) != resets {
                self.received_bytes = 0;
            }
            self.received_bytes = self.received_bytes.saturating_add(bytes);
            self.note(HopActivity::Received)?;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: OverTcp> AsyncWrite for RelayedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.note(HopActivity::Sent)?;
        self.check(context)?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        if flushed.is_pending() {
            self.check(context)?;
        }
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.note(HopActivity::Sent)?;
        self.check(context)?;
        ready!(Pin::new(&mut self.stream).poll_shutdown(context))?;
        Poll::Ready(Ok(()))
    }
}
