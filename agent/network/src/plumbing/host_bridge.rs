//! The node's default bridge, for containers without a cluster network.
//!
//! The container engine attaches containers to it. [`publish`](super::publish) makes the nftables rules
//! that let them out and let published ports in. Nodes that share a host have a bridge each, with a
//! subnet of its own.

use std::{io, net::Ipv4Addr};

use muster_types::{id::NodeId, network::Subnet};
use rtnetlink::{LinkBridge, LinkMessageBuilder, LinkUnspec};

use super::{
    firewall,
    kernel::{Kernel, Link, LinkKind, Snapshot, addresses_of, io_error},
    links, published, routes,
    rules::table,
};

/// Ranges from which bridges get their subnets, with the number of bits of their prefixes. They avoid
/// those of cluster networks and of Docker Engine. The second one is for hosts with a route to all of
/// 10.0.0.0/8.
const RANGES: [(Ipv4Addr, u8); 2] = [
    (Ipv4Addr::new(10, 192, 0, 0), 12),
    (Ipv4Addr::new(172, 16, 0, 0), 16),
];
/// Length of the prefix of each subnet, which leaves 1,021 addresses for containers.
const PREFIX: u8 = 22;
/// Maximum size of packets. Hosts can have larger ones, but other networks on the way rarely do.
const MTU_MAX: u32 = 1500;

/// The default bridge of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostBridge {
    /// Name of the interface. An interface that has this name as its alias is put back into the
    /// bridge after somebody has removed the bridge.
    pub name: String,
    /// Address of the host on the bridge, which is the gateway of the containers.
    pub address: Ipv4Addr,
    pub subnet: Subnet,
    /// Size of the largest packet that leaves the host in one piece.
    pub mtu: u32,
}

/// Makes the node's default bridge, or corrects what differs. `known` is the subnet that the node had
/// before. It is kept unless the bridge is missing and the host has got a route to these addresses.
/// The error is a sentence.
pub async fn host_bridge(node: NodeId, known: Option<Subnet>) -> Result<HostBridge, String> {
    let name = name(node);
    settle(node, &name, known).await.map_err(|error| {
        let remedy = match error.kind() {
            io::ErrorKind::PermissionDenied => "; run the daemon as root",
            _ => "",
        };
        format!("the bridge {name} for containers cannot be set up: {error}{remedy}")
    })
}

/// Removes the bridge and its nftables rules. Containers that are still attached lose their network.
pub async fn remove_host_bridge(node: NodeId) -> io::Result<()> {
    let name = name(node);
    let kernel = Kernel::connect()?;
    if let Some(link) = kernel.link(&name).await? {
        links::remove_link(&kernel, link.index).await?;
    }
    let accepted = firewall::close(node, firewall::Hook::Forward).await;
    published::remove(&kernel, node).await.and(accepted)
}

/// The name does not begin like those of cluster networks, whose nftables rules would apply.
fn name(node: NodeId) -> String {
    table(node)
}

async fn settle(node: NodeId, name: &str, known: Option<Subnet>) -> io::Result<HostBridge> {
    let kernel = Kernel::connect()?;
    let snapshot = kernel.snapshot().await?;
    let (link, is_new) = bridge(&kernel, &snapshot, name).await?;
    let (address, subnet) = settle_address(&kernel, &snapshot, &link, node, known).await?;
    let addresses = kernel.addresses().await?;
    links::set_mac(&kernel, &link, &addresses).await?;
    let mtu = routes::mtu(&kernel, &snapshot).await?;
    let mtu = mtu.map_or(MTU_MAX, |mtu| mtu.min(MTU_MAX));
    // A bridge takes the MTU of its ports until somebody sets it.
    if is_new || link.mtu != mtu || !link.is_up {
        let message = LinkUnspec::new_with_name(name).mtu(mtu).up().build();
        links::change(&kernel, message).await?;
    }
    links::set_kernel_parameter("/proc/sys/net/ipv4/ip_forward")?;
    links::attach_released(&kernel, &snapshot, &link).await?;
    links::settle_ports(&kernel, &kernel.snapshot().await?, &link).await?;
    Ok(HostBridge {
        name: name.to_owned(),
        address,
        subnet,
        mtu,
    })
}

async fn bridge(kernel: &Kernel, snapshot: &Snapshot, name: &str) -> io::Result<(Link, bool)> {
    if let Some(link) = snapshot.link(name) {
        return match link.kind {
            LinkKind::Bridge { .. } => Ok((link.clone(), false)),
            LinkKind::Vxlan { .. } | LinkKind::Other => Err(io::Error::other(format!(
                "another interface has its name; remove it with \"ip link del {name}\""
            ))),
        };
    }
    let message = LinkMessageBuilder::<LinkBridge>::new(name).build();
    let made = kernel.handle.link().add(message).execute().await;
    match made.map_err(io_error) {
        // Another call for this node was faster.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        other => other?,
    }
    Ok((links::present(kernel, name).await?, true))
}

/// Returns the bridge's address and subnet. A bridge without an address gets one in a subnet that the
/// host does not use.
async fn settle_address(
    kernel: &Kernel,
    snapshot: &Snapshot,
    link: &Link,
    node: NodeId,
    known: Option<Subnet>,
) -> io::Result<(Ipv4Addr, Subnet)> {
    let present: Vec<(Ipv4Addr, Subnet)> = addresses_of(&snapshot.addresses, link.index)
        .map(|(address, found)| (address, Subnet::around(address, found.prefix)))
        .collect();
    let is_known = |(_, subnet): &&(Ipv4Addr, Subnet)| Some(*subnet) == known;
    if let Some(present) = present.iter().find(is_known).or(present.first()) {
        return Ok(*present);
    }
    let is_own = |other: &Link| other.index == link.index;
    let mut used = routes::used_beside(kernel, snapshot, is_own).await?;
    for subnet in known.into_iter().chain(subnets(node)) {
        let is_taken = |used: &[Subnet]| used.iter().any(|used| used.overlaps(subnet));
        let Some(address) = subnet.hosts().next().filter(|_| !is_taken(&used)) else {
            continue;
        };
        links::add_address(kernel, link.index, address, subnet.prefix()).await?;
        // Another node of this host may have chosen the same subnet at the same time. The second one
        // of both always sees the address of the first one here.
        let snapshot = kernel.snapshot().await?;
        used = routes::used_beside(kernel, &snapshot, is_own).await?;
        if !is_taken(&used) {
            return Ok((address, subnet));
        }
        for (_, address) in addresses_of(&snapshot.addresses, link.index) {
            links::remove_address(kernel, address).await?;
        }
    }
    let ranges = RANGES.map(|(first, prefix)| format!("{first}/{prefix}"));
    Err(io::Error::other(format!(
        "this host has routes to all addresses of {}; remove a route that it does not need",
        ranges.join(" and ")
    )))
}

/// Returns all subnets that the bridge can have. Nodes try them in different orders so that nodes
/// that start at the same time rarely choose the same one.
fn subnets(node: NodeId) -> impl Iterator<Item = Subnet> {
    RANGES.into_iter().flat_map(move |(first, prefix)| {
        let parts: Vec<Subnet> = Subnet::around(first, prefix).parts(PREFIX).collect();
        // The number of parts is a power of two, so an odd step leads to all of them.
        let start = node.bits();
        let step = (node.bits() >> 64) | 1;
        let count = parts.len();
        (0..count).filter_map(move |number| {
            let at = start.wrapping_add(step.wrapping_mul(number as u128)) % count as u128;
            parts.get(usize::try_from(at).ok()?).copied()
        })
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use muster_types::network::AddressPool;

    use super::*;

    #[test]
    fn nodes_try_all_subnets_in_orders_of_their_own() {
        let orders = [u128::MAX / 3, u128::MAX / 5].map(|bits| {
            let order: Vec<Subnet> = subnets(NodeId::from_bits(bits)).collect();
            assert_eq!(order.iter().collect::<BTreeSet<_>>().len(), 1024 + 64);
            order
        });
        assert_ne!(orders[0][..2], orders[1][..2]);
        let pool = AddressPool::default().range;
        assert!(!orders[0].iter().any(|subnet| subnet.overlaps(pool)));
    }

    #[test]
    fn the_name_is_none_of_a_cluster_network() {
        let name = name(NodeId::from_bits(u128::MAX));
        assert_eq!(name.len(), 15, "the kernel allows no more");
        assert!(!name.starts_with("mu-") && !name.starts_with("mx-") && !name.starts_with('t'));
    }
}
