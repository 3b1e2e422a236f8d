//! The leader's loop for schedules and single runs. It reads the state only after a change, or when something is due.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::{StreamExt, stream};
use muster_core::{command::Command, services::runs, state::State};
use muster_raft::{platform::Platform, replica::Replica};
use muster_types::{
    id::ServiceId,
    lock::MutexExt,
    runs::{RUN_LEASE, RunKind},
};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::leases::Leases;

/// Bounds of the time between two passes. The upper one covers a jump of the clock and the loss of a node.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const INTERVAL_MAX: Duration = Duration::from_secs(5);
const IN_FLIGHT_MAX: usize = 128;

/// When the client of each `service run` was last seen.
pub(crate) type RunLeases = Arc<Mutex<BTreeMap<ServiceId, Instant>>>;

pub(crate) struct RunStarter {
    pub(crate) replica: Replica,
    pub(crate) leases: Leases,
    pub(crate) platform: Platform,
    pub(crate) clients: RunLeases,
}

impl RunStarter {
    pub(crate) async fn run(self, stop: CancellationToken) {
        let mut changes = self.replica.changes();
        let mut term = None;
        stop.run_until_cancelled(async {
            loop {
                changes.mark_unchanged();
                if std::mem::replace(&mut term, self.replica.leading()) != term {
                    self.clients.locked().clear();
                }
                let delay = if term.is_some() {
                    self.pass().await
                } else {
                    INTERVAL_MAX
                };
                sleep(delay.min(INTERVAL_MIN)).await;
                drop(timeout(delay.saturating_sub(INTERVAL_MIN), changes.changed()).await);
            }
        })
        .await;
    }

    /// Returns the time until the next pass.
    async fn pass(&self) -> Duration {
        let down = self.leases.down_now();
        let now = self.platform.clock.now();
        let (agenda, abandoned) = self
            .replica
            .read(|state| (runs::agenda(state, &down, now), self.abandoned(state)));
        let proposals = agenda
            .commands
            .into_iter()
            .chain(abandoned)
            .map(|command| self.replica.propose(command));
        let outcomes: Vec<_> = stream::iter(proposals)
            .buffered(IN_FLIGHT_MAX)
            .collect()
            .await;
        if let Some(error) = outcomes.into_iter().find_map(Result::err) {
            tracing::warn!(%error, "a step of a run could not be saved; trying again");
        }
        agenda
            .wake_at
            .since(self.platform.clock.now())
            .clamp(Duration::from_millis(1), INTERVAL_MAX)
    }

    fn abandoned(&self, state: &State) -> Vec<Command> {
        let runs: BTreeSet<_> = state
            .services()
            .filter(|job| job.spec.role.run_kind() == Some(RunKind::Attached))
            .map(|job| job.id)
            .collect();
        let mut clients = self.clients.locked();
        clients.retain(|id, _| runs.contains(id));
        runs.into_iter()
            .filter(|id| clients.entry(*id).or_insert_with(Instant::now).elapsed() > RUN_LEASE)
            .map(|id| Command::RemoveService { id })
            .collect()
    }
}
