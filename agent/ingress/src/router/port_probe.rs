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
/// For the second request to a silent server. Commands wait 45 s for both.
const SLOW_RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The preface and an empty SETTINGS frame.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// A server rejects this itself, also if its application drops unknown requests, as nginx does with `return 444`.
const INVALID_REQUEST: &[u8] = b"GET / HTTP/1.1\r\nContent-Length: none\r\n\r\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortState {
    Open,
    Dead(DeadPort),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ProbeReply {
    Http1,
    BadRequest,
    Http2,
    /// Other bytes, or the end of the connection.
    Foreign,
    Timeout,
}

/// `host` is that of a route, because some frameworks report a foreign one as an attack.
pub async fn probe_port(address: IpAddr, port: RoutedPort, host: &str) -> PortState {
    use ProbeReply::{BadRequest, Foreign, Http1, Http2, Timeout};

    let connect = || async move {
        timeout(
            CONNECT_TIMEOUT,
            TcpStream::connect((address, port.number())),
        )
        .await
        .ok()?
        .ok()
    };
    let state = async {
        let stream = connect().await?;
        let (mut reply, expected) = match port {
            RoutedPort::Tls(_) => return speaks_tls(stream).await.then_some(PortState::Open),
            RoutedPort::H2c(_) => (send(stream, HTTP2_PREFACE, RESPONSE_TIMEOUT).await, Http2),
            RoutedPort::Plain(_) => (
                send(
                    stream,
                    head_request(host, HEALTH_PATH).as_bytes(),
                    RESPONSE_TIMEOUT,
                )
                .await,
                Http1,
            ),
        };
        // The handshake comes second, because a plain server logs it as an error.
        if matches!(reply, BadRequest | Foreign) && speaks_tls(connect().await?).await {
            return Some(PortState::Dead(DeadPort::NeedsTls(port)));
        }
        reply = match (expected, reply) {
            (Http1, Foreign) => send(connect().await?, INVALID_REQUEST, RESPONSE_TIMEOUT).await,
            // Some applications never respond at a path that they do not know.
            (Http1, Timeout) => {
                send(
                    connect().await?,
                    head_request(host, "/").as_bytes(),
                    SLOW_RESPONSE_TIMEOUT,
                )
                .await
            }
            _ => reply,
        };
        Some(match (expected, reply) {
            (Http1, Http1 | BadRequest) | (Http2, Http2) => PortState::Open,
            (_, Timeout) => PortState::Dead(DeadPort::Silent(port)),
            _ => PortState::Dead(DeadPort::OtherProtocol(port)),
        })
    };
    state
        .await
        .unwrap_or(PortState::Dead(DeadPort::Closed(port)))
}

fn head_request(host: &str, path: &str) -> String {
    let host = match host {
        "" => "localhost".to_owned(),
        ipv6 if ipv6.contains(':') => format!("[{ipv6}]"),
        name => name.replace('*', "www"),
    };
    format!(
        "HEAD {path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: muster\r\nConnection: close\r\n\r\n"
    )
}

async fn send(mut stream: TcpStream, request: &[u8], limit: Duration) -> ProbeReply {
    let exchange = async {
        stream.write_all(request).await?;
        let mut start = [0; "HTTP/1.1 ".len()];
        let mut status = [0; 3];
        stream.read_exact(&mut start).await?;
        io::Result::Ok(match start {
            [0, _, _, 4, 0, 0, 0, 0, 0] => ProbeReply::Http2,
            _ if start.starts_with(b"HTTP/") => {
                stream.read_exact(&mut status).await?;
                if &status == b"400" {
                    ProbeReply::BadRequest
                } else {
                    ProbeReply::Http1
                }
            }
            _ => ProbeReply::Foreign,
        })
    };
    let Ok(reply) = timeout(limit, exchange).await else {
        return ProbeReply::Timeout;
    };
    // A close with unread input is a reset, which servers log.
    drop(stream.shutdown().await);
    drop(
        timeout(
            CONNECT_TIMEOUT,
            tokio::io::copy(&mut stream, &mut tokio::io::sink()),
        )
        .await,
    );
    reply.unwrap_or(ProbeReply::Foreign)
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
    async fn a_port_is_open_only_in_the_protocol_of_its_route() {
        const ALERT: &[u8] = b"\x15\x03\x03\x00\x02\x02\x28";
        const REJECTION: &[u8] = b"HTTP/1.1 400 Bad Request\r\n\r\n";
        const NOT_FOUND: &[u8] = b"HTTP/1.1 404 Not Found\r\n\r\n";
        const SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";
        const BANNER: &[u8] = b"SSH-2.0-OpenSSH_9.2\r\n";
        let [open, needs_tls, other]: [fn(RoutedPort) -> PortState; 3] = [
            |_| PortState::Open,
            |port| PortState::Dead(DeadPort::NeedsTls(port)),
            |port| PortState::Dead(DeadPort::OtherProtocol(port)),
        ];
        for (to_valid, to_invalid, to_tls, as_plain, as_h2c) in [
            (REJECTION, REJECTION, ALERT, needs_tls, needs_tls),
            (ALERT, ALERT, ALERT, needs_tls, needs_tls),
            (b"", b"", ALERT, needs_tls, needs_tls),
            (NOT_FOUND, REJECTION, ALERT, open, other),
            (REJECTION, REJECTION, REJECTION, open, other),
            (b"", REJECTION, b"", open, other),
            (SETTINGS, SETTINGS, SETTINGS, other, open),
            (BANNER, BANNER, BANNER, other, other),
            (b"", b"", b"", other, other),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            tokio::spawn(async move {
                while let Ok((mut stream, _)) = listener.accept().await {
                    let mut input = Vec::with_capacity(4_096);
                    stream.read_buf(&mut input).await.unwrap();
                    let reply = match input.as_slice() {
                        INVALID_REQUEST => to_invalid,
                        [0x16, ..] => to_tls,
                        _ => to_valid,
                    };
                    stream.write_all(reply).await.unwrap();
                }
            });
            let number = address.port();
            for (port, expected) in [
                (RoutedPort::Plain(number), as_plain),
                (RoutedPort::H2c(number), as_h2c),
            ] {
                assert_eq!(
                    probe_port(address.ip(), port, "a.test").await,
                    expected(port),
                    "{to_valid:?}"
                );
            }
        }
    }
}
