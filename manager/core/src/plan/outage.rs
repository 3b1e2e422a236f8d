//! Holds back replacements when many nodes of a large cluster go down at once. The cause is usually
//! the network, the power or the managers' own connection, and rarely the failure of so many hosts.
//! Starting everything anew on the remaining nodes would do more harm than waiting.
//!
//! The leases of nodes that vanish together expire shortly after one another. If more than a fifth of
//! the nodes are lost within [`TOGETHER`], their tasks wait for [`SETTLE`] to see whether more
//! nodes follow. If more than half are lost, their tasks are not replaced until fewer nodes are
//! missing: nodes return, or the operator drains or removes those that will not. Tasks of nodes
//! that go down separately are replaced as usual.
//!
//! Nodes that are down count as follows:
//! - Nodes that this leader saw and then lost together count with or without tasks. Six of ten
//!   nodes are most of them, even if all tasks ran on three of the six. At least one of the nodes
//!   must have something to replace. Otherwise there is nothing to hold back.
//! - A node that went down separately, or that this leader never saw, counts only while it
//!   has something to replace. Otherwise it may have been off for weeks. Such a node is neither
//!   part of an outage nor part of the total, because a cluster with many hosts switched off could
//!   otherwise never lose most of its nodes. A new leader could also mistake such nodes for an
//!   outage, because the leases of all silent nodes expire at the same time.
//!
//! The result depends only on the state and the leases. A new leader gets the same result if enough
//! of the lost nodes have something to replace. Lost nodes without tasks look to it like hosts that
//! have long been off.

use std::{collections::BTreeSet, time::Duration};

use muster_types::{
    id::NodeId,
    node::{Availability, Node},
    task_state::DesiredState,
    time::Timestamp,
    waiting::WaitingOn,
};

use crate::{
    cluster::liveness::{Liveness, LossKind},
    state::State,
};

/// Minimum size of a large cluster. In a smaller one, a single node is a considerable part. A
/// drained node counts while it is down. Otherwise, giving up one of ten nodes would release the
/// tasks of all the others. A drained node that is up does not count, because tasks do not run on
/// it.
pub const NODES_MIN: usize = 10;
/// Leases that expire within this span count as one event.
const TOGETHER: Duration = Duration::from_secs(30);
/// Time to wait for further nodes after the last lease that expired. By default, leases are renewed
/// every 300 ms and checked every 200 ms.
const SETTLE: Duration = Duration::from_secs(2);

/// Nodes whose tasks are not replaced at present.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outage {
    nodes: BTreeSet<NodeId>,
    /// End of the wait. None means until fewer nodes are missing.
    until: Option<Timestamp>,
}

/// A node that is down and counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LostNode {
    since: Timestamp,
    node: NodeId,
    has_tasks: bool,
}

impl Outage {
    #[must_use]
    pub fn of(state: &State, liveness: &Liveness, now: Timestamp) -> Self {
        if liveness.all_down().next().is_none() {
            return Self::default();
        }
        // The operator has given up a drained node, or is about to.
        let counted = state
            .nodes()
            .filter(|node| node.spec.availability != Availability::Drain);
        let mut up = 0;
        let mut down = Vec::new();
        for node in counted {
            match liveness.lost(node.id) {
                Some((since, loss)) => {
                    let has_tasks = has_something_to_replace(state, node.id);
                    down.extend(match (has_tasks, loss) {
                        (false, LossKind::Inherited) => None,
                        (_, LossKind::Witnessed | LossKind::Inherited) => Some(LostNode {
                            since,
                            node: node.id,
                            has_tasks,
                        }),
                    });
                }
                None => up += 1,
            }
        }
        let is_spare = |node: &&Node| {
            node.spec.availability == Availability::Drain && liveness.down_since(node.id).is_none()
        };
        if state.nodes().filter(|node| !is_spare(node)).count() < NODES_MIN {
            return Self::default();
        }
        down.sort_unstable();
        let together = largest_within(&down);
        let Some(last) = together.last() else {
            return Self::default();
        };
        let apart = with_tasks(&down) - with_tasks(together);
        let count = up + together.len() + apart;
        let nodes = || together.iter().map(|lost| lost.node).collect();
        if together.len() * 2 > count {
            return Self {
                nodes: nodes(),
                until: None,
            };
        }
        let settled = last.since + SETTLE;
        match Some(settled).filter(|at| *at > now && together.len() * 5 > count) {
            Some(until) => Self {
                nodes: nodes(),
                until: Some(until),
            },
            None => Self::default(),
        }
    }

    pub(super) fn holds(&self, node: NodeId) -> bool {
        self.nodes.contains(&node)
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.nodes.iter().copied()
    }

    pub(super) fn is_none(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Returns why the tasks of `node` are not replaced.
    pub(super) fn waiting(&self, node: NodeId) -> Option<WaitingOn> {
        self.holds(node)
            .then_some(WaitingOn::Outage { until: self.until })
    }
}

/// Returns whether the node has a task that should run and could run elsewhere.
fn has_something_to_replace(state: &State, node: NodeId) -> bool {
    let is_replicated = |service| {
        state
            .service(service)
            .is_some_and(|service| !service.spec.mode.is_global())
    };
    let meant = |desired| desired <= DesiredState::Running;
    state.tasks_of_node(node).any(|task| {
        meant(task.desired) && !task.status.state.is_final() && is_replicated(task.service_id)
    })
}

/// Returns the largest group of nodes that were lost within [`TOGETHER`]. `down` is in order of
/// time. The latest of several equally large groups counts. A group needs at least one node with
/// tasks.
fn largest_within(down: &[LostNode]) -> &[LostNode] {
    let mut best = 0..0;
    let mut first = 0;
    let mut tasks = 0;
    for (last, lost) in down.iter().enumerate() {
        tasks += usize::from(lost.has_tasks);
        while lost.since.since(down[first].since) > TOGETHER {
            tasks -= usize::from(down[first].has_tasks);
            first += 1;
        }
        if tasks > 0 && last + 1 - first >= best.len() {
            best = first..last + 1;
        }
    }
    &down[best]
}

fn with_tasks(lost: &[LostNode]) -> usize {
    lost.iter().filter(|lost| lost.has_tasks).count()
}
