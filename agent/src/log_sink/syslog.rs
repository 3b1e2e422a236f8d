//! Sends records as messages of RFC 5424. In a stream, each has its length in front (RFC 6587).
//!
//! Syslog has no acknowledgement. So each batch has its own connection, and a server that closes it in turn has read
//! all of it. One that closes it with unread data sends a reset.

use std::{
    io::{self, Write},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

use muster_dial::log_sink::{SyslogServer, SyslogTransport};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpStream, UdpSocket, lookup_host},
    time::{Instant, sleep},
};
use tokio_rustls::{TlsConnector, rustls::pki_types::ServerName};

use super::record::{self, OutputStream, SinkRecord};

/// With its header, a message stays within the 8,096 bytes that rsyslog takes by default.
const TEXT_BYTES_MAX: usize = 7_500;
/// Length of a timestamp up to its microseconds, which is the most that the RFC allows.
const TIME_BYTES_MAX: usize = "2027-01-01T00:00:00.000000".len();
/// A longer burst of datagrams overflows a receiver's default socket buffer.
const BURST_MAX: usize = 16;
const BURST_INTERVAL: Duration = Duration::from_millis(1);
/// Time for the reset or the ICMP error of a server that has not read the batch.
const REFUSAL_DELAY: Duration = Duration::from_millis(20);
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

pub(super) async fn send(
    server: &SyslogServer,
    tls: &TlsConnector,
    records: &[u8],
) -> io::Result<()> {
    let address = (server.host.as_str(), server.port);
    let mut all = Vec::new();
    for line in record::lines(records) {
        all.extend(
            serde_json::from_slice(line)
                .map(|record| messages(&record))
                .unwrap_or_default(),
        );
    }
    if server.transport == SyslogTransport::Udp {
        return send_datagrams(address, &all).await;
    }
    let began = Instant::now();
    let mut stream = TcpStream::connect(address).await?;
    let round_trip = began.elapsed().min(ROUND_TRIP_MAX);
    if server.transport == SyslogTransport::Tls {
        let name = ServerName::try_from(server.host.clone()).map_err(io::Error::other)?;
        send_stream(tls.connect(name, &mut stream).await?, &all).await?;
    } else {
        send_stream(&mut stream, &all).await?;
    }
    // The server may have closed the connection before the batch arrived, as a proxy without a backend does.
    sleep(REFUSAL_DELAY + round_trip * 2).await;
    stream.take_error()?.map_or(Ok(()), Err)
}

async fn send_stream(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    messages: &[String],
) -> io::Result<()> {
    let mut frames = Vec::new();
    for message in messages {
        write!(frames, "{} {message}", message.len())?;
    }
    stream.write_all(&frames).await?;
    stream.shutdown().await?;
    match stream.read_u8().await {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
        Err(error) => Err(error),
        Ok(_) => Err(io::Error::other("its server speaks another protocol")),
    }
}

async fn send_datagrams(address: (&str, u16), messages: &[String]) -> io::Result<()> {
    let target = lookup_host(address)
        .await?
        .next()
        .ok_or(io::ErrorKind::HostUnreachable)?;
    let any: IpAddr = if target.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(target).await?;
    for burst in messages.chunks(BURST_MAX) {
        for message in burst {
            socket.send(message.as_bytes()).await?;
        }
        sleep(BURST_INTERVAL).await;
    }
    sleep(REFUSAL_DELAY).await;
    socket.take_error()?.map_or(Ok(()), Err)
}

/// A long line becomes several messages.
fn messages(record: &SinkRecord<'_>) -> Vec<String> {
    // As in Docker's driver: the facility daemon, with the severity info or err.
    let priority = match record.stream {
        OutputStream::Stdout => 30,
        OutputStream::Stderr => 27,
    };
    let time = record.time.trim_end_matches('Z');
    let time = time.get(..TIME_BYTES_MAX).unwrap_or(time);
    let host = field(&record.host, 255);
    let app = field(&record.service, 48);
    let process = field(&record.task, 128);
    let mut rest = &*record.message;
    let mut messages = Vec::new();
    while !rest.is_empty() || messages.is_empty() {
        let text;
        (text, rest) = rest.split_at(rest.floor_char_boundary(TEXT_BYTES_MAX));
        messages.push(format!(
            "<{priority}>1 {time}Z {host} {app} {process} - - {text}"
        ));
    }
    messages
}

fn field(text: &str, chars_max: usize) -> String {
    let printable = text
        .chars()
        .map(|one| if one.is_ascii_graphic() { one } else { '_' });
    printable
        .take(chars_max)
        .chain(text.is_empty().then_some('-'))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_stays_within_the_limits_of_the_format() {
        let record = SinkRecord {
            time: "2027-01-02T03:04:05.123456789Z".into(),
            message: format!("{}€!", "a".repeat(TEXT_BYTES_MAX - 1)).into(),
            stream: OutputStream::Stderr,
            host: "my host".into(),
            service: "web".into(),
            ..SinkRecord::default()
        };
        assert_eq!(
            messages(&record)[1..],
            ["<27>1 2027-01-02T03:04:05.123456Z my_host web - - - €!"]
        );
    }
}
