//! Failures of nodes with real containers. The tasks of a dead node run again elsewhere, and those of a
//! daemon that restarts go on.

use std::collections::BTreeSet;

use muster_lab::wait;
use muster_tests::{
    binary,
    cluster::Cluster,
    daemon::Daemon,
    engine::{self, Images},
};

/// Returns the running tasks and their nodes according to manager `via`.
pub(crate) fn placed(cluster: &Cluster, via: usize) -> BTreeSet<(String, String)> {
    let mut found = BTreeSet::new();
    for node in cluster.nodes().iter().map(Daemon::node_id) {
        let format = [
            "--filter",
            "desired-state=running",
            "--no-trunc",
            "--format",
            "{{.ID}} {{.CurrentState}}",
        ];
        let shown = cluster[via].ok(&[&["node", "ps"], &format[..], &[&node]].concat());
        let running = shown.lines().filter_map(|line| line.split_once(" Running"));
        found.extend(running.map(|(task, _)| (task.to_owned(), node.clone())));
    }
    found
}

#[muster_lab::test(full(embedded), release(docker), lease = 10)]
fn tasks_of_a_dead_worker_run_elsewhere_and_its_surplus_stops_when_it_returns() {
    let images = Images::make(&["1.0.0"]);
    let mut cluster = Cluster::local(binary(), &engine::real(), 3, 1);
    cluster.wait_ready(0);
    cluster[0].ok(&["cluster", "update", "--keep-for", "0s"]);
    cluster[0].ok(&[
        "service",
        "create",
        "--quiet",
        "--name",
        "web",
        "--replicas",
        "4",
        &images.name("1.0.0"),
    ]);
    cluster[0].wait_running("web", 4);
    let id = cluster[0].cluster_id();
    let dead = cluster[3].node_id();
    cluster[3].kill();
    wait::until("all replicas to run elsewhere", || {
        let placed = placed(&cluster, 0);
        if placed.len() == 4 && placed.iter().all(|(_, node)| *node != dead) {
            Ok(())
        } else {
            Err(placed)
        }
    });
    let kept = placed(&cluster, 0);
    cluster[3].restart();
    wait::until("the surplus tasks to stop", || {
        let running = engine::containers(&id)
            .into_iter()
            .filter(|container| container.state == "running");
        let running: BTreeSet<String> = running.map(|container| container.task).collect();
        let wanted: BTreeSet<String> = kept.iter().map(|(task, _)| task.clone()).collect();
        if running == wanted {
            Ok(())
        } else {
            Err((running, wanted))
        }
    });
    assert_eq!(placed(&cluster, 0), kept);
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_restart_of_the_daemons_restarts_no_container() {
    let images = Images::make(&["1.0.0"]);
    let mut cluster = Cluster::local(binary(), &engine::real(), 3, 0);
    cluster.wait_ready(0);
    cluster[0].ok(&[
        "service",
        "create",
        "--quiet",
        "--name",
        "web",
        "--replicas",
        "3",
        &images.name("1.0.0"),
    ]);
    cluster[0].wait_running("web", 3);
    let id = cluster[0].cluster_id();
    let containers = || {
        engine::containers(&id)
            .into_iter()
            .map(|container| container.id)
            .collect::<BTreeSet<_>>()
    };
    let before = containers();
    for number in 0..3 {
        if number == 1 {
            cluster[number].stop()
        } else {
            cluster[number].kill()
        }
        cluster[number].restart();
        cluster.wait_managers(number, 3);
        cluster.wait_ready(number);
    }
    cluster[0].wait_running("web", 3);
    assert_eq!(containers(), before);
}
