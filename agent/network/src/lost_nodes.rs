//! Finds out which of the nodes that are down have lost their host.
//!
//! A node is also down while only its daemon is away. Its containers still serve then, and their connections
//! must stay. Such a host responds at its gateway address.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::Ipv4Addr,
    time::Duration,
};

use futures_util::future::join_all;
use muster_types::{id::NodeId, network::Presence};
use tokio::{net::TcpStream, time::timeout};

use crate::{View, names::DNS_PORT};

/// Time for a host to respond. It allows for one lost packet.
const RESPONSE_MAX: Duration = Duration::from_millis(1_500);

/// Returns the gateway addresses of the nodes that are down and have tasks in the view.
pub(crate) fn suspects(view: &View) -> BTreeMap<NodeId, Ipv4Addr> {
    let tasks = view.services.iter().flat_map(|service| &service.tasks);
    let down = tasks.filter(|task| task.presence == Presence::NodeDown);
    let down: BTreeSet<NodeId> = down.map(|task| task.node_id).collect();
    let peers = view.networks.iter().flat_map(|network| &network.peers);
    let peers = peers.filter(|peer| down.contains(&peer.node_id));
    peers.map(|peer| (peer.node_id, peer.gateway)).collect()
}

/// Checks that a host responds at its gateway address. The port of the DNS server is the one that firewalls must allow.
pub async fn connect_to_gateway(gateway: Ipv4Addr) -> io::Result<()> {
    match timeout(RESPONSE_MAX, TcpStream::connect((gateway, DNS_PORT))).await? {
        Err(error) if error.kind() != io::ErrorKind::ConnectionRefused => Err(error),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Returns the suspects that do not respond.
pub(crate) async fn probe(suspects: BTreeMap<NodeId, Ipv4Addr>) -> BTreeSet<NodeId> {
    let probes = suspects.into_iter().map(async |(node, gateway)| {
        let error = connect_to_gateway(gateway).await.err()?;
        matches!(
            error.kind(),
            io::ErrorKind::HostUnreachable | io::ErrorKind::TimedOut
        )
        .then_some(node)
    });
    join_all(probes).await.into_iter().flatten().collect()
}
