//! Either end of a connection between two nodes that carries the bytes of a client.
//!
//! A client may read as slowly as it likes, so bytes may wait here forever. The kernel's own limit
//! for waiting bytes (`TCP_USER_TIMEOUT`) cannot distinguish a paused reader from a dead host, and TCP
//! keep-alive sends no probes while bytes wait. The difference is that a live host responds
//! retransmissions. While bytes may be waiting, this module therefore checks how many
//! retransmissions in a row were not acknowledged. An idle connection costs nothing and is left to the
//! keep-alive.

mod tcp_info;

use std::{
    future::Future as _,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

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
    /// None while no bytes are waiting.
    next_check: Option<Pin<Box<Sleep>>>,
}

impl<S: OverTcp> RelayedStream<S> {
    pub(crate) fn new(stream: S) -> io::Result<Self> {
        SockRef::from(stream.socket()).set_tcp_user_timeout(None)?;
        Ok(Self {
            stream,
            next_check: None,
        })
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
            if info.is_something_waiting {
                next_check.as_mut().reset(Instant::now() + POLL_INTERVAL);
            } else {
                self.next_check = None;
            }
        }
        Ok(())
    }
}

impl<S: OverTcp> AsyncRead for RelayedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(context)?;
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

impl<S: OverTcp> AsyncWrite for RelayedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.next_check
            .get_or_insert_with(|| Box::pin(sleep(POLL_INTERVAL)));
        self.check(context)?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.next_check
            .get_or_insert_with(|| Box::pin(sleep(POLL_INTERVAL)));
        self.check(context)?;
        ready!(Pin::new(&mut self.stream).poll_shutdown(context))?;
        Poll::Ready(Ok(()))
    }
}
