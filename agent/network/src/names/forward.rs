//! Forwards queries to other DNS servers, and their responses back unchanged except for the id.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use hickory_proto::{
    op::{Header, Message, MessageType, Query, ResponseCode},
    serialize::binary::{BinDecodable, BinDecoder},
};
use tokio::{
    net::{TcpSocket, UdpSocket},
    time::{Instant, timeout_at},
};

use super::{MESSAGE_MAX, frame, responder::Transport};

/// Number of DNS servers that are tried for one query, as in the C library.
const SERVERS_MAX: usize = 3;
/// Time after which the next server is queried as well.
const NEXT_SERVER_DELAY: Duration = Duration::from_millis(1_500);
/// Time for all servers to respond. Clients usually give up after five seconds.
const RESPONSE_MAX: Duration = Duration::from_millis(4_800);

/// Returns the first response. An error of a server counts only if no other server has a better response.
pub(super) async fn forward(
    query: &[u8],
    servers: &[SocketAddr],
    transport: Transport,
) -> Option<Vec<u8>> {
    let deadline = Instant::now() + RESPONSE_MAX;
    let mut servers = servers.iter().take(SERVERS_MAX);
    let mut pending = FuturesUnordered::new();
    let mut failed = None;
    loop {
        pending.extend(
            servers
                .next()
                .map(|server| query_server(None, *server, query, transport)),
        );
        let until = match servers.len() {
            0 => deadline,
            _ => Instant::now() + NEXT_SERVER_DELAY,
        };
        match timeout_at(until, pending.next()).await {
            Ok(Some(Some(response))) if !is_failure(&response) => return Some(response),
            Ok(Some(response)) => failed = failed.or(response),
            Err(_elapsed) if until < deadline => {}
            Ok(None) | Err(_) => return failed,
        }
    }
}

/// Without `from`, the kernel chooses the source address.
pub(super) async fn query_server(
    from: Option<IpAddr>,
    server: SocketAddr,
    query: &[u8],
    transport: Transport,
) -> Option<Vec<u8>> {
    let from = from.unwrap_or(match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    });
    let id = *query.first_chunk::<2>()?;
    let mut query = query.to_vec();
    set_id(&mut query, random().to_be_bytes());
    let response = match transport {
        Transport::Udp => query_udp(from, server, &query).await,
        Transport::Tcp => query_tcp(from, server, &query).await,
    };
    let log =
        |error: &io::Error| tracing::debug!(%server, %error, "a DNS server cannot be queried");
    let mut response = response.inspect_err(log).ok()?;
    set_id(&mut response, id);
    Some(response)
}

/// Returns a number that other hosts cannot foresee.
pub(super) fn random() -> u16 {
    Message::query().metadata.id
}

fn set_id(message: &mut [u8], id: [u8; 2]) {
    if let Some(place) = message.first_chunk_mut() {
        *place = id;
    }
}

async fn query_udp(from: IpAddr, server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let socket = UdpSocket::bind((from, 0)).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    loop {
        let mut response = Vec::with_capacity(MESSAGE_MAX);
        socket.recv_buf(&mut response).await?;
        if is_response_to(query, &response) {
            return Ok(response);
        }
    }
}

async fn query_tcp(from: IpAddr, server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let socket = match from {
        IpAddr::V4(_) => TcpSocket::new_v4()?,
        IpAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.bind((from, 0).into())?;
    let mut stream = socket.connect(server).await?;
    frame::write(&mut stream, query).await?;
    let response = frame::read(&mut stream).await?;
    if is_response_to(query, &response) {
        Ok(response)
    } else {
        Err(io::Error::other("the response belongs to another query"))
    }
}

/// Returns whether the message is the response to the query: id and question are the same.
fn is_response_to(query: &[u8], response: &[u8]) -> bool {
    let (Some((request, question)), Some((header, echoed))) = (head(query), head(response)) else {
        return false;
    };
    // Some servers leave the question out when they reject a query.
    let is_bare = header.counts.queries == 0 && is_failure(response);
    header.metadata.message_type == MessageType::Response
        && header.metadata.id == request.metadata.id
        && (is_bare || (echoed.is_some() && echoed == question))
}

/// Returns the header and the first question.
fn head(message: &[u8]) -> Option<(Header, Option<Query>)> {
    let mut decoder = BinDecoder::new(message);
    let header = Header::read(&mut decoder).ok()?;
    let question = (header.counts.queries > 0)
        .then(|| Query::read(&mut decoder).ok())
        .flatten();
    Some((header, question))
}

/// Returns whether the server could not or would not resolve the query, so the next one is tried.
fn is_failure(response: &[u8]) -> bool {
    Header::read(&mut BinDecoder::new(response)).is_ok_and(|header| {
        matches!(
            header.metadata.response_code,
            ResponseCode::FormErr
                | ResponseCode::ServFail
                | ResponseCode::NotImp
                | ResponseCode::Refused
        )
    })
}
