//! Simulates a change, and rejects it if the cluster would no longer survive the loss of a host.

use std::collections::BTreeMap;

use muster_core::{cluster::host_loss, command::Command, preview::Simulation, state::State};
use muster_types::id::NodeId;
use tonic::{Response, Status};

use super::{LossAdmission, LossChecks};
use crate::api::{RpcResult, handling::changes};

impl LossChecks {
    /// Rejects changes of services that `survives-host-loss` does not allow.
    pub(in crate::api) async fn admit_losses(
        &self,
        commands: &[Command],
    ) -> Result<LossAdmission<'_>, Status> {
        if !is_judged(commands) || !self.handle.replica.read(host_loss::is_required) {
            return Ok(None);
        }
        let admission = self.await_loss_check().await?;
        let commands = commands.to_vec();
        let voters = self.handle.voters();
        let judged = self.simulate(move |mut simulation| {
            // The log rejects such a command too, unless it is the repetition of a request that was just applied.
            if commands
                .into_iter()
                .any(|command| simulation.apply(command).is_err())
            {
                return Ok(());
            }
            simulation.settle();
            admit(&simulation, voters).map(drop)
        });
        judged.await.map(|_| admission)
    }

    /// Runs a simulation of the present state on another thread.
    pub(in crate::api) async fn simulate<T: Send + 'static>(
        &self,
        run: impl FnOnce(Simulation) -> Result<T, Status> + Send + 'static,
    ) -> RpcResult<T> {
        let state = self.handle.replica.read(State::clone);
        let liveness = self.handle.leases.liveness();
        let now = self.handle.platform.clock.now();
        let work = move || run(Simulation::new(state, &liveness, now));
        let outcome = tokio::task::spawn_blocking(work).await.map_err(|_| {
            Status::internal("the dry run failed, and nothing was changed; check the leader's log")
        })?;
        outcome.map(Response::new)
    }
}

/// Rollbacks and jobs always pass `survives-host-loss`.
pub(in crate::api) fn is_judged(commands: &[Command]) -> bool {
    commands.iter().any(|command| {
        matches!(command,
            Command::CreateService { spec, .. } | Command::UpdateService { spec, .. } if !spec.mode.is_job())
    })
}

/// Returns the warnings about the loss of a host.
pub(in crate::api) fn admit(
    settled: &Simulation,
    voters: BTreeMap<NodeId, bool>,
) -> Result<Vec<String>, Status> {
    host_loss::admit(
        settled.start(),
        settled.state(),
        settled.is_partial(),
        voters,
    )
    .map_err(|errors| changes::unsurvivable(&errors))
}
