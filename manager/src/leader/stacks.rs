//! Carries out the deployments of stacks: proposes the commands that [`DeploymentDriver`] decides on.
//!
//! Everything that matters is in the replicated state, so the next leader continues where this one stops.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use muster_core::{
    cluster::liveness::ClusterView, command::Command, stacks::DeploymentDriver,
    state::CommandOutcome,
};
use muster_raft::{platform::Platform, replica::Replica};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{ids::RandomIds, leases::Leases};

/// Interval between two checks of the steps in progress.
const ACTIVE_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between two checks for work that nobody has announced, and the delay after a failed proposal.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of proposals in flight. Users' commands share the proposer's queue.
const IN_FLIGHT_MAX: usize = 128;

#[derive(Debug)]
pub(crate) struct Deployer {
    pub(crate) replica: Replica,
    pub(crate) leases: Leases,
    pub(crate) platform: Platform,
    /// Notified when a deployment begins.
    pub(crate) wake: Arc<Notify>,
}

impl Deployer {
    pub(crate) async fn run(self, stop: CancellationToken) {
        let mut leadership = self.replica.leadership();
        let leading = async {
            while leadership
                .wait_for(|now| now.leading().is_some())
                .await
                .is_ok()
            {
                self.lead().await;
            }
        };
        stop.run_until_cancelled(leading).await;
    }

    /// Advances the deployments until this manager's term as leader is over.
    async fn lead(&self) {
        let term = self.replica.leading();
        let began = Instant::now();
        let mut driver = DeploymentDriver::default();
        let mut ids = RandomIds(Arc::clone(&self.platform.random));
        while term.is_some() && self.replica.leading() == term {
            if !self.replica.read(DeploymentDriver::has_work) {
                driver = DeploymentDriver::default();
                let _timed_out = timeout(IDLE_INTERVAL, self.wake.notified()).await;
                continue;
            }
            let liveness = self.leases.liveness();
            let now = self.platform.clock.now();
            let commands = self.replica.read(|state| {
                let view = ClusterView {
                    state,
                    liveness: &liveness,
                    now,
                };
                driver.advance(view, began.elapsed(), &mut ids)
            });
            if commands.is_empty() {
                sleep(ACTIVE_INTERVAL).await;
                continue;
            }
            let proposals = commands
                .into_iter()
                .map(|command| self.replica.propose(Command::Stack(command)));
            let outcomes: Vec<_> = stream::iter(proposals)
                .buffered(IN_FLIGHT_MAX)
                .collect()
                .await;
            if let Some(error) = outcomes.iter().find_map(|outcome| outcome.as_ref().err()) {
                tracing::warn!(%error, "a step of a deployment could not be saved; trying again");
                sleep(IDLE_INTERVAL).await;
            } else if outcomes
                .iter()
                .any(|outcome| matches!(outcome, Ok(CommandOutcome::Rejected(_))))
            {
                sleep(ACTIVE_INTERVAL).await;
            }
        }
    }
}
