//! The kernel's table of connections, queried over netlink (ctnetlink).
//!
//! The agent drains a task by the number of its open connections. The table on the task's own host
//! has the connections of all clients, because packets between containers pass the nftables rules
//! there. `/proc/net/nf_conntrack` has the same data, but not every kernel offers it, it cannot
//! forget a connection, and it always lists all connections of the host.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{Ipv4Addr, SocketAddrV4},
};

use rtnetlink::sys::{
    AsyncSocket, AsyncSocketExt, SocketAddr, TokioSocket, protocols::NETLINK_NETFILTER,
};

use crate::netlink::{self, ACKNOWLEDGE, DONE, DUMP, ERROR, attributes, check, next_message};

// Numbers of `linux/netlink.h`, `linux/netfilter/nfnetlink.h` and `nfnetlink_conntrack.h`.
const FAMILY_HEADER: usize = 4;
const GET: u16 = (1 << 8) | 1;
const DELETE: u16 = (1 << 8) | 2;
const IPV4: u8 = 2;
const NESTED: u16 = 0x8000;
/// The type of an attribute without its flags.
const TYPE: u16 = 0x3fff;
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;
const PROTOCOL_STATE: u16 = 4;

const ID: u16 = 12;
const ZONE: u16 = 18;
const FILTER: u16 = 25;
const FILTER_ORIGINAL: u16 = 1;
const FILTER_REPLY: u16 = 2;
const FILTER_SOURCE: u32 = 1;
const FILTER_DESTINATION: u32 = 1 << 1;
const FILTER_PROTOCOL: u32 = 1 << 3;
const TUPLE_IP: u16 = 1;
const TUPLE_PROTOCOL: u16 = 2;
const IP_SOURCE: u16 = 1;
const IP_DESTINATION: u16 = 2;
const PROTOCOL_NUMBER: u16 = 1;
const SOURCE_PORT: u16 = 2;
const DESTINATION_PORT: u16 = 3;
const TCP: u16 = 1;
const TCP_STATE: u16 = 1;
const TCP_SYN_SENT: u8 = 1;
const TCP_SYN_RECEIVED: u8 = 2;
const TCP_ESTABLISHED: u8 = 3;
const TCP_TIME_WAIT: u8 = 7;
const TCP_CLOSED: u8 = 8;

const PROTOCOL_TCP: u8 = 6;
const PROTOCOL_UDP: u8 = 17;

/// Returns the number of open TCP connections whose destination after translation is this address. A
/// connection that the address has responded to counts, although the client may not know it yet.
/// Connections from the host itself count too. The kernel remembers UDP flows for minutes
/// after their last datagram, so they do not count.
pub async fn connections_to(address: Ipv4Addr) -> io::Result<usize> {
    let mut socket = Netfilter::open()?;
    let flows = socket.flows_to(address).await?;
    Ok(flows.iter().filter(|flow| flow.is_open()).count())
}

/// Numbers of TCP connections that came for an address and went on to another one.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SentOn {
    /// Includes closed connections, which the kernel remembers for two minutes.
    pub(crate) all: usize,
    pub(crate) open: usize,
}

pub(crate) async fn sent_on_from(address: Ipv4Addr) -> io::Result<SentOn> {
    let filter = destination_filter(address);
    let messages = Netfilter::open()?.request(GET, DUMP, &filter).await?;
    let mut flows: Vec<Flow> = messages.iter().map(|m| Flow::parse(m)).collect();
    flows.retain(|flow| {
        let is_for_it = flow.destination.is_some_and(|to| *to.ip() == address);
        flow.protocol == PROTOCOL_TCP && is_for_it && flow.destination != flow.server
    });
    Ok(SentOn {
        all: flows.len(),
        open: flows.iter().filter(|flow| flow.is_open()).count(),
    })
}

/// Forgets UDP flows to a task that is gone so that the next datagram goes to another task. Returns
/// their number.
pub async fn forget_udp(address: Ipv4Addr) -> io::Result<usize> {
    forget(address, |flow| flow.protocol == PROTOCOL_UDP).await
}

/// The choice of a task for the flows to a virtual address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Translation {
    pub(crate) virtual_address: Ipv4Addr,
    pub(crate) task: Ipv4Addr,
}

/// Forgets UDP flows with one of these translations. Returns their number.
pub(crate) async fn forget_translated_udp(outdated: &BTreeSet<Translation>) -> io::Result<usize> {
    let mut socket = Netfilter::open()?;
    let mut flows = socket.udp_flows().await?;
    flows.retain(|flow| {
        flow.destination.zip(flow.server).is_some_and(|(to, at)| {
            outdated.contains(&Translation {
                virtual_address: *to.ip(),
                task: *at.ip(),
            })
        })
    });
    socket.forget(&flows).await
}

/// Forgets TCP connections that the address has not responded to yet. The client sends its first packet
/// again, and another task gets it. Returns their number.
///
/// This includes the closed ones. If this host rejects a SYN that it has translated, the entry counts as closed, but
/// the client ignores the reset. Its next SYNs would keep that translation for ten seconds.
pub async fn forget_unreplied(address: Ipv4Addr) -> io::Result<usize> {
    let is_unreplied = |flow: &Flow| {
        flow.protocol == PROTOCOL_TCP && matches!(flow.tcp_state, TCP_SYN_SENT | TCP_CLOSED)
    };
    forget(address, is_unreplied).await
}

/// Forgets closed TCP connections that this host has translated to the address. Returns their number.
///
/// Docker Engine would do this after the container's exit, and names each connection by its client and
/// virtual address. It would hit the new connection of a client that has just used its port again.
pub async fn forget_closed(address: Ipv4Addr) -> io::Result<usize> {
    let is_closed = |flow: &Flow| {
        let is_terminated = matches!(flow.tcp_state, TCP_TIME_WAIT | TCP_CLOSED);
        flow.protocol == PROTOCOL_TCP && is_terminated && flow.destination != flow.server
    };
    forget(address, is_closed).await
}

/// One end of a TCP connection, and the address that this end takes for its peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Endpoint {
    pub(crate) local: SocketAddrV4,
    pub(crate) peer: SocketAddrV4,
}

/// Forgets the established TCP connections from and to an address. Returns their other ends.
pub(crate) async fn forget_established(address: Ipv4Addr) -> io::Result<Vec<Endpoint>> {
    let mut socket = Netfilter::open()?;
    let mut flows = socket.flows_to(address).await?;
    let opened = socket
        .request(
            GET,
            DUMP,
            &source_filter(ORIGINAL, FILTER_ORIGINAL, address),
        )
        .await?;
    let is_client = |flow: &Flow| flow.client.is_some_and(|client| *client.ip() == address);
    flows.extend(
        opened
            .iter()
            .map(|message| Flow::parse(message))
            .filter(is_client),
    );
    flows.retain(Flow::is_open);
    socket.forget(&flows).await?;
    let other_end = |flow: &Flow| {
        let (local, peer) = if is_client(flow) {
            (flow.server, flow.translated_client)
        } else {
            (flow.client, flow.destination)
        };
        Some(Endpoint {
            local: local?,
            peer: peer?,
        })
    };
    Ok(flows.iter().filter_map(other_end).collect())
}

/// Forgets the established TCP connections to the virtual address that lead to another task. Returns their clients.
pub(crate) async fn forget_other_than(wanted: Translation) -> io::Result<Vec<Endpoint>> {
    let mut socket = Netfilter::open()?;
    let messages = socket
        .request(GET, DUMP, &destination_filter(wanted.virtual_address))
        .await?;
    let mut flows: Vec<_> = messages
        .iter()
        .map(|message| Flow::parse(message))
        .collect();
    flows.retain(|flow| {
        let ends = flow.destination.zip(flow.server);
        flow.is_open()
            && ends.is_some_and(|(to, at)| {
                *to.ip() == wanted.virtual_address && *at.ip() != wanted.task
            })
    });
    socket.forget(&flows).await?;
    Ok(flows.iter().filter_map(Flow::client_end).collect())
}

/// Returns the clients of the established TCP connections to an address.
pub(crate) async fn clients_of(address: Ipv4Addr) -> io::Result<Vec<Endpoint>> {
    let mut flows = Netfilter::open()?.flows_to(address).await?;
    flows.retain(Flow::is_open);
    Ok(flows.iter().filter_map(Flow::client_end).collect())
}

/// Forgets the connections of these clients to an address. Returns their number.
pub(crate) async fn forget_clients(
    address: Ipv4Addr,
    clients: &BTreeSet<Endpoint>,
) -> io::Result<usize> {
    forget(address, |flow| {
        flow.client_end().is_some_and(|end| clients.contains(&end))
    })
    .await
}

/// Forgets UDP flows to published ports of this host that reach none of the port's containers. The
/// kernel applies new nftables rules to new flows only, and a client that keeps sending keeps its flow.
pub(crate) async fn forget_misled_udp(
    is_of_host: impl Fn(Ipv4Addr) -> bool,
    containers: &BTreeMap<u16, BTreeSet<SocketAddrV4>>,
) -> io::Result<usize> {
    let mut socket = Netfilter::open()?;
    let mut flows = socket.udp_flows().await?;
    flows.retain(|flow| {
        let to_host = flow.destination.filter(|to| is_of_host(*to.ip()));
        let expected = to_host.and_then(|to| containers.get(&to.port()));
        expected.is_some_and(|expected| !flow.server.is_some_and(|at| expected.contains(&at)))
    });
    socket.forget(&flows).await
}

async fn forget(address: Ipv4Addr, which: impl Fn(&Flow) -> bool) -> io::Result<usize> {
    let mut socket = Netfilter::open()?;
    let mut flows = socket.flows_to(address).await?;
    flows.retain(which);
    socket.forget(&flows).await
}

#[derive(Debug, Default)]
struct Flow {
    /// Destination before translation.
    destination: Option<SocketAddrV4>,
    /// Sender of the replies, which is the destination after translation.
    server: Option<SocketAddrV4>,
    protocol: u8,
    tcp_state: u8,
    /// Source before translation.
    client: Option<SocketAddrV4>,
    /// Source after translation, which the server sees.
    translated_client: Option<SocketAddrV4>,
    /// Attributes that name the flow in a request. They have the direction of the replies, because a new
    /// flow to another task can have the same client, destination and id.
    key: Vec<u8>,
}

impl Flow {
    fn client_end(&self) -> Option<Endpoint> {
        Some(Endpoint {
            local: self.client?,
            peer: self.destination?,
        })
    }

    fn is_open(&self) -> bool {
        let is_open = matches!(self.tcp_state, TCP_SYN_RECEIVED | TCP_ESTABLISHED);
        self.protocol == PROTOCOL_TCP && is_open
    }

    fn parse(message: &[u8]) -> Self {
        let mut flow = Self::default();
        for (kind, value) in attributes(message) {
            match kind & TYPE {
                ORIGINAL => {
                    flow.client = socket_address(value, IP_SOURCE, SOURCE_PORT);
                    flow.destination = socket_address(value, IP_DESTINATION, DESTINATION_PORT);
                }
                ID | ZONE => put(&mut flow.key, kind, value),
                REPLY => {
                    put(&mut flow.key, kind, value);
                    flow.server = socket_address(value, IP_SOURCE, SOURCE_PORT);
                    flow.translated_client =
                        socket_address(value, IP_DESTINATION, DESTINATION_PORT);
                    flow.protocol = first(inner(value, &[TUPLE_PROTOCOL, PROTOCOL_NUMBER]));
                }

                PROTOCOL_STATE => flow.tcp_state = first(inner(value, &[TCP, TCP_STATE])),
                _ => {}
            }
        }
        flow
    }
}

struct Netfilter {
    socket: TokioSocket,
    sequence: u32,
}

impl Netfilter {
    fn open() -> io::Result<Self> {
        let mut socket = TokioSocket::new(NETLINK_NETFILTER)?;
        socket.socket_mut().bind_auto()?;
        Ok(Self {
            socket,
            sequence: 0,
        })
    }

    async fn flows_to(&mut self, address: Ipv4Addr) -> io::Result<Vec<Flow>> {
        let messages = self
            .request(GET, DUMP, &source_filter(REPLY, FILTER_REPLY, address))
            .await?;
        let mut flows: Vec<Flow> = messages.iter().map(|m| Flow::parse(m)).collect();
        // Kernels before 5.9 ignore the filter.
        flows.retain(|flow| flow.server.is_some_and(|server| *server.ip() == address));
        Ok(flows)
    }

    async fn udp_flows(&mut self) -> io::Result<Vec<Flow>> {
        let messages = self.request(GET, DUMP, &udp_filter()).await?;
        let mut flows: Vec<Flow> = messages.iter().map(|m| Flow::parse(m)).collect();
        flows.retain(|flow| flow.protocol == PROTOCOL_UDP);
        Ok(flows)
    }

    /// Returns the number of flows.
    async fn forget(&mut self, flows: &[Flow]) -> io::Result<usize> {
        for flow in flows {
            match self.request(DELETE, ACKNOWLEDGE, &flow.key).await {
                // It has just expired.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                other => {
                    other?;
                }
            }
        }
        Ok(flows.len())
    }

    /// Returns the attributes of each message in the response.
    async fn request(&mut self, kind: u16, flags: u16, body: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        self.sequence += 1;
        let message = netlink::request(
            kind,
            flags,
            self.sequence,
            &[&[IPV4, 0, 0, 0], body].concat(),
        )?;
        let kernel = SocketAddr::new(0, 0);
        self.socket.send_to(&message, &kernel).await?;

        let mut responses = Vec::new();
        loop {
            let (datagram, _) = self.socket.recv_from_full().await?;
            let mut rest = &datagram[..];
            while let Some((kind, message)) = next_message(&mut rest) {
                match kind {
                    DONE => return Ok(responses),
                    ERROR => return check(message).map(|()| responses),
                    _ => responses.extend(message.get(FAMILY_HEADER..).map(<[u8]>::to_vec)),
                }
            }
        }
    }
}

/// Requests only flows that had this destination before translation.
fn destination_filter(address: Ipv4Addr) -> Vec<u8> {
    let destination = attribute(IP_DESTINATION, &address.octets());
    let tuple = nest(ORIGINAL, &nest(TUPLE_IP, &destination));
    let fields = attribute(FILTER_ORIGINAL, &FILTER_DESTINATION.to_ne_bytes());
    [tuple, nest(FILTER, &fields)].concat()
}

/// Requests only flows whose packets in one direction come from the address.
fn source_filter(direction: u16, filter: u16, address: Ipv4Addr) -> Vec<u8> {
    let source = attribute(IP_SOURCE, &address.octets());
    let tuple = nest(direction, &nest(TUPLE_IP, &source));
    let fields = attribute(filter, &FILTER_SOURCE.to_ne_bytes());
    [tuple, nest(FILTER, &fields)].concat()
}

/// Requests only UDP flows.
fn udp_filter() -> Vec<u8> {
    let protocol = attribute(PROTOCOL_NUMBER, &[PROTOCOL_UDP]);
    let tuple = nest(ORIGINAL, &nest(TUPLE_PROTOCOL, &protocol));
    let fields = attribute(FILTER_ORIGINAL, &FILTER_PROTOCOL.to_ne_bytes());
    [tuple, nest(FILTER, &fields)].concat()
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    put(&mut out, kind, value);
    out
}

fn nest(kind: u16, value: &[u8]) -> Vec<u8> {
    attribute(kind | NESTED, value)
}

/// Returns one end of a flow.
fn socket_address(tuple: &[u8], address: u16, port: u16) -> Option<SocketAddrV4> {
    let address: [u8; 4] = inner(tuple, &[TUPLE_IP, address])?.try_into().ok()?;
    let port = inner(tuple, &[TUPLE_PROTOCOL, port]);
    // Other protocols than TCP and UDP have no ports.
    let port = port.and_then(|bytes| Some(u16::from_be_bytes(bytes.try_into().ok()?)));
    Some(SocketAddrV4::new(address.into(), port.unwrap_or_default()))
}

/// Returns the value at the end of a path of nested attributes.
fn inner<'a>(value: &'a [u8], path: &[u16]) -> Option<&'a [u8]> {
    path.iter().try_fold(value, |value, step| {
        attributes(value).find_map(|(kind, value)| (kind & TYPE == *step).then_some(value))
    })
}

fn first(value: Option<&[u8]>) -> u8 {
    value.and_then(<[u8]>::first).copied().unwrap_or_default()
}

fn put(out: &mut Vec<u8>, kind: u16, value: &[u8]) {
    // All attributes here are far shorter than the limit of 64 KiB.
    let length = u16::try_from(4 + value.len()).unwrap_or(u16::MAX);
    out.extend(length.to_ne_bytes());
    out.extend(kind.to_ne_bytes());
    out.extend(value);
    out.resize(out.len().next_multiple_of(4), 0);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flows_of_one_client_port_to_different_tasks_have_different_keys() {
        let key = |task: u8| {
            let tuple = |kind, at: [u8; 4]| nest(kind, &nest(TUPLE_IP, &attribute(IP_SOURCE, &at)));
            let original = tuple(ORIGINAL, [10, 0, 0, 9]);
            let reply = tuple(REPLY, [10, 0, 0, task]);
            Flow::parse(&[original, reply, attribute(ID, &[0; 4])].concat()).key
        };
        assert_ne!(key(1), key(2));
    }

    #[test]
    fn a_connection_that_the_task_has_responded_to_is_open() {
        let is_open = |tcp_state| {
            let flow = Flow {
                protocol: PROTOCOL_TCP,
                tcp_state,
                ..Flow::default()
            };
            flow.is_open()
        };
        assert!(!is_open(TCP_SYN_SENT));
        assert!(is_open(TCP_SYN_RECEIVED) && is_open(TCP_ESTABLISHED));
    }
}
