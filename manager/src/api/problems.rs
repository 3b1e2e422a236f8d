//! Collects what the leader has in memory, and responds with the problems that the core finds.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use muster_core::{
    cluster::{
        problems,
        problems::{LeaderFacts, ManagerHealth},
    },
    state::State,
};
use muster_proto::v1;
use muster_types::{
    id::NodeId,
    node::{Availability, NodeState},
    problem::Problem,
    runs::ServiceRole,
    service::STACK_LABEL,
};
use tokio::time::{Instant, sleep};
use tonic::{Response, Status};

use crate::{
    api::{RpcResult, control::Control},
    handle::Handle,
    names::NodeNames,
};

/// Allows for a heartbeat, with which a node learns of a new peer, and for a second round of probes.
const FIRST_PROBE_MAX: Duration = Duration::from_secs(6);
const PROBE_POLL: Duration = Duration::from_millis(100);

impl Control {
    pub(super) async fn all_problems(&self) -> RpcResult<v1::ListProblemsResponse> {
        // The check visits every task, so it reads a copy and does not delay the log.
        let state = self.state_with_probed_nodes().await?;
        let of_losses = self.loss_problems(&state).await?;
        self.refresh_volume_problems().await;
        Ok(Response::new(v1::ListProblemsResponse {
            problems: self
                .handle
                .problems_with(&state, of_losses)
                .iter()
                .map(Into::into)
                .collect(),
            checked: Some(counts(&state, self)),
        }))
    }

    /// Also waits for the first probes after a join or a restart.
    pub(super) async fn state_with_probed_nodes(&self) -> Result<Arc<State>, Status> {
        let mut state = self.state_with_known_nodes().await?;
        let deadline = Instant::now() + FIRST_PROBE_MAX;
        while !self.handle.unprobed(&state).is_empty() && Instant::now() < deadline {
            sleep(PROBE_POLL).await;
            state = self.handle.state().await?;
        }
        Ok(state)
    }

    /// Waits for the nodes that a new leader has not seen yet.
    pub(super) async fn state_with_known_nodes(&self) -> Result<Arc<State>, Status> {
        let state = self.handle.state().await?;
        let unknown = state
            .nodes()
            .map(|node| node.id)
            .filter(|id| self.handle.leases.state(*id) == NodeState::Unknown);
        let waits: Vec<_> = unknown.map(|id| self.known_state(id)).collect();
        if join_all(waits).await.is_empty() {
            Ok(state)
        } else {
            self.handle.state().await
        }
    }
}

impl Handle {
    /// Only the leader knows them.
    pub(crate) async fn problems(&self, state: &Arc<State>) -> Result<Vec<Problem>, Status> {
        let control = Control {
            handle: self.clone(),
        };
        let of_losses = control.recent_loss_problems(state).await?;
        Ok(self.problems_with(state, of_losses))
    }

    pub(super) fn unprobed(&self, state: &State) -> BTreeSet<NodeId> {
        problems::unprobed(state, &self.leases.liveness(), &self.sessions.nodes())
    }

    fn problems_with(&self, state: &State, of_losses: Vec<Problem>) -> Vec<Problem> {
        let names = NodeNames::new(state);
        let node_names = state
            .nodes()
            .map(|node| (node.id, names.of(node)))
            .collect();
        let facts = LeaderFacts {
            now: self.platform.clock.now(),
            liveness: &self.leases.liveness(),
            voters: &self.voter_health(),
            closed_ports: &self.closed_ports(),
            node_names: &node_names,
            dead_ports: &self.sessions.dead_ports(),
            probers: &self.sessions.nodes(),
            foreign_writers: &self.sessions.foreign_writers(),
            missed_writes: &self.sessions.missed_writes(),
            volume_sizes: &self.sessions.volume_sizes(state),
            routes: &self.route_table(state),
        };
        let mut problems = problems::list(state, &facts);
        problems.extend(of_losses);
        problems.sort_by(|one, other| one.subject.cmp(&other.subject));
        problems
    }

    pub(super) fn voter_health(&self) -> BTreeMap<NodeId, ManagerHealth> {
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
}

fn counts(state: &State, control: &Control) -> v1::ObjectCounts {
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let drained = state
        .nodes()
        .filter(|node| node.spec.availability == Availability::Drain);
    let stacks = state
        .services()
        .filter_map(|service| service.spec.labels.get(STACK_LABEL));
    let held = state
        .services()
        .filter(|service| service.spec.role == ServiceRole::Held);
    v1::ObjectCounts {
        held_services: count(held.count()),
        unready_services: count(problems::unready(state, &control.handle.leases.down_now())),
        nodes: count(state.nodes().count()),
        drained_nodes: count(drained.count()),
        unmeasured_nodes: 0,
        exposed_credentials: control.exposed_credentials(state),
        stacks: count(stacks.collect::<BTreeSet<_>>().len()),
        services: count(state.services().count()),
        volumes: count(state.volumes().pinned().count()),
    }
}
