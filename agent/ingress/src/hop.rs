//! The handshake between two agents before one relays a connection to the other. A header names the
//! task, and the response accepts or rejects the connection. The bytes of the connection follow a
//! positive response.
//!
//! A header consists of a version, which also identifies the protocol, the length of the rest (at
//! most 255 bytes), the task's id, the port inside the task's container, and the client's address
//! and port. Agents skip fields that a later version appends. The version therefore increases only
//! if an older agent would do something wrong. After a header of version 2, the stream carries datagrams.
//!
//! The header's last field requests a [`HopMode`]. An agent that grants it responds with [`HopResult::Accepted`],
//! a length of one byte, and that many bytes of fields. The positive response to [`HopMode::Plain`] is
//! [`HopResult::Connected`], which has no fields.

pub(super) mod framed;
pub(super) mod pool;

use std::{
    io,
    net::{IpAddr, Ipv6Addr, SocketAddr},
};

use muster_types::{endpoint::Protocol, id::TaskId};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const TCP_VERSION: u8 = 1;
const UDP_VERSION: u8 = 2;
const BODY_BYTES: u8 = 37;

/// The use of a stream after a positive response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HopMode {
    /// The stream closes with its connection.
    Plain = 0,
    /// The connection's bytes are in frames, and another header may follow them.
    Framed = 1,
    /// Like `Plain`, for the requests of a route.
    Routed = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HopHeader {
    pub(super) protocol: Protocol,
    pub(super) task_id: TaskId,
    /// The port inside the container.
    pub(super) target: u16,
    /// The client, as the other node sees it.
    pub(super) client: Option<SocketAddr>,
    pub(super) mode: HopMode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HopResult {
    /// All following bytes belong to the connection.
    Connected,
    /// Connected, in the mode that the header has requested. `clients` counts the responding node's own clients
    /// of this service, port and mode.
    Accepted { clients: u64 },
    /// The task is not on this node, has left it, or is draining. No byte was forwarded, so the
    /// other node can try another task.
    NotHere,
    /// The task is on this node but accepts no connection.
    Unreachable,
    /// This node accepts no more connections.
    Full,
    /// This node does not know the version of the header.
    OtherVersion,
}

impl HopResult {
    const ALL: [Self; 6] = [
        Self::Accepted { clients: 0 },
        Self::Connected,
        Self::NotHere,
        Self::Unreachable,
        Self::Full,
        Self::OtherVersion,
    ];

    fn code(self) -> u8 {
        match self {
            Self::Connected => 0,
            Self::NotHere => 1,
            Self::Unreachable => 2,
            Self::Full => 3,
            Self::OtherVersion => 4,
            Self::Accepted { .. } => 5,
        }
    }

    /// Decodes a response. An unknown code is a rejection that a later version has added.
    fn of_code(code: u8) -> Self {
        Self::ALL
            .into_iter()
            .find(|response| response.code() == code)
            .unwrap_or(Self::Unreachable)
    }
}

fn invalid(why: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// Sends the header and returns the response.
pub(super) async fn request(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    header: HopHeader,
) -> io::Result<HopResult> {
    let version = match header.protocol {
        Protocol::Tcp => TCP_VERSION,
        Protocol::Udp => UDP_VERSION,
    };
    let mut bytes = Vec::with_capacity(2 + usize::from(BODY_BYTES));
    bytes.extend([version, BODY_BYTES]);
    bytes.extend_from_slice(&header.task_id.bits().to_be_bytes());
    bytes.extend_from_slice(&header.target.to_be_bytes());
    // The unspecified address stands for no client.
    let (ip, port) = header.client.map_or((Ipv6Addr::UNSPECIFIED, 0), |client| {
        let ip = match client.ip() {
            IpAddr::V4(ip) => ip.to_ipv6_mapped(),
            IpAddr::V6(ip) => ip,
        };
        (ip, client.port())
    });
    bytes.extend_from_slice(&ip.octets());
    bytes.extend_from_slice(&port.to_be_bytes());
    bytes.push(header.mode as u8);
    stream.write_all(&bytes).await?;
    stream.flush().await?;
    let response = HopResult::of_code(stream.read_u8().await?);
    if matches!(response, HopResult::Accepted { .. }) {
        let mut fields = vec![0; usize::from(stream.read_u8().await?)];
        stream.read_exact(&mut fields).await?;
        let clients = fields
            .first_chunk::<8>()
            .copied()
            .map_or(0, u64::from_be_bytes);
        return Ok(HopResult::Accepted { clients });
    }
    Ok(response)
}

/// Reads a header. Returns None if its version is unknown.
pub(super) async fn receive(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<Option<HopHeader>> {
    let [version, length] = stream.read_u16().await?.to_be_bytes();
    let mut body = vec![0; usize::from(length)];
    stream.read_exact(&mut body).await?;
    let protocol = match version {
        TCP_VERSION => Protocol::Tcp,
        UDP_VERSION => Protocol::Udp,
        _ => return Ok(None),
    };
    let (id, rest) = body
        .split_first_chunk()
        .ok_or_else(|| invalid("a header without a task"))?;
    let (target, rest) = rest
        .split_first_chunk()
        .ok_or_else(|| invalid("a header without a port"))?;
    let (client_ip, rest) = rest
        .split_first_chunk::<16>()
        .ok_or_else(|| invalid("a header without a client"))?;
    let client_port = rest
        .first_chunk()
        .ok_or_else(|| invalid("a header without a client"))?;
    let client_ip = IpAddr::from(*client_ip).to_canonical();
    let client = SocketAddr::new(client_ip, u16::from_be_bytes(*client_port));
    Ok(Some(HopHeader {
        protocol,
        task_id: TaskId::from_bits(u128::from_be_bytes(*id)),
        target: u16::from_be_bytes(*target),
        client: (!client_ip.is_unspecified()).then_some(client),
        mode: match (protocol, body.get(usize::from(BODY_BYTES) - 1)) {
            (Protocol::Tcp, Some(1)) => HopMode::Framed,
            (Protocol::Tcp, Some(2)) => HopMode::Routed,
            (Protocol::Tcp | Protocol::Udp, _) => HopMode::Plain,
        },
    }))
}

pub(super) async fn respond(
    stream: &mut (impl AsyncWrite + Unpin),
    response: HopResult,
) -> io::Result<()> {
    let mut bytes = vec![response.code()];
    if let HopResult::Accepted { clients } = response {
        bytes.push(8);
        bytes.extend(clients.to_be_bytes());
    }
    stream.write_all(&bytes).await?;
    stream.flush().await
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use futures_util::FutureExt;

    use super::*;

    const HEADER: HopHeader = HopHeader {
        protocol: Protocol::Udp,
        task_id: TaskId::from_bits(u128::MAX / 3),
        target: 8080,
        client: Some(SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 99)),
        mode: HopMode::Plain,
    };

    #[tokio::test]
    async fn a_header_arrives_as_it_was_sent_and_so_does_every_response() {
        let counted = HopResult::Accepted { clients: 1_234 };
        for said in HopResult::ALL.into_iter().chain([counted]) {
            let (mut here, mut there) = tokio::io::duplex(64);
            let received = async {
                assert_eq!(receive(&mut there).await.unwrap(), Some(HEADER));
                respond(&mut there, said).await.unwrap();
            };
            let (exchange, ()) = tokio::join!(request(&mut here, HEADER), received);
            assert_eq!(exchange.unwrap(), said);
        }
    }

    #[tokio::test]
    async fn a_header_without_a_mode_is_plain() {
        let mut bytes = vec![TCP_VERSION, BODY_BYTES - 1];
        bytes.extend([7; BODY_BYTES as usize - 1]);
        let header = read(&bytes).await.unwrap().expect("the same version");
        assert_eq!(header.target, 0x0707);
        assert_eq!(header.mode, HopMode::Plain);
    }

    async fn read(bytes: &[u8]) -> io::Result<Option<HopHeader>> {
        receive(&mut &*bytes).await
    }

    #[tokio::test]
    async fn other_versions_and_partial_headers_are_distinguished() {
        let mut bytes = vec![TCP_VERSION, BODY_BYTES + 2];
        bytes.extend([7; BODY_BYTES as usize + 2]);
        assert!(
            read(&bytes).await.unwrap().is_some(),
            "what a later version adds is passed over"
        );
        bytes[0] = 3;
        assert_eq!(read(&bytes).await.unwrap(), None);
        bytes[0] = TCP_VERSION;
        assert_eq!(
            read(&bytes[..10]).await.unwrap_err().kind(),
            io::ErrorKind::UnexpectedEof
        );
        assert_eq!(
            read(&[TCP_VERSION, 4, 0, 0, 0, 0])
                .await
                .unwrap_err()
                .kind(),
            io::ErrorKind::InvalidData
        );
    }

    #[test]
    fn fuzz_hop_headers() {
        fn encode(header: HopHeader) -> Vec<u8> {
            let mut stream = tokio::io::join(&[0_u8][..], Vec::<u8>::new());
            request(&mut stream, header)
                .now_or_never()
                .unwrap()
                .unwrap();
            stream.into_inner().1
        }
        fn decode(mut bytes: &[u8]) -> Option<HopHeader> {
            receive(&mut bytes).now_or_never().unwrap().ok().flatten()
        }
        muster_fuzz::bytes(&[encode(HEADER)], |input| {
            let Some(header) = decode(input) else {
                return false;
            };
            assert_eq!(decode(&encode(header)), Some(header));
            true
        });
    }
}
