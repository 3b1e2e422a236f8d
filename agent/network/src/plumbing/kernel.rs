//! The kernel's interfaces and addresses as values, read over netlink.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr},
};

use futures_util::TryStreamExt;
use rtnetlink::{
    Handle,
    packet_route::{
        address::{AddressAttribute, AddressFlags, AddressMessage},
        link::{
            InfoBridge, InfoBridgePort, InfoData, InfoKind, InfoPortData, InfoVxlan, LinkAttribute,
            LinkFlags, LinkInfo, LinkMessage,
        },
    },
};
use tokio_util::task::AbortOnDropHandle;

/// Connection to the kernel. It stays in the network namespace in which it was opened.
#[derive(Debug)]
pub(super) struct Kernel {
    pub(super) handle: Handle,
    _connection: AbortOnDropHandle<()>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) index: u32,
    pub(super) name: String,
    /// String that applications can give an interface for their own use.
    pub(super) alias: String,
    pub(super) mac: Vec<u8>,
    pub(super) mtu: u32,
    pub(super) is_up: bool,
    /// Index of the bridge that the interface is in.
    pub(super) bridge: Option<u32>,
    pub(super) kind: LinkKind,
    /// Settings as a port of a bridge.
    pub(super) port: Port,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum LinkKind {
    Bridge {
        /// Bridged packets pass the nftables rules.
        is_filtered: bool,
    },
    Vxlan {
        number: u32,
        /// Address that its packets come from. `None` if the kernel chooses it.
        source: Option<Ipv4Addr>,
        port: u16,
        learns: bool,
    },
    #[default]
    Other,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Port {
    pub(super) hairpin: bool,
    pub(super) learning: bool,
    /// Sends frames for unknown and for several receivers.
    pub(super) floods: bool,
    /// The bridge itself replies to ARP for the addresses behind the port.
    pub(super) proxies_arp: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Address {
    /// Index of the interface.
    pub(super) link: u32,
    pub(super) address: IpAddr,
    pub(super) prefix: u8,
    /// The interface has an older address in the same subnet.
    pub(super) is_secondary: bool,
    pub(super) message: AddressMessage,
}

/// Interfaces and addresses of this host at one moment.
#[derive(Debug)]
pub(super) struct Snapshot {
    pub(super) links: Vec<Link>,
    pub(super) addresses: Vec<Address>,
}

pub(super) fn io_error(error: rtnetlink::Error) -> io::Error {
    match error {
        rtnetlink::Error::NetlinkError(message) => message.to_io(),
        other => io::Error::other(other.to_string()),
    }
}

impl Kernel {
    pub(super) fn connect() -> io::Result<Self> {
        let (connection, handle, _) = rtnetlink::new_connection()?;
        Ok(Self {
            handle,
            _connection: AbortOnDropHandle::new(tokio::spawn(connection)),
        })
    }

    pub(super) async fn snapshot(&self) -> io::Result<Snapshot> {
        let links: Vec<LinkMessage> = self
            .handle
            .link()
            .get()
            .execute()
            .try_collect()
            .await
            .map_err(io_error)?;
        Ok(Snapshot {
            links: links.into_iter().map(link).collect(),
            addresses: self.addresses().await?,
        })
    }

    pub(super) async fn addresses(&self) -> io::Result<Vec<Address>> {
        let addresses: Vec<AddressMessage> = self
            .handle
            .address()
            .get()
            .execute()
            .try_collect()
            .await
            .map_err(io_error)?;
        Ok(addresses.into_iter().filter_map(address).collect())
    }

    /// Returns `None` if no interface has the name.
    pub(super) async fn link(&self, name: &str) -> io::Result<Option<Link>> {
        let found = self
            .handle
            .link()
            .get()
            .match_name(name)
            .execute()
            .try_next()
            .await
            .map_err(io_error);
        match found {
            Ok(message) => Ok(message.map(link)),
            Err(error) if error.raw_os_error() == Some(nix::libc::ENODEV) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl Snapshot {
    pub(super) fn link(&self, name: &str) -> Option<&Link> {
        self.links.iter().find(|link| link.name == name)
    }

    pub(super) fn ports(&self, bridge: u32) -> impl Iterator<Item = &Link> {
        self.links
            .iter()
            .filter(move |link| link.bridge == Some(bridge))
    }

    pub(super) fn own_addresses(&self) -> BTreeSet<IpAddr> {
        self.addresses.iter().map(|a| a.address).collect()
    }
}

/// Returns the IPv4 addresses of an interface in the kernel's order.
pub(super) fn addresses_of(
    addresses: &[Address],
    link: u32,
) -> impl Iterator<Item = (Ipv4Addr, &Address)> {
    addresses.iter().filter_map(move |a| match a.address {
        IpAddr::V4(address) if a.link == link => Some((address, a)),
        IpAddr::V4(_) | IpAddr::V6(_) => None,
    })
}

fn address(message: AddressMessage) -> Option<Address> {
    let mut found = None;
    let mut flags = AddressFlags::empty();
    for attribute in &message.attributes {
        match attribute {
            // On point-to-point interfaces, `Address` is the other end.
            AddressAttribute::Local(address) => found = Some(*address),
            AddressAttribute::Address(address) => found = found.or(Some(*address)),
            AddressAttribute::Flags(all) => flags = *all,
            _ => {}
        }
    }
    Some(Address {
        link: message.header.index,
        address: found?,
        prefix: message.header.prefix_len,
        is_secondary: flags.contains(AddressFlags::Secondary),
        message,
    })
}

fn link(message: LinkMessage) -> Link {
    let mut link = Link {
        index: message.header.index,
        is_up: message.header.flags.contains(LinkFlags::Up),
        ..Link::default()
    };
    for attribute in message.attributes {
        match attribute {
            LinkAttribute::IfName(name) => link.name = name,
            LinkAttribute::IfAlias(alias) => link.alias = alias,
            LinkAttribute::Address(mac) => link.mac = mac,
            LinkAttribute::Mtu(mtu) => link.mtu = mtu,
            LinkAttribute::Controller(bridge) => link.bridge = Some(bridge),
            LinkAttribute::LinkInfo(infos) => {
                for info in infos {
                    read_info(&mut link, info);
                }
            }
            _ => {}
        }
    }
    link
}

fn read_info(link: &mut Link, info: LinkInfo) {
    match info {
        LinkInfo::Kind(InfoKind::Bridge) => link.kind = LinkKind::Bridge { is_filtered: false },
        LinkInfo::Data(InfoData::Bridge(settings)) => {
            link.kind = LinkKind::Bridge {
                is_filtered: settings.contains(&InfoBridge::NfCallIpTables(true)),
            };
        }
        LinkInfo::Data(InfoData::Vxlan(settings)) => link.kind = vxlan(&settings),
        LinkInfo::PortData(InfoPortData::BridgePort(settings)) => {
            let has = |setting| settings.contains(&setting);
            link.port = Port {
                hairpin: has(InfoBridgePort::HairpinMode(true)),
                learning: has(InfoBridgePort::Learning(true)),
                floods: has(InfoBridgePort::UnicastFlood(true))
                    || has(InfoBridgePort::MulticastFlood(true))
                    || has(InfoBridgePort::BroadcastFlood(true)),
                proxies_arp: has(InfoBridgePort::NeighSupress(true)),
            };
        }
        _ => {}
    }
}

fn vxlan(settings: &[InfoVxlan]) -> LinkKind {
    let mut number = 0;
    let mut source = None;
    let mut port = 0;
    let mut learns = false;
    for setting in settings {
        match setting {
            InfoVxlan::Id(id) => number = *id,
            InfoVxlan::Local(address) => source = Some(*address),
            InfoVxlan::Port(on) => port = *on,
            InfoVxlan::Learning(on) => learns = *on,
            _ => {}
        }
    }
    LinkKind::Vxlan {
        number,
        source,
        port,
        learns,
    }
}
