//! A TLS connection that can be cut: when its node is removed, when another stranger needs its
//! permit, or when the certificate that it was opened with expires. Reads and writes then fail.

use std::{
    fmt, io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::future::BoxFuture;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tokio_rustls::server::TlsStream;

use super::connections::ConnectionPermit;
use crate::transport::{port::unauthenticated::UnauthenticatedPermit, relayed::OverTcp};

/// Share of the limits on connections that the peer holds. It is released with the connection.
#[derive(Debug)]
pub(super) enum PeerPermit {
    Stranger(UnauthenticatedPermit),
    Member(ConnectionPermit),
}

pub(super) struct Connection {
    stream: TlsStream<TcpStream>,
    /// None once the connection has been cut.
    end: Option<BoxFuture<'static, ()>>,
    peer_permit: PeerPermit,
}

impl fmt::Debug for Connection {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Connection")
            .field("peer_permit", &self.peer_permit)
            .finish_non_exhaustive()
    }
}

impl Connection {
    /// Creates a connection that closes after `life` at the latest.
    pub(super) fn new(
        stream: TlsStream<TcpStream>,
        peer_permit: PeerPermit,
        life: Duration,
    ) -> Self {
        let cut = match &peer_permit {
            PeerPermit::Stranger(place) => place.taken.clone(),
            PeerPermit::Member(seat) => seat.cut.clone(),
        };
        let end = Box::pin(async move {
            tokio::select! {
                () = cut.cancelled() => {}
                () = tokio::time::sleep(life) => {}
            }
        });
        Self {
            stream,
            end: Some(end),
            peer_permit,
        }
    }

    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if let Some(end) = &mut self.end
            && end.as_mut().poll(context).is_pending()
        {
            return Ok(());
        }
        self.end = None;
        Err(io::Error::new(
            io::ErrorKind::ConnectionAborted,
            "the connection was cut",
        ))
    }
}

impl OverTcp for Connection {
    fn socket(&self) -> &TcpStream {
        self.stream.get_ref().0
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(context)?;
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check(context)?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(context)?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(context)?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
