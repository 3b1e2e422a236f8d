//! Carries out the deployments of stacks: proposes the commands that [`DeploymentDriver`] decides on. It also has the
//! nodes fetch the images of later steps.
//!
//! Everything that matters is in the replicated state, so the next leader continues where this one stops.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use muster_core::{
    cluster::liveness::ClusterView,
    command::Command,
    stacks::{DeploymentDriver, pass_interval, prefetch},
    state::CommandOutcome,
};
use muster_proto::v1::{
    self,
    volume_request::{Prefetch, Request},
};
use muster_raft::{platform::Platform, replica::Replica};
use muster_types::{id::NodeId, version::Version};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{ids::RandomIds, leases::Leases};
use crate::dispatcher::sessions::Sessions;

/// Interval between two checks of the steps in progress, unless [`pass_interval`] is longer.
const ACTIVE_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between two checks for work that nobody has announced, and the delay after a failed proposal.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of proposals in flight. Users' commands share the proposer's queue.
const IN_FLIGHT_MAX: usize = 128;
/// Interval between two checks for images to prefetch. A new stack has a home only once its first task is placed.
const PREFETCH_INTERVAL: Duration = Duration::from_millis(500);

/// The prefetches that were sent: the id of the deployment, the node, and the name of the service.
type SentPrefetches = BTreeSet<(Version, NodeId, String)>;

#[derive(Debug)]
pub(crate) struct Deployer {
    pub(crate) replica: Replica,
    pub(crate) leases: Leases,
    pub(crate) sessions: Sessions,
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

    /// Sends each node the upcoming images that are not in `sent`, and adds them to it. A node of version 0.3 rejects
    /// the request, and fetches an image when it gets the task.
    fn send_prefetches(&self, sent: &mut SentPrefetches) {
        let liveness = self.leases.liveness();
        let now = self.platform.clock.now();
        let upcoming: Vec<_> = self.replica.read(|state| {
            let view = ClusterView {
                state,
                liveness: &liveness,
                now,
            };
            let active = state.stacks().filter(|stack| stack.is_active());
            active
                .map(|stack| (stack.deployment.id, prefetch::upcoming_images(view, stack)))
                .collect()
        });
        sent.retain(|(deployment, _, _)| upcoming.iter().any(|(id, _)| id == deployment));
        for (deployment, images) in upcoming {
            for (node, mut tasks) in images {
                tasks.retain(|task| !sent.contains(&(deployment, node, task.service_name.clone())));
                if tasks.is_empty() {
                    continue;
                }
                let request = Request::Prefetch(Prefetch {
                    tasks: tasks.iter().map(v1::Assignment::from).collect(),
                });
                if let Some(session) = self.sessions.volumes_of(node)
                    && session.notify(request)
                {
                    for task in tasks {
                        sent.insert((deployment, node, task.service_name));
                    }
                }
            }
        }
    }

    /// Advances the deployments until this manager's term as leader is over.
    async fn lead(&self) {
        let term = self.replica.leading();
        let began = Instant::now();
        let mut driver = DeploymentDriver::default();
        let mut ids = RandomIds(Arc::clone(&self.platform.random));
        let mut sent = SentPrefetches::new();
        let mut prefetch_at = began;
        let mut pass_at = began;
        while term.is_some() && self.replica.leading() == term {
            if !self.replica.read(DeploymentDriver::has_work) {
                driver = DeploymentDriver::default();
                sent.clear();
                let _timed_out = timeout(IDLE_INTERVAL, self.wake.notified()).await;
                continue;
            }
            if Instant::now() < pass_at {
                sleep_until(pass_at).await;
                continue;
            }
            if Instant::now() >= prefetch_at {
                self.send_prefetches(&mut sent);
                prefetch_at = Instant::now() + PREFETCH_INTERVAL;
            }
            let liveness = self.leases.liveness();
            let now = self.platform.clock.now();
            let commands = self.replica.read(|state| {
                let view = ClusterView {
                    state,
                    liveness: &liveness,
                    now,
                };
                let active = state.stacks().filter(|stack| stack.is_active());
                let steps = active.map(|stack| stack.deployment.steps.len()).sum();
                pass_at = Instant::now() + pass_interval(steps);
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
