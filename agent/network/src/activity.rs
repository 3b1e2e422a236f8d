//! The TCP connections of a container, and whether they are idle. The kernel reports them
//! over netlink (`sock_diag`), whatever their protocol and whatever way they came.
//!
//! A connection waits for a response if the client has sent the last data. The kernel records times in
//! ticks of up to 10 ms, and a request often follows a response within one tick, or the other way round.
//! The socket's "ping-pong" flag decides then: the kernel sets it when the application responds at once, and
//! clears it when a request has been without a response for 40 ms.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::{IpAddr, Ipv4Addr, SocketAddrV4},
    time::Duration,
};

use rtnetlink::sys::{Socket, SocketAddr, protocols::NETLINK_SOCK_DIAG};

use crate::{conntrack::Endpoint, namespace, netlink};

// Numbers of `linux/sock_diag.h`, `linux/inet_diag.h` and `net/tcp_states.h`.
const BY_FAMILY: u16 = 20;
const IPV4: u8 = 2;
const IPV6: u8 = 10;
const TCP: u8 = 6;
const INFO: u16 = 2;
const LISTEN: u8 = 10;
/// Established, being opened, and closed in one direction with data that may be left.
const STATES: u32 = 1 << 1 | 1 << 3 | 1 << 4 | 1 << 8 | 1 << 9 | 1 << LISTEN;
const SOCKET_BYTES: usize = 72;

/// A connection between the container and another address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Activity {
    /// Time since the last data in each direction, or since the connection was opened.
    pub since_received: Duration,
    pub since_sent: Duration,
    /// The peer has sent the last data.
    pub awaits_response: bool,
    /// The container has sent the last data. Neither has on a connection that was never used.
    pub has_sent_last: bool,
    /// The application has not read all data, or the client has not acknowledged all.
    pub has_queued_data: bool,
}

/// Lists the connections that the container with this first process has accepted. Needs `CAP_SYS_ADMIN`.
pub async fn of_container(process: u32) -> io::Result<Vec<Activity>> {
    namespace::run_in(process, accepted).await
}

/// Lists the connections of the containers with these addresses, except for containers that cannot be inspected.
pub(crate) async fn of_addresses(addresses: BTreeSet<Ipv4Addr>) -> BTreeMap<Endpoint, Activity> {
    let processes = tokio::task::spawn_blocking(move || namespace::holders(&addresses)).await;
    let mut all = BTreeMap::new();
    for process in processes.unwrap_or_default() {
        all.extend(
            namespace::run_in(process, by_endpoint)
                .await
                .unwrap_or_default(),
        );
    }
    all
}

fn by_endpoint() -> io::Result<Vec<(Endpoint, Activity)>> {
    let sockets = sockets()?;
    let ping_pong = ping_pong_inodes();
    let found = sockets.iter().filter_map(|socket| {
        let end = |port: usize, at| match address(socket, at)? {
            IpAddr::V4(ip) => Some(SocketAddrV4::new(
                ip,
                u16::from_be_bytes([socket[port], socket[port + 1]]),
            )),
            IpAddr::V6(_) => None,
        };
        let local = end(4, 8)?;
        let peer = end(6, 24)?;
        Some((Endpoint { local, peer }, activity(socket, &ping_pong)))
    });
    Ok(found.collect())
}

fn sockets() -> io::Result<Vec<Vec<u8>>> {
    let mut sockets = dump(IPV4)?;
    // The kernel may lack IPv6.
    sockets.extend(dump(IPV6).unwrap_or_default());
    sockets.retain(|socket| socket.len() >= SOCKET_BYTES);
    Ok(sockets)
}

fn accepted() -> io::Result<Vec<Activity>> {
    let sockets = sockets()?;
    let (listening, connected): (Vec<_>, Vec<_>) =
        sockets.iter().partition(|socket| socket[1] == LISTEN);
    let ports: BTreeSet<&[u8]> = listening.iter().map(|socket| &socket[4..6]).collect();
    let ping_pong = ping_pong_inodes();
    let accepted = connected
        .iter()
        .filter(|socket| ports.contains(&socket[4..6]) && !is_local(socket));
    Ok(accepted
        .map(|socket| activity(socket, &ping_pong))
        .collect())
}

fn dump(family: u8) -> io::Result<Vec<Vec<u8>>> {
    let socket = Socket::new(NETLINK_SOCK_DIAG)?;
    let request = [
        &[family, TCP, 1 << (INFO - 1), 0][..],
        &STATES.to_ne_bytes(),
        &[0; 48],
    ]
    .concat();
    let request = netlink::request(BY_FAMILY, netlink::DUMP, 1, &request)?;
    socket.send_to(&request, &SocketAddr::new(0, 0), 0)?;
    let mut sockets = Vec::new();
    loop {
        let (datagram, _) = socket.recv_from_full()?;
        let mut rest = &datagram[..];
        while let Some((kind, message)) = netlink::next_message(&mut rest) {
            match kind {
                netlink::DONE | netlink::ERROR => return netlink::check(message).map(|()| sockets),
                _ => sockets.push(message.to_vec()),
            }
        }
    }
}

/// Returns whether both ends are in the container, as those of a health check are.
fn is_local(socket: &[u8]) -> bool {
    let own = address(socket, 8);
    let peer = address(socket, 24);
    own == peer || peer.is_some_and(|address| address.is_loopback())
}

fn address(socket: &[u8], at: usize) -> Option<IpAddr> {
    match socket[0] {
        IPV4 => Some(IpAddr::from(*socket[at..].first_chunk::<4>()?)),
        _ => Some(IpAddr::from(*socket[at..].first_chunk::<16>()?).to_canonical()),
    }
}

fn number(bytes: &[u8], at: usize) -> u32 {
    let field = bytes.get(at..).and_then(<[u8]>::first_chunk);
    field.map_or(0, |field| u32::from_ne_bytes(*field))
}

/// The offsets are those of `struct inet_diag_msg` and `struct tcp_info`. A connection that is being opened
/// has no `tcp_info`, and counts as just used.
fn activity(socket: &[u8], ping_pong: &BTreeSet<u32>) -> Activity {
    let mut attributes = netlink::attributes(&socket[SOCKET_BYTES..]);
    let info = attributes
        .find(|(kind, _)| *kind == INFO)
        .map_or(&[][..], |(_, info)| info);
    let sent = number(info, 44);
    let received = number(info, 52);
    let segments_received = number(info, 152);
    let is_last = received < sent || received == sent && !ping_pong.contains(&number(socket, 68));
    let awaits_response = segments_received > 0 && is_last;
    let segments_sent = number(info, 156);
    Activity {
        since_received: Duration::from_millis(received.into()),
        since_sent: Duration::from_millis(sent.into()),
        awaits_response,
        has_sent_last: segments_sent > 0 && !awaits_response,
        has_queued_data: number(socket, 56) > 0 || number(socket, 60) > 0,
    }
}

/// Only `/proc` shows the flag, as the lowest bit of a column.
fn ping_pong_inodes() -> BTreeSet<u32> {
    let read =
        |table| fs::read_to_string(format!("/proc/thread-self/net/{table}")).unwrap_or_default();
    let inode = |line: &str| {
        let mut columns = line.split_whitespace();
        let inode = columns.nth(9)?.parse().ok()?;
        (columns.nth(4)?.parse::<u32>().ok()? & 1 == 1).then_some(inode)
    };
    let tables = ["tcp", "tcp6"].map(read);
    tables
        .iter()
        .flat_map(|table| table.lines())
        .filter_map(inode)
        .collect()
}
