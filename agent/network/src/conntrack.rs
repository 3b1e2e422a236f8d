//! The kernel's table of connections, queried over netlink (ctnetlink).
//!
//! The agent drains a task by the number of its open connections. The table on the task's own host
//! has the connections of all clients, because packets between containers pass the nftables rules
//! there. `/proc/net/nf_conntrack` has the same data, but not every kernel offers it, it cannot
//! forget a connection, and it always lists all connections of the host.
//!
//! A dump walks all buckets of the table, however few flows match its filter. That takes about 15 ms
//! with the usual 262,144 buckets, so each function here serves many addresses with one listing.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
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

/// Number of flows that take about as long to transfer as the walk of one more dump.
const FLOWS_PER_DUMP: usize = 4_000;
/// Number of flows in this thread's network namespace.
const COUNT_PATH: &str = "/proc/sys/net/netfilter/nf_conntrack_count";

/// The flows whose destination before or after translation is one of some addresses, at one moment.
#[derive(Debug, Default)]
pub struct IncomingFlows(Vec<Flow>);

/// Numbers of TCP connections that came for an address and went on to another one.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SentOn {
    /// Includes closed connections, which the kernel remembers for two minutes.
    pub(crate) all: usize,
    pub(crate) open: usize,
}

impl IncomingFlows {
    pub async fn list(addresses: &BTreeSet<Ipv4Addr>) -> io::Result<Self> {
        let servers = addresses.iter().copied().map(Selector::Server);
        let destinations = addresses.iter().copied().map(Selector::Destination);
        let mut socket = Netfilter::open()?;
        let selectors: BTreeSet<_> = servers.chain(destinations).collect();
        socket.list(selectors).await.map(Self)
    }

    /// Returns the number of open TCP connections whose destination after translation is this address. A
    /// connection that the address has responded to counts, although the client may not know it yet.
    /// Connections from the host itself count too. The kernel remembers UDP flows for minutes
    /// after their last datagram, so they do not count.
    #[must_use]
    pub fn connections_to(&self, address: Ipv4Addr) -> usize {
        let open = self.0.iter().filter(|flow| flow.is_open());
        open.filter(|flow| flow.is_served_by(address)).count()
    }

    pub(crate) fn sent_on_from(&self, address: Ipv4Addr) -> SentOn {
        let flows = self.0.iter().filter(|flow| {
            flow.protocol == PROTOCOL_TCP && flow.is_addressed_to(address) && flow.is_translated()
        });
        SentOn {
            all: flows.clone().count(),
            open: flows.filter(|flow| flow.is_open()).count(),
        }
    }

    /// Returns whether the address has only closed TCP connections, and none of `containers` has dialled
    /// it directly.
    pub(crate) fn is_unused(&self, address: Ipv4Addr, containers: &BTreeSet<Ipv4Addr>) -> bool {
        self.0.iter().all(|flow| {
            if flow.is_addressed_to(address) {
                flow.is_closed() && !is_among(flow.client, containers)
            } else {
                flow.is_closed() || !flow.is_served_by(address)
            }
        })
    }

    /// Forgets closed TCP connections that this host has translated to the address. Returns their number.
    ///
    /// Docker Engine would do this after the container's exit, and names each connection by its client and
    /// virtual address. It would hit the new connection of a client that has just used its port again.
    pub async fn forget_closed(&self, address: Ipv4Addr) -> io::Result<usize> {
        let closed: Vec<&Flow> = self
            .0
            .iter()
            .filter(|flow| flow.is_served_by(address) && flow.is_closed() && flow.is_translated())
            .collect();
        Netfilter::open()?.forget(closed).await
    }
}

/// Forgets UDP flows to tasks that are gone so that the next datagram goes to another task. Returns
/// their number.
pub async fn forget_udp(addresses: &BTreeSet<Ipv4Addr>) -> io::Result<usize> {
    forget(addresses, |flow| flow.protocol == PROTOCOL_UDP).await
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
    let mut flows = socket.list([Selector::Udp].into()).await?;
    flows.retain(|flow| {
        flow.destination.zip(flow.server).is_some_and(|(to, at)| {
            outdated.contains(&Translation {
                virtual_address: *to.ip(),
                task: *at.ip(),
            })
        })
    });
    socket.forget(flows.iter().collect()).await
}

/// Forgets TCP connections that the addresses have not responded to yet. The client sends its first packet
/// again, and another task gets it. Returns their number.
pub async fn forget_unreplied(addresses: &BTreeSet<Ipv4Addr>) -> io::Result<usize> {
    forget(addresses, Flow::is_unreplied).await
}

/// One end of a TCP connection, and the address that this end takes for its peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Endpoint {
    pub(crate) local: SocketAddrV4,
    pub(crate) peer: SocketAddrV4,
}

/// Forgets the established TCP connections from and to addresses that are gone, and returns their other ends.
/// Also does the work of [`forget_udp`] and [`forget_unreplied`].
pub(crate) async fn forget_gone(addresses: &BTreeSet<Ipv4Addr>) -> io::Result<Vec<Endpoint>> {
    let servers = addresses.iter().copied().map(Selector::Server);
    let clients = addresses.iter().copied().map(Selector::Client);
    let selectors: BTreeSet<_> = servers.chain(clients).collect();
    let mut socket = Netfilter::open()?;
    let mut flows = socket.list(selectors).await?;
    flows.retain(|flow| {
        let is_movable = flow.protocol == PROTOCOL_UDP || flow.is_unreplied();
        flow.is_open() || is_movable && is_among(flow.server, addresses)
    });
    socket.forget(flows.iter().collect()).await?;
    flows.retain(Flow::is_open);
    let other_end = |flow: &Flow| {
        let (local, peer) = if is_among(flow.client, addresses) {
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
    let selector = Selector::Destination(wanted.virtual_address);
    let mut flows = socket.list([selector].into()).await?;
    flows.retain(|flow| flow.is_open() && !flow.is_served_by(wanted.task));
    socket.forget(flows.iter().collect()).await?;
    Ok(flows.iter().filter_map(Flow::client_end).collect())
}

/// Returns the clients of the established TCP connections to the addresses.
pub(crate) async fn clients_of(addresses: &BTreeSet<Ipv4Addr>) -> io::Result<Vec<Endpoint>> {
    let mut flows = Netfilter::open()?.flows_to(addresses).await?;
    flows.retain(Flow::is_open);
    Ok(flows.iter().filter_map(Flow::client_end).collect())
}

/// Forgets the connections of these clients to the addresses. Returns their number.
pub(crate) async fn forget_clients(
    addresses: &BTreeSet<Ipv4Addr>,
    clients: &BTreeSet<Endpoint>,
) -> io::Result<usize> {
    forget(addresses, |flow| {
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
    let mut flows = socket.list([Selector::Udp].into()).await?;
    flows.retain(|flow| {
        let to_host = flow.destination.filter(|to| is_of_host(*to.ip()));
        let expected = to_host.and_then(|to| containers.get(&to.port()));
        expected.is_some_and(|expected| !flow.server.is_some_and(|at| expected.contains(&at)))
    });
    socket.forget(flows.iter().collect()).await
}

async fn forget(
    addresses: &BTreeSet<Ipv4Addr>,
    which: impl Fn(&Flow) -> bool,
) -> io::Result<usize> {
    let mut socket = Netfilter::open()?;
    let mut flows = socket.flows_to(addresses).await?;
    flows.retain(which);
    socket.forget(flows.iter().collect()).await
}

fn is_among(end: Option<SocketAddrV4>, addresses: &BTreeSet<Ipv4Addr>) -> bool {
    end.is_some_and(|end| addresses.contains(end.ip()))
}

/// A condition by which the kernel can filter a dump. It takes only one for each dump.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Selector {
    /// Source before translation.
    Client(Ipv4Addr),
    /// Destination before translation.
    Destination(Ipv4Addr),
    /// Destination after translation.
    Server(Ipv4Addr),
    Udp,
}

impl Selector {
    fn filter(self) -> Vec<u8> {
        match self {
            Self::Client(address) => source_filter(ORIGINAL, FILTER_ORIGINAL, address),
            Self::Destination(address) => destination_filter(address),
            Self::Server(address) => source_filter(REPLY, FILTER_REPLY, address),
            Self::Udp => udp_filter(),
        }
    }
}

/// Returns the cheapest dumps that cover the selectors in a table with `count` flows. `None` is a dump
/// without a filter.
fn plan_dumps(selectors: &BTreeSet<Selector>, count: usize) -> Vec<Option<Selector>> {
    if count == 0 || selectors.is_empty() {
        Vec::new()
    } else if count <= FLOWS_PER_DUMP * (selectors.len() - 1) {
        vec![None]
    } else {
        selectors.iter().copied().map(Some).collect()
    }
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

    fn is_closed(&self) -> bool {
        self.protocol == PROTOCOL_TCP && matches!(self.tcp_state, TCP_TIME_WAIT | TCP_CLOSED)
    }

    /// If this host rejects a SYN that it has translated, the entry counts as closed, but the client
    /// ignores the reset. Its next SYNs would keep that translation for ten seconds.
    fn is_unreplied(&self) -> bool {
        self.protocol == PROTOCOL_TCP && matches!(self.tcp_state, TCP_SYN_SENT | TCP_CLOSED)
    }

    fn is_translated(&self) -> bool {
        self.destination != self.server
    }

    fn is_addressed_to(&self, address: Ipv4Addr) -> bool {
        self.destination.is_some_and(|to| *to.ip() == address)
    }

    fn is_served_by(&self, address: Ipv4Addr) -> bool {
        self.server.is_some_and(|at| *at.ip() == address)
    }

    /// Returns whether a dump contributes this flow to a listing. A flow that matches several selectors is
    /// listed once. Kernels before 5.9 ignore the filter.
    fn belongs_to(&self, dump: Option<Selector>, selectors: &BTreeSet<Selector>) -> bool {
        let matching = [
            self.client.map(|end| Selector::Client(*end.ip())),
            self.destination.map(|end| Selector::Destination(*end.ip())),
            self.server.map(|end| Selector::Server(*end.ip())),
            (self.protocol == PROTOCOL_UDP).then_some(Selector::Udp),
        ];
        let mut matching = matching.into_iter().flatten();
        let selector = matching.find(|selector| selectors.contains(selector));
        selector.is_some() && (dump.is_none() || dump == selector)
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

    /// Returns the flows that match one of the selectors.
    async fn list(&mut self, selectors: BTreeSet<Selector>) -> io::Result<Vec<Flow>> {
        let count = fs::read_to_string(COUNT_PATH).unwrap_or_default();
        let count = count.trim().parse().unwrap_or(usize::MAX);
        let mut flows = Vec::new();
        for dump in plan_dumps(&selectors, count) {
            let filter = dump.map(Selector::filter).unwrap_or_default();
            self.request(GET, DUMP, &filter, |message| {
                let flow = Flow::parse(message);
                if flow.belongs_to(dump, &selectors) {
                    flows.push(flow);
                }
            })
            .await?;
        }
        Ok(flows)
    }

    async fn flows_to(&mut self, addresses: &BTreeSet<Ipv4Addr>) -> io::Result<Vec<Flow>> {
        let selectors: BTreeSet<_> = addresses.iter().copied().map(Selector::Server).collect();
        self.list(selectors).await
    }

    /// Returns the number of flows.
    async fn forget(&mut self, flows: Vec<&Flow>) -> io::Result<usize> {
        for flow in &flows {
            match self.request(DELETE, ACKNOWLEDGE, &flow.key, |_| {}).await {
                // It has just expired.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                other => other?,
            }
        }
        Ok(flows.len())
    }

    /// Passes the attributes of each message in the response to `receive`.
    async fn request(
        &mut self,
        kind: u16,
        flags: u16,
        body: &[u8],
        mut receive: impl FnMut(&[u8]),
    ) -> io::Result<()> {
        self.sequence += 1;
        let message = netlink::request(
            kind,
            flags,
            self.sequence,
            &[&[IPV4, 0, 0, 0], body].concat(),
        )?;
        let kernel = SocketAddr::new(0, 0);
        self.socket.send_to(&message, &kernel).await?;

        loop {
            let (datagram, _) = self.socket.recv_from_full().await?;
            let mut rest = &datagram[..];
            while let Some((kind, message)) = next_message(&mut rest) {
                match kind {
                    DONE => return Ok(()),
                    ERROR => return check(message),
                    _ => receive(message.get(FAMILY_HEADER..).unwrap_or_default()),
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

    fn task(number: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, 0, number)
    }

    #[test]
    fn tasks_share_one_dump_unless_the_table_is_large() {
        let dumps = |tasks: u8, count| {
            let selectors: BTreeSet<_> = (0..tasks).map(task).map(Selector::Server).collect();
            plan_dumps(&selectors, count)
        };
        assert_eq!(dumps(100, 1_000), [None]);
        assert_eq!(dumps(100, 200_000), [None]);
        let filtered = [0, 1].map(|number| Some(Selector::Server(task(number))));
        assert_eq!(dumps(2, 200_000), filtered);
        assert_eq!(dumps(1, 1), [filtered[0]]);
        assert!(dumps(100, 0).is_empty() && dumps(0, 1_000).is_empty());
    }

    #[test]
    fn a_listing_has_each_matching_flow_once() {
        let selectors = BTreeSet::from([Selector::Destination(task(1)), Selector::Server(task(1))]);
        for count in [1, usize::MAX] {
            let times_listed = |destination, server| {
                let flow = Flow {
                    destination: Some(SocketAddrV4::new(task(destination), 80)),
                    server: Some(SocketAddrV4::new(task(server), 80)),
                    ..Flow::default()
                };
                let dumps = plan_dumps(&selectors, count).into_iter();
                dumps
                    .filter(|dump| flow.belongs_to(*dump, &selectors))
                    .count()
            };
            assert_eq!(times_listed(1, 1), 1);
            assert_eq!(times_listed(1, 2), 1);
            assert_eq!(times_listed(2, 1), 1);
            assert_eq!(times_listed(2, 2), 0);
        }
    }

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
