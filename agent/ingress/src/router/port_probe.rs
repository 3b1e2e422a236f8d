//! Checks that a task's port speaks the protocol of its route.

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use muster_types::route::{
    HEALTH_PATH,
    report::{DeadPort, RoutedPort},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

use super::backend::TASK_TLS;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortState {
    Open,
    /// It accepts connections, and has not responded yet.
    Silent,
    Dead(DeadPort),
}

/// `host` is that of a route, because some frameworks report a foreign one as an attack.
pub async fn probe_port(address: IpAddr, port: RoutedPort, host: &str) -> PortState {
    let (RoutedPort::Plain(number) | RoutedPort::Tls(number)) = port;
    let connect = || async move {
        timeout(CONNECT_TIMEOUT, TcpStream::connect((address, number)))
            .await
            .ok()?
            .ok()
    };
    let state = async {
        let stream = connect().await?;
        if port == RoutedPort::Tls(number) {
            return speaks_tls(stream).await.then_some(PortState::Open);
        }
        let Ok(is_accepted) = timeout(RESPONSE_TIMEOUT, accepts_plain(stream, host)).await else {
            return Some(PortState::Silent);
        };
        // The handshake comes second, because a plain server logs it as an error.
        let needs_tls = !is_accepted.unwrap_or(false) && speaks_tls(connect().await?).await;
        Some(if needs_tls {
            PortState::Dead(DeadPort::NeedsTls(number))
        } else {
            PortState::Open
        })
    };
    state
        .await
        .unwrap_or(PortState::Dead(DeadPort::Closed(port)))
}

/// A TLS server responds with 400, with an alert, or not at all.
async fn accepts_plain(mut stream: TcpStream, host: &str) -> io::Result<bool> {
    let host = match host {
        "" => "localhost".to_owned(),
        ipv6 if ipv6.contains(':') => format!("[{ipv6}]"),
        name => name.replace('*', "www"),
    };
    let request = format!(
        "HEAD {HEALTH_PATH} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: muster\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await?;
    let mut start = [0; "HTTP/1.1 400".len()];
    stream.read_exact(&mut start).await?;
    // A close with unread input is a reset, which servers log.
    drop(
        timeout(
            CONNECT_TIMEOUT,
            tokio::io::copy(&mut stream, &mut tokio::io::sink()),
        )
        .await,
    );
    Ok(start.starts_with(b"HTTP/") && !start.ends_with(b"400"))
}

/// An alert counts, because the server may need a name.
async fn speaks_tls(stream: TcpStream) -> bool {
    let is_alert = |error: io::Error| {
        matches!(
            error.get_ref().and_then(|cause| cause.downcast_ref()),
            Some(rustls::Error::AlertReceived(_))
        )
    };
    let handshake = TASK_TLS.connect(Ipv4Addr::UNSPECIFIED.into(), stream);
    timeout(RESPONSE_TIMEOUT, handshake)
        .await
        .is_ok_and(|result| result.err().is_none_or(is_alert))
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn only_a_server_that_rejects_http_and_knows_tls_needs_it() {
        const ALERT: &[u8] = b"\x15\x03\x03\x00\x02\x02\x28";
        const REJECTION: &[u8] = b"HTTP/1.1 400 Bad Request\r\n\r\n";
        for (to_plain, to_tls, needs_tls) in [
            (REJECTION, ALERT, true),
            (ALERT, ALERT, true),
            (b"", ALERT, true),
            (b"HTTP/1.1 404 Not Found\r\n\r\n", ALERT, false),
            (REJECTION, REJECTION, false),
            (b"", b"", false),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            tokio::spawn(async move {
                while let Ok((mut stream, _)) = listener.accept().await {
                    let mut input = Vec::with_capacity(4_096);
                    stream.read_buf(&mut input).await.unwrap();
                    stream
                        .write_all(if input.starts_with(b"HEAD") {
                            to_plain
                        } else {
                            to_tls
                        })
                        .await
                        .unwrap();
                }
            });
            let port = address.port();
            let expected = if needs_tls {
                PortState::Dead(DeadPort::NeedsTls(port))
            } else {
                PortState::Open
            };
            assert_eq!(
                probe_port(address.ip(), RoutedPort::Plain(port), "a.test").await,
                expected,
                "{to_plain:?}"
            );
        }
    }
}
