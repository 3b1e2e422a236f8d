//! Takes this node out of a network whose view is gone. All that is known is the name of the bridge
//! and the node's address on it.

use std::{io, net::Ipv4Addr};

use super::{
    kernel::{Kernel, Link, Snapshot, addresses_of},
    leftovers::listed_gateways,
    links, nft,
    rules::Gateways,
};

/// Length of the suffix of a network's id in the name of a TAP device.
const TAP_NETWORK_CHARS: usize = 7;

/// Returns the bridges and addresses in a node's table. A missing table has none.
pub(super) async fn read_gateways(table: &str) -> io::Result<Gateways> {
    let listing = nft::list(&["map", "ip", table, "gateways"]).await?;
    Ok(gateways(&listing.unwrap_or_default()))
}

/// Reads the map `gateways` in a listing of `nft`.
fn gateways(listing: &str) -> Gateways {
    let elements = listing
        .split_once("elements = {")
        .map_or("", |(_, elements)| elements);
    elements
        .split([',', '}'])
        .filter_map(|element| {
            let (bridge, gateway) = element.split_once(':')?;
            let bridge = bridge.trim().trim_matches('"').to_owned();
            Some((bridge, gateway.trim().parse().ok()?))
        })
        .collect()
}

/// Returns true if the interface is a tunnel of the bridge's network.
pub(super) fn is_tunnel(name: &str, bridge: &str) -> bool {
    let id = bridge.trim_start_matches("mu-");
    let suffix = id.get(id.len().saturating_sub(TAP_NETWORK_CHARS)..);
    let is_tap = name.len() == 1 + 2 * TAP_NETWORK_CHARS
        && name.starts_with('t')
        && name.get(1..=TAP_NETWORK_CHARS) == suffix;
    is_tap || name.strip_prefix("mx-") == Some(id)
}

/// Removes the node's address from the bridge, and the bridge after the last node. Returns false if
/// the bridge stays because of containers.
pub(super) async fn leave(
    kernel: &Kernel,
    snapshot: &Snapshot,
    bridge: &str,
    gateway: Ipv4Addr,
) -> io::Result<bool> {
    let Some(link) = snapshot.link(bridge) else {
        remove_vxlan(kernel, snapshot, bridge).await?;
        return Ok(true);
    };
    let own = addresses_of(&snapshot.addresses, link.index)
        .find(|(address, found)| *address == gateway && found.prefix < 32);
    if let Some((_, own)) = own {
        links::remove_address(kernel, own).await?;
    }
    let addresses = kernel.addresses().await?;
    let others: Vec<Ipv4Addr> = addresses_of(&addresses, link.index)
        .filter_map(|(address, found)| (found.prefix < 32).then_some(address))
        .collect();
    if !others.is_empty()
        && listed_gateways(bridge)
            .await?
            .iter()
            .any(|it| others.contains(it))
    {
        links::set_mac(kernel, link, &addresses).await?;
        return Ok(true);
    }
    if has_containers(snapshot, link) {
        return Ok(false);
    }
    remove_bridge(kernel, snapshot, link).await?;
    Ok(true)
}

pub(super) fn has_containers(snapshot: &Snapshot, bridge: &Link) -> bool {
    let mut ports = snapshot.ports(bridge.index);
    ports.any(|port| !is_tunnel(&port.name, &bridge.name))
}

pub(super) async fn remove_bridge(
    kernel: &Kernel,
    snapshot: &Snapshot,
    bridge: &Link,
) -> io::Result<()> {
    remove_vxlan(kernel, snapshot, &bridge.name).await?;
    links::remove_link(kernel, bridge.index).await
}

/// Removes the VXLAN device of the bridge's network, also if it is not in the bridge.
async fn remove_vxlan(kernel: &Kernel, snapshot: &Snapshot, bridge: &str) -> io::Result<()> {
    match snapshot.link(&bridge.replacen("mu-", "mx-", 1)) {
        Some(device) => links::remove_link(kernel, device.index).await,
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateways_are_read_from_the_listing_of_nft() {
        let listing = "table ip muster-1 {\n\tmap gateways {\n\t\ttype ifname : ipv4_addr\n\t\t\
                       elements = { \"mu-a\" : 10.0.0.1,\n\t\t\t     \"mu-b\" : 10.1.0.2 }\n\t}\n}\n";
        let expected = [("mu-a", [10, 0, 0, 1]), ("mu-b", [10, 1, 0, 2])];
        let expected = expected.map(|(bridge, address)| (bridge.to_owned(), address.into()));
        assert_eq!(gateways(listing), Gateways::from(expected));
        assert_eq!(gateways(""), Gateways::new());
        let empty = "table ip muster-1 {\n\tmap gateways {\n\t\ttype ifname : ipv4_addr\n\t}\n}\n";
        assert_eq!(gateways(empty), Gateways::new());
    }

    #[test]
    fn tunnel_names_have_a_suffix_of_the_network_id() {
        let network = muster_types::id::NetworkId::from_bits(u128::MAX / 3);
        let other = muster_types::id::NetworkId::from_bits(u128::MAX / 5);
        let node = muster_types::id::NodeId::from_bits(u128::MAX / 7);
        let bridge = crate::bridge(network);
        assert!(is_tunnel(&crate::vxlan(network), &bridge));
        assert!(is_tunnel(&crate::tap(network, node), &bridge));
        assert!(!is_tunnel(&crate::vxlan(other), &bridge));
        assert!(!is_tunnel(&crate::tap(other, node), &bridge));
        assert!(!is_tunnel("veth1234567", &bridge));
    }
}
