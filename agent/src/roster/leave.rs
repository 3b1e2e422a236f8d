//! Removes everything of this node from the host when the node leaves its cluster.

use std::{collections::BTreeSet, time::Duration};

use futures_util::{StreamExt, TryStreamExt, stream};
use muster_types::{container::ContainerSpec, id::TaskId};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::{Leave, Roster, RosterPanic};
use crate::{
    executor::{self, ExecutorError},
    networks::NetworkList,
    roster::orphans::stop_and_remove,
    routes::IngressList,
};

/// Maximum number of removals at the same time, the same as for starts.
const REMOVALS_MAX: usize = 8;
/// Maximum number of searches for containers. The later ones find containers that an interrupted
/// preparation created while the others were removed.
const ROUNDS_MAX: u32 = 3;

impl Roster {
    /// Removes everything and accepts no more messages. Returns at shutdown.
    pub(super) async fn leave(
        mut self,
        reply: Leave,
        shutdown: &CancellationToken,
    ) -> Result<(), RosterPanic> {
        self.actors.shutdown().await;
        self.orphans.shutdown().await;
        for task in self.orders.keys() {
            self.context.fence.note_stopping(*task);
        }
        self.kept_routes.set(IngressList::default());
        self.context.ingress.set(Vec::new());
        let removed = self.remove_all().await;
        self.context.ingress.clean_up().await;
        self.kept_networks.set(NetworkList::default());
        self.context.networks.clear();
        self.context.files.clear();
        let none = BTreeSet::new();
        let executor = &self.context.executor;
        if let Err(error) = executor.keep_networks(&none, &BTreeSet::new()).await {
            warn!(%error, "the engine keeps a network of this node");
        }
        if removed.is_ok() {
            for task in self.orders.keys() {
                self.context.store.forget(*task).await;
            }
        }
        // The caller may have given up.
        let _ = reply.send(removed);
        shutdown.cancelled().await;
        Ok(())
    }

    async fn remove_all(&self) -> executor::Result<u32> {
        let executor = &self.context.executor;
        let mut removed = 0;
        for _round in 0..ROUNDS_MAX {
            let found = executor.list().await?;
            if found.is_empty() {
                break;
            }
            removed += u32::try_from(found.len()).unwrap_or(u32::MAX);
            let removals = found.into_iter().map(|found| async move {
                match stop_and_remove(&**executor, &found, self.grace(found.task_id)).await {
                    Ok(()) | Err(ExecutorError::Gone) => Ok(()),
                    Err(error) => Err(error),
                }
            });
            stream::iter(removals)
                .buffer_unordered(REMOVALS_MAX)
                .try_collect::<Vec<()>>()
                .await?;
        }
        Ok(removed)
    }

    fn grace(&self, task: TaskId) -> Duration {
        let requested = self.orders.get(&task).map(|order| {
            order
                .borrow()
                .assignment
                .template
                .spec
                .container
                .stop_grace_period
        });
        requested.unwrap_or(ContainerSpec::STOP_GRACE_PERIOD)
    }
}
