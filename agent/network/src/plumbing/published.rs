//! nftables rules for containers without a cluster network, and for ports that the host publishes.
//!
//! Containers of the default bridge reach everything but other networks of containers. From outside,
//! only published ports lead to them. A published port can also lead to a container in a cluster
//! network. The container sees the client's address, except for clients in containers and on
//! 127.0.0.1.
//!
//! Each node has its own table. Deliberately absent: the socket that reserves a published port.

mod rules;

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::{IpAddr, Ipv4Addr, SocketAddrV4},
};

use muster_types::{endpoint::Protocol, id::NodeId, network::Subnet};

use super::{
    firewall,
    host_bridge::HostBridge,
    kernel::{Kernel, Link, LinkKind, Snapshot},
    links, nft,
    rules::table as cluster_table,
};
use crate::conntrack;

pub(super) const TABLE_PREFIX: &str = "muster-host-";
/// Length of the names that Docker Engine gives the bridges of its networks.
const DOCKER_BRIDGE_CHARS: usize = 15;

/// A port of the host that leads to a port of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublishedPort {
    /// `None` stands for all addresses of the host.
    pub host_ip: Option<IpAddr>,
    pub published: u16,
    pub protocol: Protocol,
    /// Address of the container in the default bridge or in a cluster network.
    pub address: Ipv4Addr,
    pub target: u16,
}

impl PublishedPort {
    /// A port of one address comes before the same port of all addresses.
    fn key(&self) -> impl Ord {
        let is_udp = self.protocol == Protocol::Udp;
        let is_on_all = self.host_address() == Ok(None);
        let host = (is_on_all, self.host_ip);
        (host, self.published, is_udp, self.address, self.target)
    }

    /// Returns the address on which IPv4 clients reach the port, or `None` for all. Fails for an IPv6
    /// address.
    fn host_address(&self) -> Result<Option<Ipv4Addr>, IpAddr> {
        match self.host_ip.map(|address| address.to_canonical()) {
            None => Ok(None),
            Some(address) if address.is_unspecified() => Ok(None),
            Some(IpAddr::V4(address)) => Ok(Some(address)),
            Some(address @ IpAddr::V6(_)) => Err(address),
        }
    }

    fn is_on_loopback(&self) -> bool {
        let address = self.host_address();
        address.is_ok_and(|address| address.is_none_or(|address| address.is_loopback()))
    }
}

impl Ord for PublishedPort {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(&other.key())
    }
}

impl PartialOrd for PublishedPort {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Replaces the node's nftables rules by those for these ports. The list is complete. Other tools
/// flush nftables rules, so this should be called every now and then, too.
///
/// The error is a sentence that describes what does not work. Everything else does.
pub async fn publish(
    node: NodeId,
    bridge: &HostBridge,
    ports: &BTreeSet<PublishedPort>,
) -> Result<(), String> {
    let snapshot = async {
        let kernel = Kernel::connect()?;
        let snapshot = kernel.snapshot().await?;
        if let Some(link) = snapshot.link(&bridge.name) {
            links::settle_ports(&kernel, &snapshot, link).await?;
        }
        io::Result::Ok(snapshot)
    };
    let snapshot = snapshot.await.map_err(|error| {
        format!("the kernel cannot be queried for interfaces: {error}; run the daemon as root")
    })?;
    let table = table(node);
    let text = rules::text(&table, bridge, ports, &docker_bridges(&snapshot));
    let changed = changed_udp(&table, ports).await;
    let (replaced, accepted) = tokio::join!(replace(&table, &text), firewall::open(node, bridge));
    replaced.map_err(|error| {
        format!(
            "containers without a cluster network reach only this host, and its published ports \
             do not lead to containers: {error}"
        )
    })?;
    // Only now do nftables rules protect the services that listen on 127.0.0.1.
    let loopback = open_loopback(&snapshot, ports);
    let flows = forget_misled(&snapshot, &changed).await;
    accepted?;
    loopback.map_err(|error| format!("published ports do not work on 127.0.0.1: {error}"))?;
    flows.map_err(|error| {
        format!(
            "UDP clients of published ports may have to stop sending for some minutes, because \
             the kernel does not forget their flows: {error}"
        )
    })?;
    let mut on_ipv6 = ports.iter().filter(|port| port.host_address().is_err());
    on_ipv6.next().map_or(Ok(()), |port| {
        Err(format!(
            "the port {} leads to no container from IPv6 addresses, because containers have IPv4 \
             addresses only; publish it on an IPv4 address",
            port.published
        ))
    })
}

/// Returns the containers of each UDP port that has another rule than before, or had none.
async fn changed_udp(
    table: &str,
    ports: &BTreeSet<PublishedPort>,
) -> BTreeMap<u16, BTreeSet<SocketAddrV4>> {
    let mut changed: BTreeMap<u16, BTreeSet<SocketAddrV4>> = BTreeMap::new();
    let udp = ports.iter().filter(|port| port.protocol == Protocol::Udp);
    if udp.clone().next().is_none() {
        return changed;
    }
    // An error here returns when the rules are replaced.
    let listing = nft::list(&["chain", "ip", table, "published"]).await;
    let listing = listing.ok().flatten().unwrap_or_default();
    let present: BTreeSet<&str> = listing.lines().map(str::trim).collect();
    let is_new = |port: &PublishedPort| {
        let rule = rules::rule(port);
        rule.is_some_and(|rule| !present.contains(rule.as_str()))
    };
    let numbers: BTreeSet<u16> = udp
        .clone()
        .filter(|port| is_new(port))
        .map(|port| port.published)
        .collect();
    for port in udp.filter(|port| numbers.contains(&port.published)) {
        let container = SocketAddrV4::new(port.address, port.target);
        changed.entry(port.published).or_default().insert(container);
    }
    changed
}

/// Makes clients that have sent datagrams to these ports before reach the containers now.
async fn forget_misled(
    snapshot: &Snapshot,
    containers: &BTreeMap<u16, BTreeSet<SocketAddrV4>>,
) -> io::Result<()> {
    if !containers.is_empty() {
        let own = snapshot.own_addresses();
        conntrack::forget_misled_udp(|to| own.contains(&to.into()), containers).await?;
    }
    Ok(())
}

/// Replaces the rules in one transaction. The table itself stays, because other processes inspect the
/// whole host when one is removed.
async fn replace(table: &str, text: &str) -> io::Result<()> {
    let add = format!("add table ip {table}\n");
    match nft::run(&format!("{add}flush table ip {table}\n{text}")).await {
        // Chains of another version can have other types.
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            nft::run(&format!("{add}delete table ip {table}\n{text}")).await
        }
        other => other,
    }
}

/// Removes the node's table.
pub(super) async fn remove(kernel: &Kernel, node: NodeId) -> io::Result<()> {
    let table = table(node);
    let tables = match nft::list(&["tables", "ip"]).await {
        // Without the command, there never was a table.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other?.unwrap_or_default(),
    };
    let has_others = tables
        .split_whitespace()
        .any(|name| name.starts_with(TABLE_PREFIX) && name != table);
    if !has_others {
        // No rule will protect 127.0.0.1 from the containers of cluster networks.
        for link in kernel.snapshot().await?.links {
            if link.name.starts_with("mu-") {
                // The interface may have vanished.
                let _ = fs::write(route_localnet(&link.name), "0");
            }
        }
    }
    nft::run(&format!("add table ip {table}\ndelete table ip {table}\n")).await
}

fn table(node: NodeId) -> String {
    cluster_table(node).replacen("muster-", TABLE_PREFIX, 1)
}

fn route_localnet(link: &str) -> String {
    format!("/proc/sys/net/ipv4/conf/{link}/route_localnet")
}

/// Lets packets from 127.0.0.1 into the bridges of containers whose ports are published there.
fn open_loopback(snapshot: &Snapshot, ports: &BTreeSet<PublishedPort>) -> io::Result<()> {
    let on_loopback = ports.iter().filter(|port| port.is_on_loopback());
    let bridges: BTreeSet<&str> = on_loopback
        .filter_map(|port| Some(bridge_of(snapshot, port.address)?.name.as_str()))
        .collect();
    bridges
        .into_iter()
        .try_for_each(|bridge| links::set_kernel_parameter(&route_localnet(bridge)))
}

fn bridge_of(snapshot: &Snapshot, container: Ipv4Addr) -> Option<&Link> {
    let is_around = |address: IpAddr, prefix| match address {
        IpAddr::V4(address) => Subnet::around(address, prefix).contains(container),
        IpAddr::V6(_) => false,
    };
    snapshot.links.iter().find(|link| {
        let mut addresses = snapshot.addresses.iter().filter(|a| a.link == link.index);
        matches!(link.kind, LinkKind::Bridge { .. })
            && addresses.any(|a| is_around(a.address, a.prefix))
    })
}

/// Returns the bridges of Docker Engine's own networks.
pub(super) fn docker_bridges(snapshot: &Snapshot) -> BTreeSet<&str> {
    let is_id = |id: &str| id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_docker = |name: &&str| {
        let is_network =
            name.len() == DOCKER_BRIDGE_CHARS && name.strip_prefix("br-").is_some_and(is_id);
        is_network || ["docker0", "docker_gwbridge"].contains(name)
    };
    let bridges = snapshot
        .links
        .iter()
        .filter(|link| matches!(link.kind, LinkKind::Bridge { .. }));
    bridges
        .map(|link| link.name.as_str())
        .filter(is_docker)
        .collect()
}
