//! The container's network: a namespace without a name, and a pair of interfaces for each bridge. The
//! kernel removes both with the container's last process.

use std::{
    fs::File,
    io,
    net::Ipv4Addr,
    os::fd::{AsRawFd, OwnedFd},
    path::Path,
};

use netlink_packet_core::{
    NLM_F_ACK, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
};
use netlink_packet_route::{
    AddressFamily, RouteNetlinkMessage,
    address::{AddressAttribute, AddressMessage},
    link::{InfoData, InfoKind, InfoVeth, LinkAttribute, LinkFlags, LinkInfo, LinkMessage},
    route::{
        RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteScope,
        RouteType,
    },
};
use netlink_sys::{Socket, SocketAddr, protocols::NETLINK_ROUTE};
use nix::{
    net::if_::if_nametoindex,
    sched::{CloneFlags, setns, unshare},
};

use crate::{Containers, Error, Interface, Result};

/// Index of the loopback interface in each namespace.
const LOOPBACK: u32 = 1;
/// Address of Docker's DNS server, which many configuration files name.
const DOCKER_DNS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// Moves this process, which has one thread, into a network namespace of its own.
pub(crate) fn enter(interfaces: &[Interface], dns_gateway: Option<Ipv4Addr>) -> Result<()> {
    // A socket stays in the namespace in which it was opened.
    let host = socket().map_err(|error| Error::failed("the kernel's network", error))?;
    let bridges = interfaces.iter().map(|interface| {
        let bridge = interface.bridge.as_str();
        if_nametoindex(bridge).map_err(|error| {
            Error::failed(
                format_args!("this host has no bridge {bridge} for the container"),
                error,
            )
        })
    });
    let bridges: Vec<u32> = bridges.collect::<Result<_>>()?;
    let failed = |error| Error::failed("cannot set up the container's network", error);
    unshare(CloneFlags::CLONE_NEWNET).map_err(|error| failed(error.into()))?;
    // Networks of the cluster have IPv4 addresses only, and so have their nftables rules. The file is
    // missing on hosts without IPv6.
    let _ = std::fs::write("/proc/sys/net/ipv6/conf/default/disable_ipv6", "1");
    let inside = socket().map_err(failed)?;
    send_request(&inside, up(LOOPBACK)).map_err(failed)?;
    for (number, (interface, bridge)) in interfaces.iter().zip(bridges).enumerate() {
        let name = format!("eth{number}");
        connect(&host, &inside, interface, bridge, &name).map_err(|error| {
            let bridge = &interface.bridge;
            Error::failed(
                format_args!("cannot connect the container to the bridge {bridge}"),
                error,
            )
        })?;
    }
    if let Some((first, gateway)) = interfaces.first().zip(dns_gateway) {
        route_dns(&inside, first.address, gateway).map_err(failed)?;
    }
    Ok(())
}

/// Moves this process into the network namespace of another container, and returns that one's shim. `dir` is the
/// directory of this process's container.
pub(crate) fn join(dir: &Path, owner: &str) -> Result<OwnedFd> {
    let failed = |error| Error::failed("cannot share the network of another container", error);
    let containers = Containers::open(dir.with_file_name("")).map_err(failed)?;
    let shim = containers
        .process(owner)?
        .ok_or_else(|| failed(io::Error::other("it does not run")))?;
    setns(&shim, CloneFlags::CLONE_NEWNET).map_err(|error| failed(error.into()))?;
    Ok(shim)
}

/// Takes down the interfaces of a shared namespace whose owner has exited. Another task may get their addresses.
pub(crate) fn disconnect() -> io::Result<()> {
    let inside = socket()?;
    (0..u8::MAX)
        .map_while(|number| if_nametoindex(format!("eth{number}").as_str()).ok())
        .try_for_each(|index| {
            let mut message = LinkMessage::default();
            message.header.index = index;
            message.header.change_mask = LinkFlags::Up;
            send_request(&inside, RouteNetlinkMessage::SetLink(message))
        })
}

/// Moves this process into a network namespace of its own, and creates a pair of interfaces there.
pub(crate) fn check() -> Result<()> {
    unshare(CloneFlags::CLONE_NEWNET)
        .map_err(|error| Error::failed("cannot create a network namespace", error))?;
    let mut pair = LinkMessage::default();
    let kind = LinkInfo::Kind(InfoKind::Veth);
    pair.attributes = vec![LinkAttribute::LinkInfo(vec![kind])];
    let created =
        socket().and_then(|socket| send_request(&socket, RouteNetlinkMessage::NewLink(pair)));
    created.map_err(|error| {
        Error::Failed(format!(
            "the kernel creates no veth interfaces for containers ({error}); run `modprobe veth`"
        ))
    })
}

/// Sends packets for [`DOCKER_DNS`] to the host, whose rules lead them to the network's DNS server. The same
/// rules keep other containers from the loopback addresses of this one.
fn route_dns(inside: &Socket, source: Ipv4Addr, gateway: Ipv4Addr) -> io::Result<()> {
    /// The table with the route for 127.0.0.0/8, which comes before the main one.
    const LOCAL: u8 = 255;
    std::fs::write("/proc/sys/net/ipv4/conf/eth0/route_localnet", "1")?;
    let mut message = route(gateway, if_nametoindex("eth0")?);
    message.header.table = LOCAL;
    message.header.destination_prefix_length = 32;
    message.attributes.extend([
        RouteAttribute::Destination(RouteAddress::Inet(DOCKER_DNS)),
        RouteAttribute::PrefSource(RouteAddress::Inet(source)),
    ]);
    send_request(inside, RouteNetlinkMessage::NewRoute(message))
}

fn connect(
    host: &Socket,
    inside: &Socket,
    interface: &Interface,
    bridge: u32,
    name: &str,
) -> io::Result<()> {
    let here = File::open("/proc/self/ns/net")?;
    let create = || send_request(host, pair(interface, bridge, name, &here));
    if let Err(error) = create() {
        if error.kind() != io::ErrorKind::AlreadyExists {
            return Err(error);
        }
        // The kernel removes the interface of an earlier attempt in the background.
        let mut earlier = LinkMessage::default();
        earlier.attributes = vec![LinkAttribute::IfName(interface.port.clone())];
        let _ = send_request(host, RouteNetlinkMessage::DelLink(earlier));
        create()?;
    }
    let index = if_nametoindex(name)?;
    send_request(inside, address(interface, index))?;
    send_request(inside, up(index))?;
    match interface.gateway {
        Some(gateway) => send_request(inside, RouteNetlinkMessage::NewRoute(route(gateway, index))),
        None => Ok(()),
    }
}

/// Creates a port of the bridge, and its other end in the namespace `here`.
fn pair(interface: &Interface, bridge: u32, name: &str, here: &File) -> RouteNetlinkMessage {
    let mut peer = LinkMessage::default();
    peer.attributes = vec![
        LinkAttribute::IfName(name.to_owned()),
        LinkAttribute::Address(interface.ethernet.to_vec()),
        LinkAttribute::Mtu(interface.mtu),
        LinkAttribute::NetNsFd(here.as_raw_fd()),
    ];
    let mut port = LinkMessage::default();
    port.header.flags = LinkFlags::Up;
    port.header.change_mask = LinkFlags::Up;
    port.attributes = vec![
        LinkAttribute::IfName(interface.port.clone()),
        // If somebody removes the bridge, the next one gets the ports with this alias.
        LinkAttribute::IfAlias(interface.bridge.clone()),
        LinkAttribute::Mtu(interface.mtu),
        LinkAttribute::Controller(bridge),
        LinkAttribute::LinkInfo(vec![
            LinkInfo::Kind(InfoKind::Veth),
            LinkInfo::Data(InfoData::Veth(InfoVeth::Peer(peer))),
        ]),
    ];
    RouteNetlinkMessage::NewLink(port)
}

fn address(interface: &Interface, index: u32) -> RouteNetlinkMessage {
    let mut message = AddressMessage::default();
    message.header.family = AddressFamily::Inet;
    message.header.prefix_len = interface.prefix;
    message.header.index = index;
    message.attributes = vec![
        AddressAttribute::Local(interface.address.into()),
        AddressAttribute::Address(interface.address.into()),
    ];
    RouteNetlinkMessage::NewAddress(message)
}

fn up(index: u32) -> RouteNetlinkMessage {
    let mut message = LinkMessage::default();
    message.header.index = index;
    message.header.flags = LinkFlags::Up;
    message.header.change_mask = LinkFlags::Up;
    RouteNetlinkMessage::SetLink(message)
}

/// Returns a default route.
fn route(gateway: Ipv4Addr, index: u32) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = AddressFamily::Inet;
    message.header.table = RouteHeader::RT_TABLE_MAIN;
    message.header.protocol = RouteProtocol::Static;
    message.header.scope = RouteScope::Universe;
    message.header.kind = RouteType::Unicast;
    message.attributes = vec![
        RouteAttribute::Gateway(RouteAddress::Inet(gateway)),
        RouteAttribute::Oif(index),
    ];
    message
}

fn socket() -> io::Result<Socket> {
    let mut socket = Socket::new(NETLINK_ROUTE)?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;
    Ok(socket)
}

fn send_request(socket: &Socket, message: RouteNetlinkMessage) -> io::Result<()> {
    // These bits have other meanings in a deletion.
    let is_deletion = matches!(message, RouteNetlinkMessage::DelLink(_));
    let creation = if is_deletion {
        0
    } else {
        NLM_F_CREATE | NLM_F_EXCL
    };
    let mut request = NetlinkMessage::from(message);
    request.header.flags = NLM_F_REQUEST | NLM_F_ACK | creation;
    request.finalize();
    let mut bytes = vec![0; request.buffer_len()];
    request.serialize(&mut bytes);
    socket.send(&bytes, 0)?;
    let (response, _) = socket.recv_from_full()?;
    let response = NetlinkMessage::<RouteNetlinkMessage>::deserialize(&response);
    match response.map_err(io::Error::other)?.payload {
        NetlinkPayload::Error(error) if error.code.is_some() => Err(error.to_io()),
        _ => Ok(()),
    }
}
