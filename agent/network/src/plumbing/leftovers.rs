//! Finds bridges and gateway addresses that belong to no node of this host.
//!
//! A node lists a bridge and its gateway address in its nftables table before it makes them, and the table does
//! not survive a reboot. At its start, Docker Engine makes the bridges of its networks again, with the gateway
//! addresses of the time of their creation. It never deletes a bridge that Muster made first.

use std::{io, net::Ipv4Addr};

use muster_types::id::NetworkId;

use super::{kernel::Kernel, leave, nft, rules};
use crate::view::bridge;

/// Returns the addresses that the nodes of this host list for the bridge. Read the kernel's state before
/// this call so that everything that a node has made is listed.
pub(super) async fn listed_gateways(bridge: &str) -> io::Result<Vec<Ipv4Addr>> {
    let tables = nft::list(&["tables", "ip"]).await?.unwrap_or_default();
    let mut listed = Vec::new();
    for table in tables
        .split_whitespace()
        .filter(|word| rules::is_table(word))
    {
        listed.extend(leave::read_gateways(table).await?.remove(bridge));
    }
    Ok(listed)
}

/// Removes the network's bridge unless it has a container or a node.
pub async fn remove_leftover_bridge(network: NetworkId) -> io::Result<()> {
    let kernel = Kernel::connect()?;
    let name = bridge(network);
    let snapshot = kernel.snapshot().await?;
    let Some(link) = snapshot.link(&name) else {
        return Ok(());
    };
    if !leave::has_containers(&snapshot, link) && listed_gateways(&name).await?.is_empty() {
        leave::remove_bridge(&kernel, &snapshot, link).await?;
        tracing::info!(bridge = name, "removed the bridge of a former network");
    }
    Ok(())
}
