//! Removes what the executor keeps for networks that this node has no tasks in any more, and for
//! containers that the managers no longer list, for example after the restore of a backup.

use std::{collections::BTreeSet, future::Future, sync::Arc, time::Duration};

use muster_network::DesiredView;
use muster_types::id::NetworkId;
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::executor::{Connection, Executor};

/// Interval between two attempts. An engine keeps a network as long as a container is attached.
const RETRY: Duration = Duration::from_secs(60);

pub(crate) async fn clean_up(
    executor: Arc<dyn Executor>,
    mut wanted: watch::Receiver<DesiredView>,
    shutdown: CancellationToken,
) {
    // Networks of earlier runs of this agent may be left.
    let mut known: Option<RetainedNetworks> = None;
    let work = async {
        loop {
            let now = of(&wanted.borrow_and_update());
            if known.as_ref().is_none_or(|known| !known.is_part_of(&now)) {
                let work = executor.keep_networks(&now.networks, &now.connected);
                match while_complete(&now, wanted.clone(), work).await {
                    Some(Ok(())) => known = Some(now),
                    Some(Err(error)) => {
                        debug!(%error, "cannot remove the engine's part of a network yet")
                    }
                    None => continue,
                }
            } else {
                known = Some(now);
            }
            // A closed channel means that the agent is stopping.
            if let Ok(Err(_closed)) = timeout(RETRY, wanted.changed()).await {
                return;
            }
        }
    };
    tokio::select! {
        () = shutdown.cancelled() => {}
        () = work => {}
    }
}

/// Does the work that removes everything except for `kept`. Gives up and returns `None` once more is to be
/// kept. A container is connected only after it was added to `wanted`. The work therefore never sees
/// a connection that it would wrongly take for a leftover.
pub(super) async fn while_complete<T>(
    kept: &RetainedNetworks,
    mut wanted: watch::Receiver<DesiredView>,
    work: impl Future<Output = T>,
) -> Option<T> {
    let outdated = async {
        let is_more = |wanted: &DesiredView| !of(wanted).is_part_of(kept);
        if wanted.wait_for(is_more).await.is_err() {
            // The agent is stopping, which stops the caller too.
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        biased;
        () = outdated => None,
        result = work => Some(result),
    }
}

#[derive(Debug)]
pub(super) struct RetainedNetworks {
    networks: BTreeSet<NetworkId>,
    /// Containers that were started without Muster.
    connected: BTreeSet<Connection>,
}

impl RetainedNetworks {
    fn is_part_of(&self, other: &Self) -> bool {
        self.networks.is_subset(&other.networks) && self.connected.is_subset(&other.connected)
    }
}

pub(super) fn of(wanted: &DesiredView) -> RetainedNetworks {
    let view = &wanted.view;
    let connected = view.networks.iter().flat_map(|network| {
        let containers = network.containers.iter();
        containers.map(|other| (network.id, other.container.id.clone()))
    });
    let of_tasks = view.tasks.iter().flat_map(|task| &task.addresses);
    let listed = view.networks.iter().map(|network| network.id);
    RetainedNetworks {
        networks: listed.chain(of_tasks.map(|at| at.network_id)).collect(),
        connected: connected.collect(),
    }
}
