//! `--on-isolation stop` with real containers. The task's container exits before the next one
//! starts, whatever happens to its node. The tests compare the times that the engine recorded, and
//! no reports of nodes.

use std::collections::{BTreeMap, BTreeSet};

use muster_lab::{
    hosts::{self, Hosts},
    require, wait,
};
use muster_tests::{
    binary,
    cluster::Cluster,
    daemon::Daemon,
    engine::{self, Images, RunInterval},
};

/// Three managers and a worker.
const HOSTS: usize = 4;
const WORKER: usize = 3;

/// Run times of a cluster's containers, from their engines.
struct RunRecorder {
    cluster: String,
    ran: BTreeMap<String, RunInterval>,
}

impl RunRecorder {
    /// Returns the tasks of all present containers. Removed containers keep their last recorded
    /// times.
    fn poll(&mut self) -> BTreeSet<String> {
        let mut there = BTreeSet::new();
        for container in engine::containers(&self.cluster) {
            if let Some(ran) = engine::ran(&container.id) {
                there.insert(container.task.clone());
                self.ran.insert(container.task, ran);
            }
        }
        there
    }

    fn running(&mut self) -> BTreeSet<String> {
        let there = self.poll();
        there
            .into_iter()
            .filter(|task| self.ran[task].until.is_none())
            .collect()
    }

    /// Waits until exactly one task runs and it is not `than`. Returns that task.
    fn wait_other(&mut self, than: &str) -> String {
        wait::until("exactly one task to run, and not the former one", || {
            let running = self.running();
            match running.iter().next() {
                Some(task) if running.len() == 1 && task != than => Ok(task.clone()),
                Some(_) | None => Err(running),
            }
        })
    }

    fn assert_never_two(&mut self, what: &str) {
        self.poll();
        let mut ran: Vec<&RunInterval> = self.ran.values().collect();
        ran.sort();
        for pair in ran.windows(2) {
            let [earlier, later] = pair else {
                unreachable!("windows of two")
            };
            let stopped = earlier
                .until
                .as_ref()
                .is_some_and(|until| *until <= later.from);
            assert!(
                stopped,
                "{what}: two tasks ran at once: {earlier:?} and {later:?}"
            );
        }
    }
}

/// Returns the node that runs the service's only task.
fn host_of(cluster: &Cluster, via: usize, service: &str) -> usize {
    wait::until("the task to run somewhere", || {
        for number in 0..HOSTS {
            let id = cluster[number].node_id();
            let format = [
                "--filter",
                "desired-state=running",
                "--format",
                "{{.Name}} {{.CurrentState}}",
            ];
            let shown = cluster[via].ok(&[&["node", "ps"], &format[..], &[&id]].concat());
            if shown
                .lines()
                .any(|line| line.starts_with(service) && line.contains(" Running"))
            {
                return Ok(number);
            }
        }
        Err("nowhere")
    })
}

fn set_availability(cluster: &Cluster, via: usize, host: usize, availability: &str) {
    cluster[via].ok(&[
        "node",
        "update",
        "--availability",
        availability,
        &cluster[host].node_id(),
    ]);
}

/// Creates a service whose only task runs on `host`, and returns the task.
fn place_on(
    cluster: &Cluster,
    witness: &mut RunRecorder,
    service: &str,
    image: &str,
    host: usize,
) -> String {
    let via = (host + 1) % 3;
    let others = (0..HOSTS).filter(|other| *other != host);
    others
        .clone()
        .for_each(|other| set_availability(cluster, via, other, "pause"));
    let create = [
        "service",
        "create",
        "--quiet",
        "--name",
        service,
        "--on-isolation",
        "stop",
        "--stop-grace-period",
    ];
    cluster[via].ok(&[&create[..], &["2s", image]].concat());
    others.for_each(|other| set_availability(cluster, via, other, "active"));
    assert_eq!(host_of(cluster, via, service), host);
    let running = witness.running();
    assert_eq!(running.len(), 1, "{running:?}");
    running.into_iter().next().expect("one")
}

/// Checks one kind of failure. While the task runs on `host`, `happen` causes the failure, and
/// another task has to start elsewhere. `mend` then repairs the host, and the new task has to keep
/// running.
fn check(
    cluster: &mut Cluster,
    witness: &mut RunRecorder,
    what: &str,
    image: &str,
    host: usize,
    (happen, mend): (impl FnOnce(&mut Daemon), impl FnOnce(&mut Daemon)),
) {
    let via = (host + 1) % 3;
    let name = format!("single-{}", what.replace(' ', "-"));
    let before = place_on(cluster, witness, &name, image, host);
    happen(&mut cluster[host]);
    let after = witness.wait_other(&before);
    witness.assert_never_two(what);
    mend(&mut cluster[host]);
    cluster.wait_ready(via);
    cluster[via].wait_running(&name, 1);
    assert_eq!(
        witness.running(),
        [after].into(),
        "{what}: the replacement keeps running"
    );
    witness.assert_never_two(what);
    cluster[via].ok(&["service", "rm", &name]);
    wait::until("the containers of the removed service to be gone", || {
        let left = engine::containers(&witness.cluster);
        if left.is_empty() { Ok(()) } else { Err(left) }
    });
    witness.ran.clear();
}

#[muster_lab::test(full(embedded), release(docker), failover, paired)]
fn never_two_at_once() {
    require!(hosts::present());
    let images = Images::make(&["1.0.0"]);
    let image = images.name("1.0.0");
    let hosts = Hosts::make(HOSTS);
    let mut cluster = Cluster::on(binary(), &hosts, &engine::real(), 3);
    cluster.wait_ready(0);
    let mut witness = RunRecorder {
        cluster: cluster[0].cluster_id(),
        ran: BTreeMap::new(),
    };

    let paused = (
        |node: &mut Daemon| node.pause(),
        |node: &mut Daemon| node.resume(),
    );
    check(
        &mut cluster,
        &mut witness,
        "agent paused",
        &image,
        WORKER,
        paused,
    );
    let killed = (Daemon::kill, Daemon::restart);
    check(
        &mut cluster,
        &mut witness,
        "daemon killed",
        &image,
        WORKER,
        killed,
    );
    let cut = (
        |_: &mut Daemon| hosts.cut(WORKER),
        |_: &mut Daemon| hosts.heal(WORKER),
    );
    check(
        &mut cluster,
        &mut witness,
        "worker cut off",
        &image,
        WORKER,
        cut,
    );
    let leader = cluster.leader();
    let cut = (
        |_: &mut Daemon| hosts.cut(leader),
        |_: &mut Daemon| hosts.heal(leader),
    );
    check(
        &mut cluster,
        &mut witness,
        "leader cut off",
        &image,
        leader,
        cut,
    );
    let leader = cluster.leader();
    let killed_and_cut = (
        |node: &mut Daemon| {
            hosts.cut(leader);
            node.kill();
        },
        |node: &mut Daemon| {
            hosts.heal(leader);
            node.restart();
        },
    );
    check(
        &mut cluster,
        &mut witness,
        "leader cut off and killed",
        &image,
        leader,
        killed_and_cut,
    );
}

/// Checks services that keep running in isolation. Surplus tasks and tasks of removed services stop
/// when their node is back.
#[muster_lab::test(gate(embedded), release(docker), lease = 10)]
fn a_returning_node_stops_its_surplus_tasks() {
    require!(hosts::present());
    let images = Images::make(&["1.0.0"]);
    let image = images.name("1.0.0");
    let hosts = Hosts::make(HOSTS);
    let cluster = Cluster::on(binary(), &hosts, &engine::real(), 3);
    cluster.wait_ready(0);
    let mut witness = RunRecorder {
        cluster: cluster[0].cluster_id(),
        ran: BTreeMap::new(),
    };
    for name in ["web", "gone"] {
        let create = [
            "service",
            "create",
            "--quiet",
            "--name",
            name,
            "--replicas",
            "4",
            "--stop-grace-period",
            "2s",
        ];
        cluster[0].ok(&[&create[..], &[&image]].concat());
    }
    assert_eq!(witness.running().len(), 8);
    let wanted_of = |words: &[&str]| -> BTreeSet<String> {
        let format = [
            "--filter",
            "desired-state=running",
            "--no-trunc",
            "--format",
            "{{.ID}}",
        ];
        cluster[0]
            .ok(&[&words[..2], &format[..], &words[2..]].concat())
            .lines()
            .map(str::to_owned)
            .collect()
    };
    let dead = cluster[WORKER].node_id();
    let cut_off = wanted_of(&["node", "ps", &dead]);
    assert!(!cut_off.is_empty(), "the worker runs a task");
    cluster[0].ok(&["cluster", "update", "--keep-for", "0s"]);
    hosts.cut(WORKER);
    wait::until("no task to be wanted on the worker", || {
        let there = wanted_of(&["node", "ps", &dead]);
        if there.is_empty() { Ok(()) } else { Err(there) }
    });
    cluster[0].wait_running("web", 4);
    cluster[0].ok(&["service", "rm", "gone"]);
    let wanted = wanted_of(&["service", "ps", "web"]);
    let with_cut_off: BTreeSet<String> = wanted.union(&cut_off).cloned().collect();
    wait::until(
        "only the node that is cut off to have surplus tasks",
        || {
            let running = witness.running();
            if running == with_cut_off {
                Ok(())
            } else {
                Err((running, with_cut_off.clone()))
            }
        },
    );
    hosts.heal(WORKER);
    wait::until(
        "the surplus tasks and those of the removed service to stop",
        || {
            let running = witness.running();
            if running == wanted {
                Ok(())
            } else {
                Err((running, wanted.clone()))
            }
        },
    );
    assert_eq!(cluster[0].states("web"), ["Running"; 4]);
}
