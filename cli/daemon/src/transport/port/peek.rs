//! Finds the protocol of a connection without consuming a byte, so another process can do the handshake.

use std::{io, time::Duration};

use muster_ca::{Alpn, NETWORK_PREFACE};
use rustls::server::Acceptor;
use tokio::{net::TcpStream, time::sleep};

/// Maximum size of a `ClientHello` that is inspected. That of a node has a few hundred bytes.
const HELLO_BYTES_MAX: usize = 2_048;
/// Delay before an incomplete `ClientHello` is read again. The socket stays readable, so there is no event.
const RETRY: Duration = Duration::from_millis(20);

/// Returns the protocol that the peer requests. `None` leaves the error to the handshake.
pub(super) async fn protocol(stream: &TcpStream) -> io::Result<Option<Alpn>> {
    let mut buffer = vec![0; HELLO_BYTES_MAX];
    loop {
        let length = stream.peek(&mut buffer).await?;
        let mut bytes = match &buffer[..length] {
            [] => return Ok(None),
            [NETWORK_PREFACE, ..] => return Ok(Some(Alpn::Network)),
            bytes => bytes,
        };
        let mut acceptor = Acceptor::default();
        acceptor.read_tls(&mut bytes)?;
        match acceptor.accept() {
            Ok(Some(accepted)) => {
                let hello = accepted.client_hello();
                let requested = Alpn::of(hello.alpn().and_then(|mut names| names.next()));
                return Ok(requested.filter(|alpn| *alpn != Alpn::Network));
            }
            Ok(None) if length < HELLO_BYTES_MAX && !is_closed(stream).await? => sleep(RETRY).await,
            Ok(None) | Err(_) => return Ok(None),
        }
    }
}

async fn is_closed(stream: &TcpStream) -> io::Result<bool> {
    let ready = stream.ready(tokio::io::Interest::READABLE).await?;
    Ok(ready.is_read_closed())
}
