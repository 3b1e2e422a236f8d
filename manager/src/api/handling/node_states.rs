//! What the leader knows about the health of the nodes, and waits for the nodes that it has not seen yet.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use muster_core::{
    cluster::problems::{self, ManagerHealth},
    state::State,
};
use muster_types::{id::NodeId, node::NodeState};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use crate::handle::Handle;

/// Maximum wait for the state of a node. It is longer than the usual lease, and short enough for a
/// waiting user.
const STATE_MAX: Duration = Duration::from_secs(5);
/// Interval between checks of a lease.
const STATE_POLL: Duration = Duration::from_millis(50);
/// Allows for a heartbeat, with which a node learns of a new peer, and for a second round of probes.
const FIRST_PROBE_MAX: Duration = Duration::from_secs(6);
const PROBE_POLL: Duration = Duration::from_millis(100);

impl Handle {
    /// Waits until the node's state is known. A new leader has not seen any node yet, but a node
    /// that is up sends a heartbeat within its lease.
    pub(in crate::api) async fn known_state(&self, id: NodeId) -> NodeState {
        let known = async {
            while self.leases.state(id) == NodeState::Unknown {
                sleep(STATE_POLL).await;
            }
        };
        // The state is read again after a timeout too.
        let _ = timeout(STATE_MAX + self.leases.grace(), known).await;
        self.leases.state(id)
    }

    /// Also waits for the first probes after a join or a restart.
    pub(in crate::api) async fn state_with_probed_nodes(&self) -> Result<Arc<State>, Status> {
        let mut state = self.state_with_known_nodes().await?;
        let deadline = Instant::now() + FIRST_PROBE_MAX;
        while !self.unprobed(&state).is_empty() && Instant::now() < deadline {
            sleep(PROBE_POLL).await;
            state = self.state().await?;
        }
        Ok(state)
    }

    /// Waits for the nodes that a new leader has not seen yet.
    pub(in crate::api) async fn state_with_known_nodes(&self) -> Result<Arc<State>, Status> {
        let state = self.state().await?;
        let unknown = state
            .nodes()
            .map(|node| node.id)
            .filter(|id| self.leases.state(*id) == NodeState::Unknown);
        let waits: Vec<_> = unknown.map(|id| self.known_state(id)).collect();
        if join_all(waits).await.is_empty() {
            Ok(state)
        } else {
            self.state().await
        }
    }

    pub(in crate::api) fn unprobed(&self, state: &State) -> BTreeSet<NodeId> {
        problems::unprobed(state, &self.leases.liveness(), &self.sessions.nodes())
    }

    pub(in crate::api) fn voter_health(&self) -> BTreeMap<NodeId, ManagerHealth> {
        let mut full = self.members.full_disks();
        if self.replica.is_disk_full() {
            full.insert(self.members.me());
        } else {
            full.remove(&self.members.me());
        }
        let voters = self
            .managers()
            .into_iter()
            .filter(|(_, manager)| manager.voter);
        let health = voters.map(|(node, manager)| {
            match (manager.reachable, full.contains(&manager.raft_id.0)) {
                (false, _) => (node, ManagerHealth::Unreachable),
                (true, true) => (node, ManagerHealth::DiskFull),
                (true, false) => (node, ManagerHealth::Working),
            }
        });
        health.collect()
    }

    /// Returns the managers with a vote, and whether each of them works.
    pub(in crate::api) fn voters(&self) -> BTreeMap<NodeId, bool> {
        let voters = self.voter_health().into_iter();
        voters
            .map(|(node, health)| (node, health == ManagerHealth::Working))
            .collect()
    }
}
