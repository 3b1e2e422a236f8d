//! Connects to a few other nodes on the paths that traffic takes. A heartbeat tests only that to the leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::join_all;
use muster_types::{
    id::{NodeId, ServiceId},
    network::{NetworkTask, Presence},
    observation::{MonitorOrders, TrafficPath},
};
use tokio::{
    net::TcpStream,
    time::{Instant, timeout, timeout_at},
};

use super::HostMonitor;
use crate::dial::IdleGrace;

/// Time between the starts of two rounds. With [`FAILURES_MIN`], a broken path is reported within 11 s.
const INTERVAL: Duration = Duration::from_secs(3);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of failed rounds in a row. A restart of a daemon, or a new network, fails fewer.
const FAILURES_MIN: u32 = 3;

/// What the probes have found out about one peer at one address.
#[derive(Clone, Copy, Debug, Default)]
struct PeerHistory {
    was_reached: bool,
    /// The path of the last round, and the number of failed rounds in a row.
    failure: Option<(TrafficPath, u32)>,
}

impl PeerHistory {
    fn after(self, failed: Option<TrafficPath>) -> Self {
        let rounds = self
            .failure
            .map_or(1, |(_, rounds)| rounds.saturating_add(1));
        Self {
            was_reached: self.was_reached || failed.is_none(),
            failure: failed.map(|path| (path, rounds)),
        }
    }

    fn broken_path(self) -> Option<TrafficPath> {
        self.failure
            .and_then(|(path, rounds)| (rounds >= FAILURES_MIN).then_some(path))
    }

    fn is_known(self) -> bool {
        self.was_reached || self.broken_path().is_some()
    }
}

type PeerHistories = BTreeMap<(NodeId, String), PeerHistory>;

impl HostMonitor {
    pub(super) async fn watch_peers(&self) {
        let mut orders = self.link.orders.subscribe();
        let mut histories = PeerHistories::new();
        loop {
            let next_round = Instant::now() + INTERVAL;
            self.probe_peers(&mut histories, |_| true).await;
            // `status` waits for the first result of a new peer.
            while let Ok(Ok(())) = timeout_at(next_round, orders.changed()).await {
                self.probe_peers(&mut histories, |history| history.is_none())
                    .await;
            }
        }
    }

    async fn probe_peers(
        &self,
        histories: &mut PeerHistories,
        is_due: fn(Option<&PeerHistory>) -> bool,
    ) {
        let peers = self.peers();
        histories.retain(|(node, address), _| peers.get(node) == Some(address));
        let due: Vec<_> = peers
            .into_iter()
            .filter(|peer| is_due(histories.get(peer)))
            .collect();
        let probes: Vec<_> = due
            .iter()
            .map(|(node, address)| self.probe(*node, address))
            .collect();
        let results = join_all(probes).await;
        for (peer, failed) in due.into_iter().zip(results) {
            let history = histories.entry(peer).or_default();
            *history = history.after(failed);
        }
        let all = || {
            histories
                .iter()
                .map(|((node, _), history)| (*node, *history))
        };
        let is_silent =
            all().all(|(_, history)| history.broken_path() == Some(TrafficPath::NodePort));
        self.agent.ingress.set_cut_off(
            (!histories.is_empty() && is_silent).then(|| self.stranded_services(histories.len())),
        );
        // In this order, no observation shows an unreachable peer as reached.
        let broken = all().filter_map(|(node, history)| Some((node, history.broken_path()?)));
        self.publish(|seen| &mut seen.unreachable, broken.collect());
        let known = all().filter_map(|(node, history)| history.is_known().then_some(node));
        self.publish(|seen| &mut seen.probed, known.collect());
    }

    fn stranded_services(&self, peers: usize) -> BTreeSet<ServiceId> {
        // A single peer is more likely dead, and then no other node could take the clients.
        if peers == 1 {
            return BTreeSet::new();
        }
        let view = self.networks.wanted().borrow().view.clone();
        let remote = view.services.iter().filter(|service| {
            let mut ready = service.tasks.iter().filter(|task| task.is_ready).peekable();
            ready.peek().is_some() && ready.all(|task| task.node_id != view.node_id)
        });
        let networks: BTreeSet<_> = remote.map(|service| service.network_id).collect();
        let neighbours = view
            .services
            .iter()
            .filter(|service| networks.contains(&service.network_id));
        neighbours.map(|service| service.service_id).collect()
    }

    /// A daemon that has started without a leader probes the nodes of the backends that it remembers.
    fn peers(&self) -> BTreeMap<NodeId, String> {
        let mut peers = self.link.orders.borrow().peers.clone();
        if peers.is_empty() && self.agent.session_problem().is_some() {
            let own = self.networks.wanted().borrow().view.node_id;
            let services = self.agent.ingress.services();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_unknown_until_it_is_reached_or_has_failed_three_times() {
        let cases = [
            ("", false, false),
            ("--", false, false),
            ("---", true, true),
            ("+--", true, false),
            ("+---", true, true),
            ("---+", true, false),
        ];
        for (rounds, is_known, is_broken) in cases {
            let results = rounds
                .chars()
                .map(|round| (round == '-').then_some(TrafficPath::NodePort));
            let history = results.fold(PeerHistory::default(), PeerHistory::after);
            assert_eq!(
                (history.is_known(), history.broken_path().is_some()),
                (is_known, is_broken),
                "{rounds}"
            );
        }
    }
}
