//! Moves clients away from tasks that are not ready or gone.
//!
//! The kernel applies new nftables rules to new flows only. A client that keeps sending from one port
//! would stay with its task for ever, also if the task's host has lost power.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    time::Duration,
};

use muster_types::{members::MemberRole, network::Presence};
use tokio::time::{Instant, sleep_until};
use tracing::debug;

use crate::{
    conntrack::{self, Translation},
    reset,
    view::View,
};

/// Time in which a task that is not ready can still reply to datagrams. After the move of a flow, its
/// replies would reach the client from an address that the client does not know.
const REPLY_TIME: Duration = Duration::from_secs(1);
/// Time in which such a task can still accept the connections that were on their way. The kernel lists
/// and forgets connections in two steps. One that opens in between would lose its translation, and hang.
const ACCEPT_TIME: Duration = Duration::from_millis(250);
/// Delay after an attempt that the kernel has rejected.
const RETRY: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub struct Flows {
    /// Addresses of all tasks, and of the ready ones, in the last view.
    tasks: BTreeSet<Ipv4Addr>,
    ready: BTreeSet<Ipv4Addr>,
    /// Tasks on lost hosts whose idle connections are still open.
    kept: BTreeSet<Ipv4Addr>,
    /// Tasks that were ready, with the time at which their connections without a response are moved.
    lost: BTreeMap<Ipv4Addr, Instant>,
    /// Translations that new flows do not get, with the time at which old UDP flows lose them. `None`
    /// once that has happened.
    outdated: BTreeMap<Translation, Option<Instant>>,
    /// The primaries whose services have no connections to other tasks.
    primaries: BTreeSet<Translation>,
}

impl Flows {
    /// Closes the flows and connections of tasks that are gone, and notes what [`Flows::move_in_time`] has to do. Must
    /// follow the change of the nftables rules.
    pub async fn follow(&mut self, view: &View) {
        let all = view.services.iter().flat_map(|service| &service.tasks);
        let present = all.clone().filter(|task| task.presence != Presence::Gone);
        let tasks: BTreeSet<_> = present.map(|task| task.address).collect();
        let local = view.tasks.iter().flat_map(|task| &task.addresses);
        let local: BTreeSet<_> = local.map(|at| at.address).collect();
        let kept = all
            .clone()
            .filter(|task| task.presence == Presence::Gone && !task.keep_for.is_zero());
        let mut kept: BTreeSet<_> = kept.map(|task| task.address).collect();
        let ready = all.filter(|task| task.is_ready).map(|task| task.address);
        let ready: BTreeSet<_> = ready.collect();
        let silent = &kept - &self.kept;
        if !silent.is_empty()
            && let Err(error) = reset::requests_to(&silent, &local).await
        {
            debug!(%error, "cannot reset the requests to a host that does not respond");
            kept = &kept - &silent;
        }
        let gone = &(&self.tasks | &(&self.kept - &kept)) - &tasks;
        let gone_but_kept = &gone & &kept;
        if !gone_but_kept.is_empty()
            && let Err(error) = conntrack::forget_udp(&gone_but_kept).await
        {
            debug!(%error, "cannot forget the datagram flows of tasks that are gone");
        }
        let mut cleared = &gone - &kept;
        if !cleared.is_empty()
            && let Err(error) = reset::connections_of(&cleared, &local).await
        {
            debug!(%error, "cannot reset the connections of tasks that are gone");
            cleared.clear();
        }
        self.follow_primaries(view).await;
        let outdated: BTreeSet<Translation> = outdated(view).collect();
        self.lost.retain(|address, _| !ready.contains(address));
        self.outdated.retain(|one, _| outdated.contains(one));

        let now = Instant::now();
        for lost in self.ready.difference(&ready) {
            self.lost.insert(*lost, now + ACCEPT_TIME);
        }
        for one in outdated {
            self.outdated.entry(one).or_insert(Some(now + REPLY_TIME));
        }
        // These tasks have no flows left to move.
        self.lost.retain(|address, _| !cleared.contains(address));
        for (translation, due) in &mut self.outdated {
            if cleared.contains(&translation.task) {
                *due = None;
            }
        }
        // Views may arrive continuously.
        self.move_due().await;
        self.tasks = tasks;
        self.ready = ready;
        self.kept = kept;
    }

    /// A pool would otherwise stay with a server that has become read-only.
    async fn follow_primaries(&mut self, view: &View) {
        let known = std::mem::take(&mut self.primaries);
        for service in &view.services {
            let primary = service
                .tasks
                .iter()
                .find(|task| task.role == Some(MemberRole::Primary));
            let Some((virtual_address, task)) = service
                .virtual_address
                .zip(primary.map(|task| task.address))
            else {
                continue;
            };
            let primary = Translation {
                virtual_address,
                task,
            };
            if !known.contains(&primary)
                && let Err(error) = reset::former_primaries(primary).await
            {
                debug!(%error, %virtual_address, "cannot reset the connections to a former primary");
            } else {
                self.primaries.insert(primary);
            }
        }
    }

    /// Moves the clients of tasks that are not ready, each at its time. The next call continues the work
    /// of a dropped future.
    pub async fn move_in_time(&mut self) {
        while let Some(next) = self.next_time() {
            sleep_until(next).await;
            self.move_due().await;
        }
    }

    fn next_time(&self) -> Option<Instant> {
        let datagrams = self.outdated.values().flatten();
        datagrams.chain(self.lost.values()).min().copied()
    }

    async fn move_due(&mut self) {
        let now = Instant::now();
        self.move_connections(now).await;
        self.move_datagrams(now).await;
    }

    async fn move_connections(&mut self, now: Instant) {
        let due = self.lost.iter().filter(|(_, at)| **at <= now);
        let due: BTreeSet<Ipv4Addr> = due.map(|(address, _)| *address).collect();
        if due.is_empty() {
            return;
        }
        if let Err(error) = conntrack::forget_unreplied(&due).await {
            debug!(%error, "cannot forget connections to tasks that are not ready");
        }
        self.lost.retain(|address, _| !due.contains(address));
    }

    async fn move_datagrams(&mut self, now: Instant) {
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
