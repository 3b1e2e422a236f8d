//! Connections to containers from the addresses of their clients.
//!
//! The ingress relays connections, so a container would see this host as its client. Sockets of
//! this module use the client's address instead (`IP_TRANSPARENT`). The container replies to an
//! address that is not this host's. nftables rules therefore mark the packets that belong to such
//! sockets, and a routing table delivers marked packets to this host.
//!
//! Nodes can share a host. Each has its own table of nftables rules, and they share the route.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4},
};

use futures_util::TryStreamExt;
use muster_types::{id::NodeId, network::Subnet};
use nix::sys::socket::{setsockopt, sockopt};
use rtnetlink::{
    IpVersion, RouteMessageBuilder,
    packet_route::{
        route::{RouteProtocol, RouteScope, RouteType},
        rule::{RuleAction, RuleAttribute, RuleMessage},
    },
};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpSocket, UdpSocket};

use super::{
    kernel::{Kernel, io_error},
    nft, published, rules,
};

/// Packet mark of the connections. No other software should use it.
const MARK: u32 = 0x4d02;
/// Routing table that delivers every packet to this host.
const TABLE: u32 = 102;
/// Position of the rule that leads to the table. It is before the rules of VPN clients, which would
/// send the packets elsewhere. Only marked packets match it.
const PRIORITY: u32 = 102;
/// Index of the loopback interface in each network namespace.
const LOOPBACK: u32 = 1;

const TABLE_PREFIX: &str = "muster-clients-";

/// An address of this host, and the subnet that the host reaches through it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostAddress {
    pub address: Ipv4Addr,
    pub subnet: Subnet,
    /// The subnet is that of a bridge with containers.
    pub has_containers: bool,
}

/// Makes the nftables rules and the route if they are missing. Returns the addresses of this host. The
/// error is a sentence with the remedy.
pub async fn set_up(node: NodeId) -> Result<Vec<HostAddress>, String> {
    nft::run(&rules(node)).await.map_err(|error| {
        if error.kind() == io::ErrorKind::NotFound {
            error.to_string()
        } else {
            format!(
                "this host does not accept nftables rules ({error}); run the daemon as root, with \
                 a kernel that has nft_socket"
            )
        }
    })?;
    let route = async {
        let kernel = Kernel::connect()?;
        add_route(&kernel).await?;
        addresses(&kernel).await
    };
    route.await.map_err(|error: io::Error| {
        format!("the kernel accepts no route for them ({error}); run the daemon as root")
    })
}

/// Removes the node's nftables rules, and the route unless another node of this host uses it.
pub async fn remove(node: NodeId) -> io::Result<()> {
    let table = table(node);
    nft::run(&format!("add table ip {table}\ndelete table ip {table}\n")).await?;
    let tables = nft::list(&["tables", "ip"]).await?.unwrap_or_default();
    if tables.contains(TABLE_PREFIX) {
        return Ok(());
    }
    let kernel = Kernel::connect()?;
    let found: Vec<RuleMessage> = kernel
        .handle
        .rule()
        .get(IpVersion::V4)
        .execute()
        .try_collect()
        .await
        .map_err(io_error)?;
    for rule in found.into_iter().filter(is_own) {
        accept_missing(kernel.handle.rule().del(rule).execute().await)?;
    }
    accept_missing(kernel.handle.route().del(route().build()).execute().await)
}

/// Returns a socket that connects from the client's address.
pub fn tcp_socket(client: Ipv4Addr) -> io::Result<TcpSocket> {
    let socket = transparent(Type::STREAM, Protocol::TCP)?;
    // The kernel then chooses a port that is free for this container only. Many clients can have the
    // same address, such as that of a load balancer.
    setsockopt(&socket, sockopt::IpBindAddressNoPort, &true)?;
    socket.bind(&SocketAddr::from((client, 0)).into())?;
    Ok(TcpSocket::from_std_stream(socket.into()))
}

/// Returns a socket that sends datagrams from the client's address, and from its port if that is
/// free.
pub fn udp_socket(client: SocketAddrV4) -> io::Result<UdpSocket> {
    let socket = transparent(Type::DGRAM, Protocol::UDP)?;
    socket
        .bind(&SocketAddr::from(client).into())
        .or_else(|_taken| socket.bind(&SocketAddr::from((*client.ip(), 0)).into()))?;
    UdpSocket::from_std(socket.into())
}

fn transparent(kind: Type, protocol: Protocol) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, kind, Some(protocol))?;
    socket.set_nonblocking(true)?;
    socket.set_ip_transparent_v4(true)?;
    Ok(socket)
}

fn table(node: NodeId) -> String {
    rules::table(node).replacen("muster-", TABLE_PREFIX, 1)
}

/// Adds what is missing and leaves no moment without the rule.
fn rules(node: NodeId) -> String {
    let table = table(node);
    format!(
        "add table ip {table}\nadd chain ip {table} answers {{ type filter hook prerouting \
         priority mangle; }}\nflush chain ip {table} answers\nadd rule ip {table} answers meta \
         l4proto {{ tcp, udp }} socket transparent 1 meta mark set {MARK:#x}\n"
    )
}

fn route() -> RouteMessageBuilder<Ipv4Addr> {
    RouteMessageBuilder::<Ipv4Addr>::new()
        .table_id(TABLE)
        .kind(RouteType::Local)
        .scope(RouteScope::Host)
        .output_interface(LOOPBACK)
}

async fn add_route(kernel: &Kernel) -> io::Result<()> {
    let mut rule = kernel
        .handle
        .rule()
        .add()
        .v4()
        .action(RuleAction::ToTable)
        .priority(PRIORITY)
        .fw_mark(MARK)
        .table_id(TABLE);
    // systemd-networkd removes all other rules at its start.
    rule.message_mut()
        .attributes
        .push(RuleAttribute::Protocol(RouteProtocol::Kernel));
    accept_existing(rule.execute().await)?;
    accept_existing(kernel.handle.route().add(route().build()).execute().await)
}

fn is_own(rule: &RuleMessage) -> bool {
    let has = |attribute| rule.attributes.contains(&attribute);
    has(RuleAttribute::FwMark(MARK)) && has(RuleAttribute::Priority(PRIORITY))
}

async fn addresses(kernel: &Kernel) -> io::Result<Vec<HostAddress>> {
    let snapshot = kernel.snapshot().await?;
    let docker = published::docker_bridges(&snapshot);
    let has_containers = |index| {
        let mut links = snapshot.links.iter().filter(|link| link.index == index);
        links.any(|link| link.name.starts_with("mu-") || docker.contains(link.name.as_str()))
    };
    let all = snapshot.addresses.iter();
    let ipv4 = all.filter_map(|found| match found.address {
        IpAddr::V4(address) => Some(HostAddress {
            address,
            subnet: Subnet::around(address, found.prefix),
            has_containers: has_containers(found.link),
        }),
        IpAddr::V6(_) => None,
    });
    Ok(ipv4.collect())
}

fn accept_existing(result: Result<(), rtnetlink::Error>) -> io::Result<()> {
    match result.map_err(io_error) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        other => other,
    }
}

fn accept_missing(result: Result<(), rtnetlink::Error>) -> io::Result<()> {
    match result.map_err(io_error) {
        Err(error)
            if matches!(
                error.raw_os_error(),
                Some(nix::libc::ENOENT | nix::libc::ESRCH)
            ) =>
        {
            Ok(())
        }
        other => other,
    }
}
