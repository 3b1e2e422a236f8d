//! What the sessions share when they compute their nodes' views: the part that is the same for all nodes, and
//! the CPU.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use muster_core::{assign, state::State};
use muster_types::{
    assignment::IngressService,
    id::{NodeId, ServiceId},
    lock::MutexExt,
};
use tokio::sync::OwnedMutexGuard;

/// Views that all sessions together compute in a second of constant change. A node of a larger cluster gets
/// fewer and larger differences.
const VIEWS_PER_SECOND_MAX: u64 = 2_000;

pub(super) type IngressView = BTreeMap<ServiceId, Arc<IngressService>>;
type Nodes = Arc<BTreeSet<NodeId>>;

#[derive(Debug, Default)]
pub(crate) struct SharedViews {
    /// With the index of its state, and the nodes that were down and shutting down.
    ingress: Mutex<((u64, [Nodes; 2]), IngressView)>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl SharedViews {
    /// Lets one session at a time compute its view. A change can wake all sessions, and Raft's heartbeats would
    /// otherwise wait behind them in the runtime's queue.
    pub(super) async fn turn(self: Arc<Self>) -> OwnedMutexGuard<()> {
        let turn = self.turn.clone().lock_owned().await;
        tokio::task::yield_now().await;
        turn
    }

    /// Unchanged services keep their `Arc`, so sessions compare them by address.
    pub(super) fn ingress(
        &self,
        state: &State,
        down: &Nodes,
        shutting_down: &Nodes,
    ) -> IngressView {
        let (known, view) = &mut *self.ingress.locked();
        let basis = (state.applied().index, [down.clone(), shutting_down.clone()]);
        if *known != basis {
            let services = assign::ingress(state, down).into_iter().map(|service| {
                let service = assign::avoiding(service, shutting_down);
                let same = view
                    .remove(&service.service_id)
                    .filter(|before| **before == service);
                (
                    service.service_id,
                    same.unwrap_or_else(|| Arc::new(service)),
                )
            });
            *known = basis;
            *view = services.collect();
        }
        view.clone()
    }
}

/// Returns the minimum time between two views of one node.
pub(super) fn interval(state: &State) -> Duration {
    Duration::from_millis(state.nodes().len() as u64 * 1_000 / VIEWS_PER_SECOND_MAX)
}
