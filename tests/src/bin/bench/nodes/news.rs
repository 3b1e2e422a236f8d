//! Time for which clients at another node still have new connections sent to a dead node.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use muster_demo::load::{Client, Connections};
use muster_lab::docker::DockerEngine;
use muster_proto::v1;
use tokio::task::JoinSet;

use super::{HOSTS, NodeTestbed, POLL, PORT};
use crate::api;

const CLIENTS: usize = 8;
/// Minimum duration of a request that was sent to the dead node. The ingress gives up a lost dial
/// after 1.3 s and tries another node. No other request takes as long.
const LOST: Duration = Duration::from_secs(1);
const REQUEST_INTERVAL: Duration = Duration::from_millis(5);
/// Delay after the node is known to be down. It is far longer than any effect lasts.
const AFTER: Duration = Duration::from_secs(5);

impl NodeTestbed {
    /// Cuts the power of a worker's host. Returns the seconds from the moment at which a manager
    /// knows this to the start of the last request that was sent there. The value is negative if
    /// that request started earlier. Returns `None` if no request was lost.
    pub(super) fn news(&mut self) -> anyhow::Result<Option<f64>> {
        let lost = HOSTS - 1;
        let entry_host = HOSTS - 2;
        self.check_runs_something(lost, self.cluster.leader())?;
        let target = SocketAddr::from((self.hosts.address(entry_host), PORT));
        let stop = Arc::new(AtomicBool::new(false));
        let mut clients: JoinSet<Option<Instant>> = JoinSet::new();
        for _ in 0..CLIENTS {
            clients.spawn_on(last_lost(target, stop.clone()), self.runtime.handle());
        }
        self.hosts.power_off(lost);
        let node = self.cluster[lost].node_id();
        let known = self.known_as_down(&node)?;
        thread::sleep(AFTER);
        stop.store(true, Ordering::SeqCst);
        let last = self
            .runtime
            .block_on(clients.join_all())
            .into_iter()
            .flatten()
            .max();
        self.power_on(lost);
        let after_known = |last: Instant| match last.checked_duration_since(known) {
            Some(later) => later.as_secs_f64(),
            None => -(known - last).as_secs_f64(),
        };
        Ok(last.map(after_known))
    }

    fn known_as_down(&self, node: &str) -> anyhow::Result<Instant> {
        let leader = &self.cluster[self.cluster.leader()];
        self.runtime.block_on(async {
            let mut control = api::connect(leader).await?;
            loop {
                let nodes = control
                    .list_nodes(v1::ListNodesRequest {})
                    .await?
                    .into_inner()
                    .nodes;
                if nodes
                    .iter()
                    .any(|known| known.id == node && known.state() == v1::NodeState::Down)
                {
                    return Ok(Instant::now());
                }
                tokio::time::sleep(POLL).await;
            }
        })
    }

    /// Switches the host on again, and waits until its node is ready.
    pub(super) fn power_on(&mut self, host: usize) {
        // Waits for the remains of its processes.
        self.cluster[host].kill();
        self.engines[host] = None;
        self.hosts.heal(host);
        self.engines[host] = Some(DockerEngine::start(&self.hosts, host));
        self.cluster[host].restart();
        self.cluster.wait_ready(0);
    }
}

/// Sends one request after the other, each on its own connection. Returns the start of the last
/// request that took as long as one to a dead node.
async fn last_lost(target: SocketAddr, stop: Arc<AtomicBool>) -> Option<Instant> {
    let mut client = Client::new(target, Connections::OneEach);
    let mut last = None;
    while !stop.load(Ordering::SeqCst) {
        let began = Instant::now();
        if client.get().await.is_err() || began.elapsed() > LOST {
            last = Some(began);
        }
        tokio::time::sleep(REQUEST_INTERVAL).await;
    }
    last
}
