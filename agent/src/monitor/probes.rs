//! Connects to a few other nodes on the paths that traffic takes. A heartbeat tests only that to the leader.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use muster_types::{
    id::NodeId,
    network::{NetworkTask, Presence},
    observation::{MonitorOrders, TrafficPath},
};
use tokio::{
    net::TcpStream,
    time::{Instant, sleep_until, timeout},
};

use super::HostMonitor;
use crate::dial::IdleGrace;

/// Time between the starts of two rounds. With [`FAILURES_MIN`], a broken path is reported within 11 s.
const INTERVAL: Duration = Duration::from_secs(3);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of failed rounds in a row. A restart of a daemon, or a new network, fails fewer.
const FAILURES_MIN: u32 = 3;

impl HostMonitor {
    pub(super) async fn watch_peers(&self) {
        let mut failures = BTreeMap::<(NodeId, String), (TrafficPath, u32)>::new();
        loop {
            let (began, peers) = (Instant::now(), self.peers());
            let results = join_all(Vec::from_iter(
                peers
                    .iter()
                    .map(|(node, address)| self.probe(*node, address)),
            ))
            .await;
            let count = peers.len();
            let failed = peers.into_iter().zip(results).filter_map(|(peer, path)| {
                let rounds = failures
                    .get(&peer)
                    .map_or(1, |(_, rounds)| rounds.saturating_add(1));
                Some((peer, (path?, rounds)))
            });
            failures = failed.collect();
            let lasting = failures
                .iter()
                .filter(|(_, (_, rounds))| *rounds >= FAILURES_MIN);
            let unreachable =
                BTreeMap::from_iter(lasting.map(|((node, _), (path, _))| (*node, *path)));
            let silent = unreachable
                .values()
                .filter(|path| **path == TrafficPath::NodePort)
                .count();
            self.agent.ingress.set_cut_off(count > 0 && silent == count);
            self.publish(|all| &mut all.unreachable, unreachable);
            sleep_until(began + INTERVAL).await;
        }
    }

    /// A daemon that has started without a leader probes the nodes of the backends that it remembers.
    fn peers(&self) -> BTreeMap<NodeId, String> {
        let mut peers = self.link.orders.borrow().peers.clone();
        if peers.is_empty() && self.agent.session_problem().is_some() {
            let (own, services) = (
                self.networks.wanted().borrow().view.node_id,
                self.agent.ingress.services(),
            );
            for backend in services.iter().flat_map(|service| &service.backends) {
                if backend.node_id != own && peers.len() < MonitorOrders::PEERS_MAX {
                    peers.insert(backend.node_id, backend.node_address.clone());
                }
            }
        }
        peers
    }

    /// Returns the first path that fails.
    async fn probe(&self, node: NodeId, address: &str) -> Option<TrafficPath> {
        let (port, encrypted, plain) = tokio::join!(
            timeout(CONNECT_TIMEOUT, self.port_works(node, address)),
            self.network_works(node, true),
            self.network_works(node, false),
        );
        let paths = [
            (TrafficPath::NodePort, port == Ok(true)),
            (TrafficPath::EncryptedNetworks, encrypted),
            (TrafficPath::PlainNetworks, plain),
        ];
        paths
            .into_iter()
            .find_map(|(path, works)| (!works).then_some(path))
    }

    /// A node without a backend may have no ingress to complete a handshake.
    async fn port_works(&self, node: NodeId, address: &str) -> bool {
        let services = self.agent.ingress.services();
        if services.iter().any(|service| {
            service
                .backends
                .iter()
                .any(|backend| backend.node_id == node)
        }) {
            self.dial
                .node(node, address, IdleGrace::default())
                .await
                .is_ok()
        } else {
            TcpStream::connect(address).await.is_ok()
        }
    }

    /// All networks of one kind share their path between two hosts, so the first one stands for the others.
    async fn network_works(&self, node: NodeId, is_encrypted: bool) -> bool {
        let view = self.networks.wanted().borrow().view.clone();
        // A node stays among the peers after it has left the network with its last task.
        let is_there = |task: &NetworkTask| {
            task.node_id == node
                && task.presence == Presence::Active
                && (task.is_ready || task.is_member)
        };
        let gateway = view
            .networks
            .iter()
            .filter(|network| network.encrypted == is_encrypted)
            .find_map(|network| {
                let peer = network.peers.iter().find(|peer| peer.node_id == node)?;
                let mut services = view
                    .services
                    .iter()
                    .filter(|service| service.network_id == network.id);
                services
                    .any(|service| service.tasks.iter().any(is_there))
                    .then_some(peer.gateway)
            });
        // Simulated containers have no network process.
        match gateway.filter(|_| self.networks.status().is_some()) {
            Some(gateway) => muster_network::connect_to_gateway(gateway).await.is_ok(),
            None => true,
        }
    }
}
