//! Keeps the standby copies going. Each pass proposes the commands that the core decides on, sends the nodes their
//! orders, and passes their reports on to the [`Leases`].
//!
//! The reports are all that the leader knows about the rounds, and a new leader has them after its first pass. No node
//! gets a request while no stack has a standby, unless it has reported the remains of one.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use muster_core::{
    cluster::liveness::ClusterView,
    state::State,
    volumes::operations::{standby_orders, standbys},
};
use muster_proto::v1::volume_request::Request;
use muster_raft::{
    platform::{self, Platform, clock::Clock},
    replica::Replica,
};
use muster_types::{
    id::NodeId,
    standby::{StandbyFailure, StandbyOrders, StandbyReport},
    version::Term,
};
use tokio::{
    sync::Notify,
    task::JoinSet,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use super::{ids::RandomIds, operations::jobs::printable};
use crate::{
    dispatcher::{placeholders, sessions::Sessions, volume_requests::NodeVolumes},
    leases::Leases,
};

/// Interval between two passes while a promotion or a move waits for reports.
const ACTIVE_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between two passes otherwise, and between two requests to the nodes that nothing waits for.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct StandbyKeeper {
    pub(crate) replica: Replica,
    pub(crate) leases: Leases,
    pub(crate) sessions: Sessions,
    pub(crate) platform: Platform,
    /// The clock on which the leases record when a node went down. The wall clock may be behind it.
    pub(crate) clock: Arc<dyn Clock>,
    /// Wakes the runner of the operations, because a command may have begun a move.
    pub(crate) operations: Arc<Notify>,
}

/// The requests of one term that have no response yet. A node gets one at a time, which keeps them in order.
#[derive(Default)]
struct OpenRequests {
    tasks: JoinSet<NodeId>,
    nodes: BTreeSet<NodeId>,
}

impl StandbyKeeper {
    pub(crate) async fn run(self, stop: CancellationToken) {
        let mut leadership = self.replica.leadership();
        let leading = async {
            while leadership
                .wait_for(|now| now.leading().is_some())
                .await
                .is_ok()
            {
                // An outdated state would have nodes delete their copies.
                if let Some(term) = self.replica.leading()
                    && self.has_work()
                    && self.replica.barrier().await.is_ok()
                {
                    self.lead(term).await;
                }
                sleep(IDLE_INTERVAL).await;
            }
        };
        stop.run_until_cancelled(leading).await;
    }

    fn has_work(&self) -> bool {
        let sessions = self.sessions.volumes();
        self.replica.read(standbys::is_in_use)
            || sessions
                .values()
                .any(|session| session.latest().has_standby)
    }

    async fn lead(&self, term: Term) {
        let mut ids = RandomIds(Arc::clone(&self.platform.random));
        let mut open = OpenRequests::default();
        let mut all_due_at = Instant::now();
        while self.replica.leading() == Some(term) && self.has_work() {
            self.decide(&mut ids).await;
            let awaited = self.replica.read(awaited_nodes);
            let are_all_due = all_due_at <= Instant::now();
            if are_all_due {
                all_due_at = Instant::now() + IDLE_INTERVAL;
                self.send_orders(&self.involved_nodes(), &mut open);
            } else {
                self.send_orders(&awaited, &mut open);
            }
            let interval = if awaited.is_empty() {
                IDLE_INTERVAL
            } else {
                ACTIVE_INTERVAL
            };
            sleep(interval).await;
        }
    }

    async fn decide(&self, ids: &mut RandomIds) {
        let liveness = self.leases.liveness();
        let now = self.clock.now();
        let commands = self.replica.read(|state| {
            let view = ClusterView {
                state,
                liveness: &liveness,
                now,
            };
            standbys::next(view, ids)
        });
        for command in commands {
            if let Err(error) = self.replica.propose(command).await {
                tracing::warn!(%error, "a change of a standby could not be saved; trying again");
                sleep(IDLE_INTERVAL).await;
                return;
            }
            self.operations.notify_one();
        }
    }

    /// Returns the nodes that have a part in a standby, or have not yet dropped a former part.
    fn involved_nodes(&self) -> BTreeSet<NodeId> {
        let mut nodes = BTreeSet::new();
        self.replica.read(|state| {
            for standby in state.standbys().iter() {
                nodes.extend([standby.primary, standby.node]);
            }
        });
        for (node, session) in self.sessions.volumes() {
            if session.latest().has_standby {
                nodes.insert(node);
            }
        }
        nodes
    }

    fn send_orders(&self, nodes: &BTreeSet<NodeId>, open: &mut OpenRequests) {
        while let Some(Ok(node)) = open.tasks.try_join_next() {
            open.nodes.remove(&node);
        }
        for &node in nodes {
            if open.nodes.contains(&node) {
                continue;
            }
            let Some(session) = self.sessions.volumes_of(node) else {
                continue;
            };
            let orders = self.replica.read(|state| filled_orders(state, node));
            let leases = self.leases.clone();
            let requested_at = self.clock.now();
            // A promotion waits for the time between a node's loss and a report, which must not include a jump.
            self.leases.tick(requested_at);
            open.nodes.insert(node);
            open.tasks.spawn(platform::inherit(async move {
                match exchange(&session, orders.as_ref()).await {
                    Ok(report) => leases.note_standby(node, report, requested_at),
                    Err(error) => tracing::debug!(%node, error, "the node's standbys are unknown"),
                }
                node
            }));
        }
    }
}

/// Returns the nodes for whose reports a promotion or a move waits.
fn awaited_nodes(state: &State) -> BTreeSet<NodeId> {
    state
        .standbys()
        .iter()
        .filter(|standby| standby_orders::is_awaited(state, standby))
        .flat_map(|standby| [standby.primary, standby.node])
        .collect()
}

fn filled_orders(state: &State, node: NodeId) -> Option<StandbyOrders> {
    let mut orders = standby_orders::of_node(state, node)?;
    for order in &mut orders.receives {
        placeholders::fill_in(state, &mut order.tasks);
    }
    Some(orders)
}

/// Without orders, the node only reports. A recovered cluster thus shows its copies at once.
async fn exchange(
    session: &NodeVolumes,
    orders: Option<&StandbyOrders>,
) -> Result<StandbyReport, String> {
    let json = match orders {
        Some(orders) => serde_json::to_vec(orders).map_err(|error| error.to_string())?,
        None => Vec::new(),
    };
    let response = session.exchange(Request::Standby(json)).await?;
    if let Some(error) = response.error {
        return Err(error);
    }
    let mut report: StandbyReport =
        serde_json::from_slice(&response.standby).map_err(|error| error.to_string())?;
    for sender in report.sends.values_mut() {
        make_printable(&mut sender.failure);
    }
    for copy in report.copies.values_mut() {
        make_printable(&mut copy.failure);
    }
    Ok(report)
}

/// A node's message can contain file names. It reaches terminals, and the log if it fails a move.
fn make_printable(failure: &mut Option<StandbyFailure>) {
    match failure {
        Some(
            StandbyFailure::SourceMissing(message)
            | StandbyFailure::Image(message)
            | StandbyFailure::Other(message),
        ) => *message = printable(message),
        Some(
            StandbyFailure::Unreachable
            | StandbyFailure::PauseTooLong
            | StandbyFailure::DiskFull
            | StandbyFailure::DiskMissing,
        )
        | None => {}
    }
}
