//! Passes queries on to other name servers, and their answers back unchanged except for the id.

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
    net::{TcpStream, UdpSocket},
    time::{Instant, timeout_at},
};

use super::{MESSAGE_MAX, answer::Transport, frame};

/// Number of name servers that are tried for one query, as in the C library.
const SERVERS_MAX: usize = 3;
/// Time after which the next server is asked as well.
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
    let (mut pending, mut failed) = (FuturesUnordered::new(), None);
    loop {
        pending.extend(servers.next().map(|server| ask(*server, query, transport)));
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

async fn ask(server: SocketAddr, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
    let id = *query.first_chunk::<2>()?;
    let mut query = query.to_vec();
    set_id(&mut query, random().to_be_bytes());
    let response = match transport {
        Transport::Udp => ask_udp(server, &query).await,
        Transport::Tcp => ask_tcp(server, &query).await,
    };
    let log = |error: &io::Error| tracing::debug!(%server, %error, "a name server cannot be asked");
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

async fn ask_udp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let any: IpAddr = if server.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    loop {
        let mut answer = Vec::with_capacity(MESSAGE_MAX);
        socket.recv_buf(&mut answer).await?;
        if answers(query, &answer) {
            return Ok(answer);
        }
    }
}

async fn ask_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    frame::write(&mut stream, query).await?;
    let answer = frame::read(&mut stream).await?;
    if answers(query, &answer) {
        Ok(answer)
    } else {
        Err(io::Error::other("the answer belongs to another query"))
    }
}

/// Returns whether the message answers the query: id and question are the same.
fn answers(query: &[u8], answer: &[u8]) -> bool {
    let (Some((asked, question)), Some((header, answered))) = (head(query), head(answer)) else {
        return false;
    };
    // Some servers leave the question out when they refuse a query.
    let is_bare = header.counts.queries == 0 && is_failure(answer);
    header.metadata.message_type == MessageType::Response
        && header.metadata.id == asked.metadata.id
        && (is_bare || (answered.is_some() && answered == question))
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

/// Returns whether the server could not or would not answer, so that another one should be asked.
fn is_failure(answer: &[u8]) -> bool {
    Header::read(&mut BinDecoder::new(answer)).is_ok_and(|header| {
        matches!(
            header.metadata.response_code,
            ResponseCode::FormErr
                | ResponseCode::ServFail
                | ResponseCode::NotImp
                | ResponseCode::Refused
        )
    })
}
