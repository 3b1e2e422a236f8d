//! Finds out if a peer is on this host. Such a peer shares the bridges and needs no tunnel.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use futures_util::future::join_all;
use muster_types::id::NodeId;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use tokio::{net::lookup_host, time::timeout};

use super::table::host;
use crate::view::View;

/// Maximum time to look up the name of a host. The networks wait for it, so it is shorter than the
/// resolver's own limit of 5 seconds.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the addresses of the peers on other hosts that share an encrypted network with this node.
pub(super) async fn remote_peers(view: &View) -> BTreeMap<NodeId, String> {
    let networks = view.networks.iter().filter(|network| network.encrypted);
    let peers: BTreeMap<NodeId, &str> = networks
        .flat_map(|network| &network.peers)
        .map(|peer| (peer.node_id, peer.node_address.as_str()))
        .collect();
    let checks = peers.into_iter().map(async |(id, address)| {
        let is_local = is_local(host(address)).await;
        (!is_local).then(|| (id, address.to_owned()))
    });
    join_all(checks).await.into_iter().flatten().collect()
}

/// Returns whether the host is this one. A host whose name cannot be resolved is another one.
async fn is_local(host: &str) -> bool {
    let address = match host.parse::<IpAddr>() {
        Ok(address) => Some(address),
        Err(_) => match timeout(LOOKUP_TIMEOUT, lookup_host((host, 0))).await {
            Ok(Ok(mut found)) => found.next().map(|found| found.ip()),
            Ok(Err(_)) | Err(_) => None,
        },
    };
    match address {
        Some(address) => is_of_this_host(address),
        None => false,
    }
}

/// Returns whether an interface of this host has the address. An attempt to bind it would not show that,
/// because hosts with `ip_nonlocal_bind` bind every address.
#[must_use]
pub fn is_of_this_host(address: IpAddr) -> bool {
    let has = |interface: InterfaceAddress| {
        let storage = interface.address?;
        let v4 = storage.as_sockaddr_in().map(|found| found.ip().into());
        v4.or_else(|| storage.as_sockaddr_in6().map(|found| found.ip().into()))
    };
    address.is_loopback()
        || getifaddrs().is_ok_and(|mut all| all.any(|interface| has(interface) == Some(address)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_addresses_of_this_host_are_local() {
        assert!(is_local("127.0.0.1").await);
        assert!(is_local("localhost").await);
        // This address is reserved for documentation.
        assert!(!is_local("192.0.2.1").await);
    }
}
