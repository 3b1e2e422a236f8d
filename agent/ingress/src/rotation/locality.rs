//! Decides which clients of another node's task a task of this node serves instead. Pure.
//!
//! Always preferring local tasks would overload them when all clients arrive at one node. But if two nodes send
//! clients to each other, both can keep the smaller of the two flows, and no task's share changes.
//!
//! Each node counts its own clients, and reports the count in its response to a hop. Two reports give the ratio of
//! the two nodes' rates. No client is kept without recent reports, or at low rates.

use std::{collections::BTreeMap, time::Duration};

use muster_types::id::TaskId;
use tokio::time::Instant;

/// Minimum time between the two reports of a measurement.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Time for which a report counts. A busy route opens a hop to each task at least every 5 s.
const REPORT_AGE_MAX: Duration = Duration::from_secs(7);
/// Clients per second that both nodes need. The ratio of lower rates is mostly chance.
const RATE_MIN: f64 = 50.0;
/// Share of the opposite flows that is kept. The rest brings new reports, and shows how fast the remote task is.
const KEPT_SHARE: f64 = 0.8;
/// Sum of surplus connections, over consecutive clients, from which local tasks count as slower.
const BACKLOG_MAX: f64 = 32.0;

/// The state for one port of one service.
#[derive(Debug, Default)]
pub(super) struct Locality {
    /// The clients of this node that any task could have served.
    pub(super) clients: u64,
    /// The clients that were kept. Local tasks take turns by this number.
    pub(super) kept: usize,
    flows: BTreeMap<TaskId, RemoteFlow>,
}

#[derive(Debug)]
struct RemoteFlow {
    reported_at: Instant,
    own_clients: u64,
    peer_clients: u64,
    /// The rate at the task's node, divided by the rate at this node.
    ratio: f64,
    /// A client is kept whenever this reaches one.
    credit: f64,
    backlog: f64,
    /// The latest excess of open connections at local tasks.
    surplus: f64,
}

/// A remote task whose turn it is.
#[derive(Clone, Copy, Debug)]
pub(super) struct RemoteTurn {
    pub(super) task: TaskId,
    pub(super) tasks_here: usize,
    pub(super) tasks_there: usize,
    /// Open connections that local tasks serve in its place.
    pub(super) open_here: usize,
    /// Open connections from this node to the task.
    pub(super) open_there: usize,
}

impl Locality {
    /// Notes the count of clients that the task's node has reported.
    pub(super) fn report(&mut self, task: TaskId, peer_clients: u64, now: Instant) {
        let mut ratio = 0.0;
        let mut backlog = 0.0;
        let mut surplus = 0.0;
        if let Some(last) = self.flows.get(&task) {
            let interval = now.duration_since(last.reported_at);
            if interval < INTERVAL_MIN {
                return;
            }
            // A task that hangs gets no new chance while its clients still wait.
            if last.surplus > 0.0 {
                backlog = last.backlog;
                surplus = last.surplus;
            }
            let own = (self.clients - last.own_clients) as f64;
            // A new process counts from zero.
            let peer = peer_clients.saturating_sub(last.peer_clients) as f64;
            if interval <= REPORT_AGE_MAX && own.min(peer) >= RATE_MIN * interval.as_secs_f64() {
                ratio = peer / own;
            }
        }
        let flow = RemoteFlow {
            reported_at: now,
            own_clients: self.clients,
            peer_clients,
            ratio,
            credit: 0.5,
            backlog,
            surplus,
        };
        self.flows.insert(task, flow);
    }

    /// Returns whether a local task serves this client.
    pub(super) fn keeps(&mut self, turn: RemoteTurn, now: Instant) -> bool {
        let Some(flow) = self.flows.get_mut(&turn.task) else {
            return false;
        };
        if now.duration_since(flow.reported_at) > REPORT_AGE_MAX {
            return false;
        }
        let returned = flow.ratio * turn.tasks_here as f64 / turn.tasks_there as f64;
        let share = KEPT_SHARE * returned.min(1.0);
        // Equally fast tasks have open connections in proportion to their shares. Twice as many are tolerated.
        let tolerated = share * (2.0 * turn.open_there as f64 + 0.5);
        flow.surplus = (1.0 - share) * turn.open_here as f64 - tolerated;
        if flow.backlog > BACKLOG_MAX {
            return false;
        }
        flow.backlog = (flow.backlog + flow.surplus).max(0.0);
        flow.credit += share;
        if flow.credit < 1.0 {
            return false;
        }
        flow.credit -= 1.0;
        self.kept = self.kept.wrapping_add(1);
        true
    }

    /// Returns whether local tasks have more open connections than their shares explain.
    pub(super) fn has_surplus(&self) -> bool {
        self.flows.values().any(|flow| flow.surplus > 0.0)
    }

    pub(super) fn retain(&mut self, is_listed: impl Fn(&TaskId) -> bool) {
        self.flows.retain(|task, _| is_listed(task));
    }
}
