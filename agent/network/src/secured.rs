//! Connections between nodes for the frames of encrypted networks.
//!
//! They are TLS 1.3 connections of rustls, with buffers that suit a high throughput.

#[cfg(test)]
pub(crate) mod tests;

use std::{fmt, io, sync::Arc};

use rustls::{
    ClientConfig, ServerConfig,
    pki_types::{CertificateDer, ServerName},
};
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

/// Maximum size of one read from the socket, in bytes. rustls alone would make a system call for
/// every 4 KiB.
const READ_BYTES_MAX: usize = 256 << 10;

/// A stream of bytes to another host.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

type Socket = BufReader<Box<dyn Duplex>>;

/// A connection after its handshake.
pub struct TlsLink {
    /// Encrypts each write as a whole, so its records reach the socket in one system call. The
    /// writer limits the memory by flushing after each write.
    pub(crate) stream: Box<TlsStream<Socket>>,
}

/// Omits the keys.
impl fmt::Debug for TlsLink {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("TlsLink").finish_non_exhaustive()
    }
}

impl TlsLink {
    /// Does the handshake with a server. The caller limits the time.
    pub async fn connect(
        socket: impl Duplex + 'static,
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> io::Result<Self> {
        let connector = TlsConnector::from(config);
        let mut stream = connector.connect(name, buffered(socket)).await?;
        stream.get_mut().1.set_buffer_limit(None);
        let stream = Box::new(stream.into());
        Ok(Self { stream })
    }

    /// Does the handshake with a client. The caller limits the time.
    pub async fn accept(
        socket: impl Duplex + 'static,
        config: Arc<ServerConfig>,
    ) -> io::Result<Self> {
        let mut stream = TlsAcceptor::from(config).accept(buffered(socket)).await?;
        stream.get_mut().1.set_buffer_limit(None);
        let stream = Box::new(stream.into());
        Ok(Self { stream })
    }

    /// Returns the application protocol that both ends have agreed on.
    #[must_use]
    pub fn protocol(&self) -> Option<&[u8]> {
        self.stream.get_ref().1.alpn_protocol()
    }

    /// Returns the certificates that the peer has shown.
    #[must_use]
    pub fn certificates(&self) -> Option<&[CertificateDer<'static>]> {
        self.stream.get_ref().1.peer_certificates()
    }
}

fn buffered(socket: impl Duplex + 'static) -> Socket {
    BufReader::with_capacity(READ_BYTES_MAX, Box::new(socket))
}
