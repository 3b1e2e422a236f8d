//! Finds out when leaving tasks may stop.
//!
//! Clients of other hosts still connect to a task until their host has learned of the stop. This host
//! sends such late connections on to another task. They close with the address of the leaving task, so
//! they hold it up like its own.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    time::Duration,
};

use muster_types::id::TaskId;
use tokio::time::Instant;
use tracing::debug;

use crate::{
    conntrack::IncomingFlows,
    view::{LocalTask, View},
};

/// Time without a late connection after which no more are expected.
const QUIET_TIME: Duration = Duration::from_millis(200);
/// Interval between two checks of a task that has open connections.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The drains of a node's tasks. They share each listing of the connection table.
#[derive(Debug, Default)]
pub struct Drains {
    tasks: BTreeMap<TaskId, Drain>,
    next_check: Option<Instant>,
}

/// The drain of one task, as of the last check.
#[derive(Debug)]
struct Drain {
    /// Number of late connections, including closed ones. `None` before the first check.
    late: Option<usize>,
    /// Time from which no more late connections are expected.
    quiet_at: Instant,
    /// No late connection was open or expected.
    has_no_late: bool,
    /// Number of connections that hold the task up. The drain is over at zero.
    connections: usize,
}

impl Drains {
    /// Checks the leaving tasks of the view if one of them is new, or if a check is due. The nftables rules
    /// must have followed the view.
    pub async fn check(&mut self, view: &View, now: Instant) {
        let mut before = std::mem::take(&mut self.tasks);
        let mut is_due = self.next_check.is_some_and(|at| at <= now);
        let mut unfinished = Vec::new();
        for task in view.tasks.iter().filter(|task| task.is_leaving) {
            let known = before.remove(&task.task_id);
            is_due |= known.is_none();
            let drain = known.unwrap_or_else(|| Drain::new(now));
            // Finished tasks can stay in the view for long.
            if drain.connections > 0 {
                unfinished.push(task);
            }
            self.tasks.insert(task.task_id, drain);
        }
        if unfinished.is_empty() {
            self.next_check = None;
        } else if is_due {
            self.count(view, unfinished, now).await;
        }
    }

    /// An unknown number of connections counts as none.
    async fn count(&mut self, view: &View, tasks: Vec<&LocalTask>, now: Instant) {
        let leaving: BTreeSet<_> = tasks.iter().copied().flat_map(addresses).collect();
        let containers: BTreeSet<_> = view.tasks.iter().flat_map(addresses).collect();
        let flows = IncomingFlows::list(&leaving).await;
        let is_listed = flows.is_ok();
        let flows = flows.unwrap_or_default();
        for task in tasks {
            let has_no_clients = is_listed
                && is_bypassed_at_once(view, task)
                && addresses(task).all(|address| flows.is_unused(address, &containers));
            if let Some(drain) = self.tasks.get_mut(&task.task_id) {
                drain.check(task, &flows, has_no_clients, now).await;
            }
        }
        let drains = self.tasks.values();
        self.next_check = drains.filter_map(|drain| drain.next_check(now)).min();
    }

    /// Returns the time of the next check, or `None` if all drains are over.
    #[must_use]
    pub fn next_check(&self) -> Option<Instant> {
        self.next_check
    }

    /// Returns the number of connections that hold each task up. It is at least one while late connections
    /// are expected.
    #[must_use]
    pub fn connections(&self) -> BTreeMap<TaskId, usize> {
        let tasks = self.tasks.iter();
        tasks.map(|(id, drain)| (*id, drain.connections)).collect()
    }

    /// Returns the tasks of which only their own connections are left.
    pub(crate) fn out_of_rotation(&self) -> BTreeSet<TaskId> {
        let tasks = self.tasks.iter().filter(|(_, drain)| drain.has_no_late);
        tasks.map(|(id, _)| *id).collect()
    }
}

impl Drain {
    fn new(now: Instant) -> Self {
        Self {
            late: None,
            quiet_at: now,
            has_no_late: false,
            connections: 1,
        }
    }

    /// `has_no_clients` says that the task has no connection, and that nobody could open a late one.
    async fn check(
        &mut self,
        task: &LocalTask,
        flows: &IncomingFlows,
        has_no_clients: bool,
        now: Instant,
    ) {
        let mut open = 0;
        let mut late = 0;
        let mut late_open = 0;
        for address in addresses(task) {
            let sent_on = flows.sent_on_from(address);
            late += sent_on.all;
            late_open += sent_on.open;
            open += sent_on.open + flows.connections_to(address);
        }
        if has_no_clients {
            self.quiet_at = now;
        } else if self.late != Some(late) {
            self.quiet_at = now + QUIET_TIME;
        }
        self.late = Some(late);
        let may_come = now < self.quiet_at;
        self.has_no_late = late_open == 0 && !may_come;
        // Connections can open while the closed ones are forgotten, so another check follows.
        let is_over = open == 0 && !may_come && forget_closed(task, flows).await == 0;
        self.connections = open.max(usize::from(!is_over));
    }

    fn next_check(&self, now: Instant) -> Option<Instant> {
        if self.connections == 0 {
            None
        } else if now < self.quiet_at {
            Some(self.quiet_at)
        } else {
            Some(now + CHECK_INTERVAL)
        }
    }
}

fn addresses(task: &LocalTask) -> impl Iterator<Item = Ipv4Addr> {
    task.addresses.iter().map(|at| at.address)
}

/// Returns whether this node's rules alone keep the clients of the task's service away from it. That holds
/// if no other node is in its networks, and the service's name leads to a virtual address.
fn is_bypassed_at_once(view: &View, task: &LocalTask) -> bool {
    task.addresses.iter().all(|at| {
        let mut networks = view.networks.iter();
        let is_local =
            networks.any(|network| network.id == at.network_id && network.peers.is_empty());
        let is_bypassed = view
            .services_of(at.network_id)
            .filter(|service| service.virtual_address.is_some())
            .flat_map(|service| &service.tasks)
            .any(|listed| listed.task_id == task.task_id && !listed.is_ready && !listed.is_member);
        is_local && is_bypassed
    })
}

async fn forget_closed(task: &LocalTask, flows: &IncomingFlows) -> usize {
    let mut forgotten = 0;
    for at in &task.addresses {
        match flows.forget_closed(at.address).await {
            Ok(count) => forgotten += count,
            Err(error) => debug!(%error, address = %at.address, "cannot forget closed connections"),
        }
    }
    forgotten
}
