//! Collects what the leader has in memory, and responds with the problems that the core finds.

use std::{collections::BTreeSet, sync::Arc};

use muster_core::{
    cluster::{problems, problems::LeaderFacts},
    state::State,
};
use muster_proto::v1;
use muster_raft::names::NodeNames;
use muster_types::{
    node::Availability,
    problem::{Problem, ProblemCause, SubjectKind},
    runs::ServiceRole,
    service::STACK_LABEL,
};
use tonic::{Response, Status};

use crate::{
    api::{RpcResult, exposed_secrets::ExposedSecrets, host_loss::LossChecks, volumes::VolumesApi},
    handle::Handle,
};

/// Lists the problems of the cluster.
#[derive(Debug)]
pub(super) struct ProblemsApi {
    handle: Arc<Handle>,
    exposed_secrets: ExposedSecrets,
    loss_checks: LossChecks,
    volumes: VolumesApi,
}

impl ProblemsApi {
    pub(super) fn new(handle: &Arc<Handle>) -> Self {
        Self {
            handle: Arc::clone(handle),
            exposed_secrets: ExposedSecrets::new(handle),
            loss_checks: LossChecks::new(handle),
            volumes: VolumesApi::new(handle),
        }
    }

    pub(super) async fn list(&self) -> RpcResult<v1::ListProblemsResponse> {
        // The check visits every task, so it reads a copy and does not delay the log.
        let state = self.handle.state_with_probed_nodes().await?;
        let of_losses = self.loss_checks.loss_problems(&state).await?;
        self.volumes.refresh_volume_problems().await;
        Ok(Response::new(v1::ListProblemsResponse {
            problems: self
                .handle
                .problems_with(&state, of_losses)
                .iter()
                .map(Into::into)
                .collect(),
            checked: Some(self.counts(&state)),
        }))
    }

    fn counts(&self, state: &State) -> v1::ObjectCounts {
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
            unready_services: count(problems::unready(state, &self.handle.leases.down_now())),
            nodes: count(state.nodes().count()),
            drained_nodes: count(drained.count()),
            exposed_credentials: self.exposed_secrets.exposed_credentials(state),
            stacks: count(stacks.collect::<BTreeSet<_>>().len()),
            services: count(state.services().count()),
            volumes: count(state.volumes().pinned().count()),
        }
    }
}

impl Handle {
    /// Only the leader knows them.
    pub(crate) async fn problems(&self, state: &Arc<State>) -> Result<Vec<Problem>, Status> {
        let loss_checks = LossChecks::new(&Arc::new(self.clone()));
        let of_losses = loss_checks.recent_loss_problems(state).await?;
        Ok(self.problems_with(state, of_losses))
    }

    /// Returns the problems without the risks of a host's loss, whose check can take long.
    #[must_use]
    pub fn present_problems(&self, state: &State) -> Vec<Problem> {
        self.problems_with(state, Vec::new())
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
            listeners: &self.sessions.listeners(),
            route_traffic: &self.sessions.route_errors(),
            probers: &self.sessions.nodes(),
            foreign_writers: &self.sessions.foreign_writers(),
            failed_pins: &self.sessions.failed_pins(),
            missed_writes: &self.sessions.missed_writes(),
            volume_sizes: &self.sessions.volume_sizes(state),
            routes: &self.route_table(state),
        };
        let mut problems = problems::list(state, &facts);
        problems.extend(of_losses);
        for (node, nodes) in self.clones.list() {
            if let Some(name) = node_names.get(&node) {
                let cause = ProblemCause::NodeCloned { nodes };
                problems.push(Problem::new(SubjectKind::Node, name.clone(), cause));
            }
        }
        problems.sort_by(|one, other| one.subject.cmp(&other.subject));
        problems
    }
}
