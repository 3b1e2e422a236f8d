//! Orphaned containers of this node, which no assignment covers. Their record was damaged, a
//! manager that was restored from a backup does not know them, or the engine created them after the
//! daemon that requested them had been killed. They keep running until the managers' first complete
//! set of assignments shows that they are not wanted.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use muster_types::container::ContainerSpec;
use tokio::{
    task::{JoinError, JoinSet},
    time::sleep,
};
use tracing::{info, warn};

use crate::executor::{ContainerId, ContainerState, Executor, ExecutorError, FoundContainer};

const RETRY: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Orphans {
    complete_set_seen: bool,
    /// Containers that are being removed, or were removed since the last census.
    taken: BTreeSet<ContainerId>,
    removals: JoinSet<()>,
}

impl Orphans {
    pub(super) fn may_be_removed(&mut self) {
        self.complete_set_seen = true;
    }

    pub(super) fn remove(
        &mut self,
        executor: &Arc<dyn Executor>,
        census: &[FoundContainer],
        known: impl Fn(&FoundContainer) -> bool,
    ) {
        if !self.complete_set_seen {
            return;
        }
        self.taken
            .retain(|taken| census.iter().any(|found| found.container == *taken));
        for found in census.iter().filter(|found| !known(found)) {
            // Tasks that were known when the agent started have actors, which remove their
            // containers.
            if self.taken.insert(found.container.clone()) {
                info!(container = %found.container, task = %found.task_id, "removing an orphaned container");
                self.removals.spawn(remove(executor.clone(), found.clone()));
            }
        }
    }

    pub(super) async fn removed(&mut self) -> Option<Result<(), JoinError>> {
        self.removals.join_next().await
    }

    pub(super) async fn shutdown(&mut self) {
        self.removals.shutdown().await;
    }
}

async fn remove(executor: Arc<dyn Executor>, found: FoundContainer) {
    loop {
        match stop_and_remove(&*executor, &found, ContainerSpec::STOP_GRACE_PERIOD).await {
            Ok(()) | Err(ExecutorError::Gone) => return,
            Err(error) => {
                warn!(container = %found.container, %error, "cannot remove an orphaned container yet")
            }
        }
        sleep(RETRY).await;
    }
}

pub(super) async fn stop_and_remove(
    executor: &dyn Executor,
    found: &FoundContainer,
    grace: Duration,
) -> Result<(), ExecutorError> {
    match found.state {
        ContainerState::Running { .. } => executor.stop(&found.container, grace).await?,
        ContainerState::Created | ContainerState::Exited(_) => {}
    }
    executor.remove(&found.container).await
}
