//! Restarts caused by short cuts of one host's network, for tasks that may keep running in
//! isolation and for tasks that must not.

use std::{
    collections::BTreeMap,
    thread,
    time::{Duration, Instant},
};

use anyhow::Context;

use super::{AFTER_CUT, HOSTS, MANAGERS, NodeTestbed, SERVICE, SINGLE};

/// Number of tasks of each kind that ran before one cut and not after it.
struct Restarts {
    ordinary: usize,
    single: usize,
}

pub(super) fn measure(
    testbed: &NodeTestbed,
    rounds: usize,
    spans: &[Duration],
) -> anyhow::Result<()> {
    for span in spans {
        let mut by_role = BTreeMap::<&str, Vec<Restarts>>::new();
        for round in 0..rounds {
            let host = round % HOSTS;
            let role = match host {
                host if host == testbed.cluster.leader() => "the leader's host",
                host if host < MANAGERS => "a follower's host",
                _ => "a worker's host",
            };
            by_role
                .entry(role)
                .or_default()
                .push(testbed.short_cut(host, *span)?);
        }
        println!(
            "a node cut off for {:.1} s, tasks that were replaced or restarted",
            span.as_secs_f64()
        );
        for (role, restarts) in by_role {
            let cuts = restarts.len();
            let hit = restarts
                .iter()
                .filter(|cut| cut.ordinary + cut.single > 0)
                .count();
            let ordinary: usize = restarts.iter().map(|cut| cut.ordinary).sum();
            let single: usize = restarts.iter().map(|cut| cut.single).sum();
            println!(
                "  {role:17}  {hit} of {cuts} cuts: {ordinary} ordinary, {single} that stop in isolation"
            );
        }
    }
    Ok(())
}

impl NodeTestbed {
    fn short_cut(&self, host: usize, span: Duration) -> anyhow::Result<Restarts> {
        let via = (0..MANAGERS)
            .find(|manager| *manager != host)
            .context("another manager")?;
        let before = self.listed(via)?;
        self.hosts.cut_for(host, span);
        thread::sleep(AFTER_CUT);
        let after = self.listed(via)?;
        let lost = |service: &str| {
            before
                .difference(&after)
                .filter(|placed| placed.service == service)
                .count()
        };
        let restarts = Restarts {
            ordinary: lost(SERVICE),
            single: lost(SINGLE),
        };
        if restarts.ordinary + restarts.single > 0 {
            self.settle(before.len())?;
        }
        Ok(restarts)
    }

    /// Returns the seconds from the end of a cut that was longer than the lease until the tasks
    /// that were replaced meanwhile have stopped on the host.
    pub(super) fn surplus(&self, host: usize) -> anyhow::Result<f64> {
        let node = self.cluster[host].node_id();
        let via = (host + 1) % MANAGERS;
        let surplus = self.containers(host)?;
        self.cluster[via].ok(&["cluster", "update", "--keep-for", "0s"]);
        self.hosts.cut(host);
        self.wait("the replicas to run elsewhere", || {
            self.running(via, Some(&node))
                .is_some_and(|running| running.len() == self.replicas)
        })?;
        self.hosts.heal(host);
        let healed = Instant::now();
        self.wait("the surplus tasks to stop", || {
            self.containers(host)
                .is_ok_and(|running| running.intersection(&surplus).next().is_none())
        })?;
        let seconds = healed.elapsed().as_secs_f64();
        self.cluster[via].ok(&["cluster", "update", "--keep-for", "30s"]);
        Ok(seconds)
    }
}
