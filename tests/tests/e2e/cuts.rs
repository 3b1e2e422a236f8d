//! Network cuts that are shorter than a lease. No container restarts and no node is declared down,
//! whether a worker, a follower or the leader is cut off. After the loss of a leader, its successor
//! gives every node a new lease.

use std::{collections::BTreeSet, time::Duration};

use muster_lab::require;
use muster_tests::{
    binary,
    daemon::Daemon,
    site::{self, HostCluster},
};

const MANAGERS: usize = 3;
/// The other hosts are managers.
const WORKER: usize = 3;
const HOSTS: usize = 4;
/// Two thirds of the lease of 3 s.
const CUT: Duration = Duration::from_secs(2);
/// A host whose link goes down forgets its neighbours, and sends an ARP request each second. After more than
/// 2 s, only the request at 3 s gets through, when the lease is over.
const LINK_DOWN: Duration = Duration::from_millis(1_500);
/// Number of cuts for each kind of host.
const ROUNDS: usize = 3;
/// One service that keeps running in isolation, and one that stops.
const SERVICES: [(&str, &str); 2] = [("ordinary", "keep"), ("single", "stop")];

struct CutTestbed(HostCluster);

impl CutTestbed {
    /// Starts a cluster with a task of each service on every host.
    fn make() -> Self {
        let testbed = Self(HostCluster::make(binary(), HOSTS, MANAGERS));
        for (name, isolation) in SERVICES {
            testbed.create(0, name, isolation);
        }
        testbed
    }

    fn create(&self, via: usize, name: &str, isolation: &str) {
        let create = [
            "service",
            "create",
            "--quiet",
            "--mode",
            "global",
            "--name",
            name,
            "--on-isolation",
            isolation,
        ];
        let image = self.0.images.name("1.0.0");
        self.0.cluster[via].ok(&[&create[..], &[&image]].concat());
        self.0.cluster[via].wait_running(name, HOSTS);
    }

    /// Returns every task in the history, with its desired and its current state but without the
    /// age.
    fn tasks(&self, via: usize) -> BTreeSet<String> {
        let format = "{{.ID}} {{.DesiredState}} {{.CurrentState}}";
        let shown = SERVICES.map(|(name, _)| {
            self.0.cluster[via].ok(&["service", "ps", "--no-trunc", "--format", format, name])
        });
        let lines = shown.iter().flat_map(|shown| shown.lines());
        lines
            .map(|line| line.split(' ').take(3).collect::<Vec<_>>().join(" "))
            .collect()
    }

    /// Returns the log lines in which a node is declared down, or declares itself cut off.
    fn leases_over(&self) -> Vec<String> {
        let lines = |node: &Daemon| -> Vec<String> {
            node.log()
                .lines()
                .filter(|line| line.contains("lease is over"))
                .map(str::to_owned)
                .collect()
        };
        self.0.cluster.nodes().iter().flat_map(lines).collect()
    }
}

#[muster_lab::test(full(docker), failover)]
fn a_cut_shorter_than_the_lease_restarts_nothing() {
    require!(site::present());
    let testbed = CutTestbed::make();
    let before = testbed.tasks(0);
    assert_eq!(before.len(), SERVICES.len() * HOSTS);
    let over = testbed.leases_over();
    for round in 0..ROUNDS {
        for kind in ["worker", "follower", "leader"] {
            let leader = testbed.0.cluster.leader();
            let host = match kind {
                "worker" => WORKER,
                "follower" => (leader + 1) % MANAGERS,
                _ => leader,
            };
            let via = (0..MANAGERS)
                .find(|manager| *manager != host)
                .expect("another manager");
            if round == 0 {
                testbed.0.hosts.cut_for(host, LINK_DOWN);
            } else {
                testbed.0.hosts.drop_frames_for(host, CUT);
            }
            // A new service gets a task on that host. By then the node has a session again and has
            // sent its reports.
            let probe = format!("probe-{round}-{kind}");
            testbed.create(via, &probe, "keep");
            let context = format!("the {kind}'s host was cut off in round {round}");
            assert_eq!(testbed.tasks(via), before, "{context}");
            assert_eq!(testbed.leases_over(), over, "{context}");
            testbed.0.cluster[via].ok(&["service", "rm", &probe]);
        }
    }
}
