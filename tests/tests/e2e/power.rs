//! A worker's host loses its power while clients send requests through the other nodes. Only
//! requests that were sent to that host fail, and none fail after the node is known to be down.

use std::{collections::BTreeSet, net::SocketAddr, time::Instant};

use muster_demo::load::{self, Connections, Load, Tally};
use muster_lab::{require, wait};
use muster_tests::{
    binary,
    site::{self, HostCluster},
};
use tokio::runtime::Runtime;

const HOSTS: usize = 3;
/// Host that loses its power. Clients connect to the others.
const LOST: usize = 2;
const PORT: u16 = 8000;
/// Number of clients of each kind at each of the other nodes.
const CLIENTS: usize = 3;
const KEPT_TURNS: usize = 10;
/// Minimum number of requests of each client, before the power failure and again after the node is
/// known to be down.
const REQUESTS_MIN: u64 = 100;
/// Counts the attempts to connect to the address `LOST`.
const COUNTER: &str = "add table ip test; add chain ip test out { type filter hook output priority 0; }; \
                       add rule ip test out ip daddr LOST tcp flags syn counter";

struct PowerTestbed {
    site: HostCluster,
    runtime: Runtime,
}

impl PowerTestbed {
    /// Starts a cluster with a replica on each host. Clients reach the replicas through the other
    /// two nodes.
    fn make() -> Self {
        let site = HostCluster::make(binary(), HOSTS, 1);
        let publish = format!("{PORT}:8000");
        let create = ["--replicas", "3", "-p", &publish];
        site.create(
            "web",
            &[&create[..], &["--health-http", "8000/healthz"]].concat(),
        );
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let testbed = Self { site, runtime };
        assert_eq!(testbed.running(LOST), 1, "a replica on each host");
        for target in testbed.entry_addresses() {
            let mut responses = BTreeSet::new();
            wait::until("every replica to be known at every node", || {
                responses.insert(
                    testbed
                        .runtime
                        .block_on(load::get(target))
                        .map_err(|why| why.to_string())?,
                );
                if responses.len() == HOSTS {
                    Ok(())
                } else {
                    Err(format!("{responses:?}"))
                }
            });
        }
        testbed
    }

    fn running(&self, host: usize) -> usize {
        let node = self.site.cluster[host].node_id();
        self.site.cluster[0]
            .ok(&[
                "node",
                "ps",
                "--filter",
                "desired-state=running",
                "-q",
                &node,
            ])
            .lines()
            .count()
    }

    fn entry_addresses(&self) -> Vec<SocketAddr> {
        let others = (0..HOSTS).filter(|host| *host != LOST);
        others
            .map(|host| (self.site.hosts.address(host), PORT).into())
            .collect()
    }

    /// Returns the results after all requests in flight have finished. A request that hangs counts as
    /// a failure only then.
    fn finish(&self, loads: Vec<Load>) -> Vec<Tally> {
        loads
            .into_iter()
            .map(|load| self.runtime.block_on(load.finish()))
            .collect()
    }

    /// Starts one load for each client, so each tally shows the replicas that this client
    /// reached.
    fn load(&self, kind: Connections) -> Vec<Load> {
        let targets = self
            .entry_addresses()
            .into_iter()
            .flat_map(|target| [target; CLIENTS]);
        self.runtime
            .block_on(async { targets.map(|target| Load::of(target, [kind])).collect() })
    }

    /// Opens connections until every replica has one. Clients cannot choose their replica.
    fn kept_to_each(&self) -> Vec<Load> {
        let mut kept = Vec::new();
        for _ in 0..KEPT_TURNS {
            kept.extend(self.load(Connections::Kept));
            wait_requests(&kept.iter().collect::<Vec<_>>());
            let tallies: Vec<Tally> = kept.iter().map(Load::tally).collect();
            if total(&tallies).responses.len() == HOSTS {
                return kept;
            }
        }
        panic!("{} connections do not reach every replica", kept.len());
    }

    /// Returns the time at which the host lost its network.
    fn power_off(&mut self) -> Instant {
        self.site.hosts.cut(LOST);
        let cut = Instant::now();
        self.site.power_off(LOST);
        cut
    }

    /// Runs `nft` on the worker that keeps running. Only its ingress connects to the lost host.
    fn nft(&self, command: &str) -> String {
        let output = self.site.hosts.command(1, "nft").arg(command).output();
        let output = output.expect("nft runs");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Waits until the managers and the backend lists of the other nodes show the loss.
    fn known_as_down(&self) {
        let format = ["--format", "{{.ID}} {{.Status}}"];
        let lost = format!("{} Down", self.site.cluster[LOST].node_id());
        wait::until("the node to be known as down", || {
            let shown = self.site.cluster[0].ok(&[&["node", "ls"], &format[..]].concat());
            if shown.lines().any(|line| line == lost) {
                Ok(())
            } else {
                Err(shown)
            }
        });
        let address = self.site.hosts.address(LOST).to_string();
        for node in &self.site.cluster.nodes()[..LOST] {
            wait::until(
                "the list to reach the node",
                || match std::fs::read_to_string(node.data_dir().join("agent/ingress.json")) {
                    Ok(list) if !list.contains(&address) => Ok(()),
                    other => Err(other),
                },
            );
        }
    }
}

fn total(tallies: &[Tally]) -> Tally {
    let mut total = Tally::default();
    tallies.iter().for_each(|tally| total.add(tally.clone()));
    total
}

/// Waits until each load has completed `REQUESTS_MIN` more requests, successfully or not.
fn wait_requests(loads: &[&Load]) {
    let before: Vec<u64> = loads.iter().map(|load| load.tally().requests).collect();
    wait::until("enough requests", || {
        let sent: Vec<u64> = loads
            .iter()
            .zip(&before)
            .map(|(load, before)| load.tally().requests - before)
            .collect();
        if sent.iter().all(|sent| *sent >= REQUESTS_MIN) {
            Ok(())
        } else {
            Err(sent)
        }
    });
}

#[muster_lab::test(full(embedded), release(docker), failover)]
fn a_host_without_power_fails_only_requests_sent_to_it_before_it_is_known_as_down() {
    require!(site::present());
    let mut testbed = PowerTestbed::make();
    let kept = testbed.kept_to_each();
    let one_each = testbed.load(Connections::OneEach);
    let all: Vec<&Load> = kept.iter().chain(&one_each).collect();
    wait_requests(&all);
    let before: Vec<Tally> = kept.iter().map(Load::tally).collect();
    let cut = testbed.power_off();
    testbed.known_as_down();
    // Stops the attempts that began with the previous list.
    wait_requests(&all);
    let known = Instant::now();
    testbed.nft(&COUNTER.replace("LOST", &testbed.site.hosts.address(LOST).to_string()));
    let later = testbed.load(Connections::OneEach);
    wait_requests(&later.iter().collect::<Vec<_>>());
    let kept = testbed.finish(kept);
    let one_each = testbed.finish(one_each);
    let later = total(&testbed.finish(later));
    // The replacement of the lost replica usually responds as well.
    assert!(
        total(&one_each).responses.len() >= HOSTS,
        "all replicas got requests"
    );
    for tally in kept.iter().chain(&one_each) {
        assert!(
            tally.failed_last.is_none_or(|began| began <= known),
            "a request failed after the node was known to be down: {tally:#?}"
        );
    }
    // The ingress repeats a new connection to the dead host elsewhere, so only its packets show the attempt.
    let attempts = testbed.nft("list table ip test");
    assert!(
        later.failed == 0 && attempts.contains("packets 0 "),
        "a request was sent to the dead host after it was known to be down: {later:#?} {attempts}"
    );
    // A kept connection to the dead host loses one request. No client opens a second connection to
    // a host that is gone.
    for (before, after) in before.iter().zip(&kept) {
        let led_there = before
            .responses
            .keys()
            .any(|replica| !later.responses.contains_key(replica));
        assert!(
            after.failed <= u64::from(led_there),
            "{before:#?} became {after:#?}"
        );
    }
    let one_each = total(&one_each);
    assert!(
        one_each.failed_last.is_none_or(|began| began <= cut),
        "a request failed that began after the power failure: {one_each:#?}"
    );
    for target in testbed.entry_addresses() {
        assert!(testbed.runtime.block_on(load::get(target)).is_ok());
    }
}
