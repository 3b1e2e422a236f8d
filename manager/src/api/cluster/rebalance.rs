//! Moves running tasks to nodes that have fewer. [`muster_core::plan::rebalance`] decides the
//! moves, and a dry run shows the same plan.

use muster_core::{
    command::Command,
    plan::rebalance::{self, HoldReason, MOVES_MAX, Rebalance, Relocation},
    state::{CommandOutcome, State},
};
use muster_proto::v1::{self, rebalance_response as wire};
use muster_raft::names::NodeNames;
use tonic::Status;

use super::ClusterApi;
use crate::{
    api::handling::request::{Repetition, RequestContext},
    status,
};

impl ClusterApi {
    pub(in crate::api) async fn rebalance(
        &self,
        context: RequestContext,
        request: v1::RebalanceRequest,
    ) -> Result<v1::RebalanceResponse, Status> {
        let moves_max = usize::try_from(request.max_moves).unwrap_or(usize::MAX);
        if !(1..=MOVES_MAX).contains(&moves_max) {
            return Err(Status::invalid_argument(format!(
                "a rebalance of {moves_max} moves cannot be made; request 1 to {MOVES_MAX}"
            )));
        }
        self.handle.up_to_date().await?;
        let liveness = self.handle.leases.liveness();
        let now = self.handle.platform.clock.now();
        let inspect = |state: &State| Ok(rebalance::rebalance(state, &liveness, now, moves_max));
        let mut plan = match self.handle.inspect(context.first(), inspect)? {
            Repetition::Done(_) => return Ok(self.handle.replica.read(begun)),
            Repetition::New(plan) => plan,
        };
        if !request.dry_run && !plan.moves.is_empty() {
            let moves = plan.moves.iter().map(Relocation::as_move).collect();
            let proposed = self
                .handle
                .replica
                .propose_as(context.first(), Command::MoveTasks { moves })
                .await;
            match proposed.map_err(|error| status::unproposed(&error))? {
                CommandOutcome::Done { .. } => {}
                CommandOutcome::Partly { stale, .. } => {
                    let is_stale = |place: usize| {
                        stale
                            .iter()
                            .any(|(at, _)| usize::try_from(*at) == Ok(place))
                    };
                    let mut place = 0..;
                    plan.moves.retain(|_| !place.next().is_some_and(is_stale));
                }
                CommandOutcome::Rejected(rejection) => return Err(status::rejected(&rejection)),
            }
        }
        Ok(self.handle.replica.read(|state| shown(state, &plan)))
    }
}

/// Responds to a repeated request whose first response was lost. The moves under way are those that the
/// request began.
fn begun(state: &State) -> v1::RebalanceResponse {
    shown(
        state,
        &Rebalance {
            moves: rebalance::under_way(state),
            ..Rebalance::default()
        },
    )
}

fn shown(state: &State, plan: &Rebalance) -> v1::RebalanceResponse {
    let name = |id| {
        state
            .service(id)
            .map(|service| service.spec.name.clone())
            .unwrap_or_default()
    };
    let moves = plan.moves.iter().map(|one| wire::Move {
        task_id: one.task.to_string(),
        service_id: one.service.to_string(),
        service_name: name(one.service),
        slot: Some((&one.slot).into()),
        from: one.from.to_string(),
        to: one.to.to_string(),
    });
    let staying = plan.staying.iter().map(|(service, why)| wire::Staying {
        service_name: name(*service),
        reason: why.to_string(),
    });
    v1::RebalanceResponse {
        moves: moves.collect(),
        staying: staying.collect(),
        held: plan.held.as_ref().map(|held| sentence(state, held)),
        more: plan.is_cut,
    }
}

fn sentence(state: &State, held: &HoldReason) -> String {
    let nodes = match held {
        HoldReason::NodesAway(nodes) => nodes,
        HoldReason::Quiet { .. } | HoldReason::Moving => return held.to_string(),
    };
    let names = NodeNames::new(state);
    let names: Vec<String> = nodes
        .iter()
        .filter_map(|id| state.node(*id))
        .map(|node| names.of(node))
        .collect();
    format!(
        "no task is moved while a node is down or not seen yet: {}; wait until it is back, or drain or remove it",
        names.join(", ")
    )
}
