//! Moves clients away from tasks that are not ready or gone.
//!
//! The kernel applies new packet rules to new flows only. A client that keeps sending from one port
//! would stay with its task for ever, also if the task's host has lost power.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    time::Duration,
};

use tokio::time::{Instant, sleep_until};
use tracing::debug;

use crate::{
    conntrack::{self, Translation},
    view::View,
};

/// Time in which a task that is not ready can still answer datagrams. After the move of a flow, its
/// answers would reach the client from an address that the client does not know.
const ANSWER_TIME: Duration = Duration::from_secs(1);
/// Pause after an attempt that the kernel has refused.
const RETRY: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub struct Flows {
    /// Addresses of all tasks, and of the ready ones, in the last view.
    tasks: BTreeSet<Ipv4Addr>,
    ready: BTreeSet<Ipv4Addr>,
    /// Translations that new flows do not get, with the time at which old flows lose them. `None`
    /// once that has happened.
    outdated: BTreeMap<Translation, Option<Instant>>,
}

impl Flows {
    /// Moves connections without an answer, and flows to tasks that are gone. Must follow the change of
    /// the packet rules.
    pub async fn follow(&mut self, view: &View) {
        let all = view.services.iter().flat_map(|service| &service.tasks);
        let tasks: BTreeSet<_> = all.clone().map(|task| task.address).collect();
        let ready = all.filter(|task| task.is_ready).map(|task| task.address);
        let ready: BTreeSet<_> = ready.collect();
        for lost in self.ready.difference(&ready) {
            if let Err(error) = conntrack::forget_unanswered(*lost).await {
                debug!(%error, address = %lost, "cannot forget connections to a task that is not ready");
            }
        }
        for gone in self.tasks.difference(&tasks) {
            if let Err(error) = conntrack::forget_udp(*gone).await {
                debug!(%error, address = %gone, "cannot forget the datagram flows of a task that is gone");
            }
        }
        let due = Some(Instant::now() + ANSWER_TIME);
        let timed = |one| (one, self.outdated.get(&one).copied().unwrap_or(due));
        let outdated = outdated(view).map(timed).collect();
        *self = Self {
            tasks,
            ready,
            outdated,
        };
        // Views may come without a pause.
        self.move_due().await;
    }

    /// Moves the UDP flows of tasks that are not ready, each at its time. The next call continues the
    /// work of a dropped future.
    pub async fn move_datagrams(&mut self) {
        while let Some(next) = self.outdated.values().flatten().min().copied() {
            sleep_until(next).await;
            self.move_due().await;
        }
    }

    async fn move_due(&mut self) {
        let now = Instant::now();
        let is_due = |at: &Option<Instant>| at.is_some_and(|at| at <= now);
        let due = self.outdated.iter().filter(|(_, at)| is_due(at));
        let due: BTreeSet<Translation> = due.map(|(one, _)| *one).collect();
        if due.is_empty() {
            return;
        }
        let failed = conntrack::forget_translated_udp(&due).await.err();
        let again = failed.map(|error| {
            debug!(%error, "cannot forget the datagram flows of tasks that are not ready");
            now + RETRY
        });
        self.outdated
            .extend(due.into_iter().map(|one| (one, again)));
    }
}

/// Returns the tasks that are not ready, in services that have others to take their flows.
fn outdated(view: &View) -> impl Iterator<Item = Translation> {
    let services = view.services.iter();
    let services = services.filter(|service| service.tasks.iter().any(|task| task.is_ready));
    services.flat_map(|service| {
        let tasks = service.tasks.iter().filter(|task| !task.is_ready);
        tasks.filter_map(|task| {
            Some(Translation {
                virtual_address: service.virtual_address?,
                task: task.address,
            })
        })
    })
}
