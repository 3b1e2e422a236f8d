//! Forwarding entries and neighbours for addresses on other hosts.
//!
//! Each address has up to three entries: the VXLAN device knows the host, the bridge knows the port,
//! and the host knows the Ethernet address, with which the bridge replies to ARP requests itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr},
};

use futures_util::{StreamExt, TryStreamExt, stream};
use muster_types::network::ethernet_address;
use rtnetlink::packet_route::{
    AddressFamily,
    neighbour::{
        NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
    },
};

use super::kernel::{Kernel, Link, io_error};

/// Number of requests that wait for the kernel at once. More would not be faster.
const IN_FLIGHT: usize = 32;

/// All entries of this host at one moment.
#[derive(Debug)]
pub(super) struct ForwardingEntries(Vec<NeighbourMessage>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ForwardingEntry {
    /// VXLAN device: frames for the address go to this host.
    Host(Ipv4Addr, Ipv4Addr),
    /// Bridge: frames for the address leave through the tunnel.
    Port(Ipv4Addr),
    /// Host: the address has its Ethernet address.
    Neighbour(Ipv4Addr),
}

/// The interfaces that have the entries of one network.
#[derive(Clone, Copy, Debug)]
pub(super) struct NetworkPorts<'a> {
    pub(super) bridge: &'a Link,
    pub(super) tunnel: &'a Link,
    pub(super) is_vxlan: bool,
    /// Tunnels of other nodes of this host in the same bridge. An entry that leads to one of them is
    /// as good as one to our own.
    pub(super) others: &'a BTreeSet<u32>,
}

impl ForwardingEntries {
    pub(super) async fn read(kernel: &Kernel) -> io::Result<Self> {
        let mut all = read(kernel, AddressFamily::Bridge).await?;
        all.extend(read(kernel, AddressFamily::Inet).await?);
        Ok(Self(all))
    }

    /// Adds the missing entries, corrects wrong ones, and removes those that `is_stale` names.
    /// Returns the addresses that missed entries.
    pub(super) async fn settle(
        &self,
        kernel: &Kernel,
        ports: NetworkPorts<'_>,
        remote: &BTreeMap<Ipv4Addr, Option<Ipv4Addr>>,
        is_stale: impl Fn(Ipv4Addr) -> bool,
    ) -> io::Result<BTreeSet<Ipv4Addr>> {
        let mut there = BTreeSet::new();
        let mut stale = Vec::new();
        for message in &self.0 {
            let Some(entry) = ports.entry(message) else {
                continue;
            };
            there.insert(entry);
            let address = entry.address();
            if !remote.contains_key(&address) && is_stale(address) {
                stale.push(message.clone());
            }
        }
        let missing: Vec<ForwardingEntry> = remote
            .iter()
            .flat_map(|(address, host)| {
                let to_host = host
                    .filter(|_| ports.is_vxlan)
                    .map(|host| ForwardingEntry::Host(*address, host));
                [
                    ForwardingEntry::Port(*address),
                    ForwardingEntry::Neighbour(*address),
                ]
                .into_iter()
                .chain(to_host)
            })
            .filter(|entry| !there.contains(entry))
            .collect();
        stream::iter(stale.into_iter().map(|message| remove(kernel, message)))
            .buffer_unordered(IN_FLIGHT)
            .try_collect::<()>()
            .await?;
        stream::iter(missing.iter().map(|entry| add(kernel, ports, *entry)))
            .buffer_unordered(IN_FLIGHT)
            .try_collect::<()>()
            .await?;
        Ok(missing.iter().map(|entry| entry.address()).collect())
    }
}

/// Returns the permanent neighbours on an interface.
pub(super) async fn neighbours(kernel: &Kernel, link: u32) -> io::Result<Vec<NeighbourMessage>> {
    let mut all = read(kernel, AddressFamily::Inet).await?;
    all.retain(|message| {
        message.header.ifindex == link && message.header.state == NeighbourState::Permanent
    });
    Ok(all)
}

/// Adds neighbours that the kernel has forgotten.
pub(super) async fn restore(kernel: &Kernel, all: Vec<NeighbourMessage>) -> io::Result<()> {
    let requests = all.into_iter().map(|mut message| {
        // The times of the old entry are no settings.
        message
            .attributes
            .retain(|attribute| !matches!(attribute, NeighbourAttribute::CacheInfo(_)));
        let any = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        let mut request = kernel.handle.neighbours().add(0, any).replace();
        *request.message_mut() = message;
        request.execute()
    });
    stream::iter(requests)
        .buffer_unordered(IN_FLIGHT)
        .try_collect::<()>()
        .await
        .map_err(io_error)
}

async fn read(kernel: &Kernel, family: AddressFamily) -> io::Result<Vec<NeighbourMessage>> {
    let request = kernel.handle.neighbours().get().set_address_family(family);
    request.execute().try_collect().await.map_err(io_error)
}

impl ForwardingEntry {
    fn address(self) -> Ipv4Addr {
        match self {
            Self::Host(address, _) | Self::Port(address) | Self::Neighbour(address) => address,
        }
    }
}

impl NetworkPorts<'_> {
    /// Returns the entry if it is one of this network and not a learned one.
    fn entry(self, message: &NeighbourMessage) -> Option<ForwardingEntry> {
        let link = message.header.ifindex;
        let mut mac = None;
        let mut to = None;
        for attribute in &message.attributes {
            match attribute {
                NeighbourAttribute::LinkLayerAddress(address) => mac = Some(address),
                NeighbourAttribute::Destination(address) => to = ip(address),
                _ => {}
            }
        }
        if message.header.family == AddressFamily::Inet {
            let is_ours = link == self.bridge.index
                && message.header.state == NeighbourState::Permanent
                && to.is_some_and(|to| mac.is_some_and(|mac| *mac == ethernet_address(to)));
            return is_ours.then_some(ForwardingEntry::Neighbour(to?));
        }
        let [0x02, 0x42, a, b, c, d] = mac?[..] else {
            return None;
        };
        let address = Ipv4Addr::new(a, b, c, d);
        if message.header.flags.contains(NeighbourFlags::Own) {
            return (link == self.tunnel.index).then_some(ForwardingEntry::Host(address, to?));
        }
        let is_ours = (link == self.tunnel.index || self.others.contains(&link))
            && message.header.state == NeighbourState::Noarp;
        is_ours.then_some(ForwardingEntry::Port(address))
    }
}

fn ip(address: &NeighbourAddress) -> Option<Ipv4Addr> {
    match address {
        NeighbourAddress::Inet(address) => Some(*address),
        // The kernel's responses about bridges do not say which kind of address it is.
        NeighbourAddress::Other(bytes) => <[u8; 4]>::try_from(&bytes[..]).ok().map(Ipv4Addr::from),
        _ => None,
    }
}

async fn add(kernel: &Kernel, ports: NetworkPorts<'_>, entry: ForwardingEntry) -> io::Result<()> {
    let neighbours = kernel.handle.neighbours();
    let mac = ethernet_address(entry.address());
    let request = match entry {
        ForwardingEntry::Host(_, host) => neighbours
            .add_bridge(ports.tunnel.index, &mac)
            .flags(NeighbourFlags::Own)
            .destination(host.into()),
        ForwardingEntry::Port(_) => neighbours
            .add_bridge(ports.tunnel.index, &mac)
            .flags(NeighbourFlags::Controller)
            .state(NeighbourState::Noarp),
        ForwardingEntry::Neighbour(address) => neighbours
            .add(ports.bridge.index, IpAddr::V4(address))
            .link_layer_address(&mac),
    };
    request.replace().execute().await.map_err(io_error)
}

async fn remove(kernel: &Kernel, message: NeighbourMessage) -> io::Result<()> {
    let request = kernel.handle.neighbours().del(message);
    match request.execute().await.map_err(io_error) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
