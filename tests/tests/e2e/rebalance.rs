//! Tasks leave a drained node and return to it, on three nodes with the simulated engine.

use muster_lab::wait;
use muster_tests::{binary, cluster::Cluster, daemon::Engine};

/// Returns how many tasks of `web` run on the node.
fn on(cluster: &Cluster, via: usize, node: &str) -> usize {
    let filter = [
        "node",
        "ps",
        "--filter",
        "desired-state=running",
        "--format",
        "{{.Name}} {{.CurrentState}}",
        node,
    ];
    let shown = cluster[via].ok(&filter);
    shown
        .lines()
        .filter(|line| line.starts_with("web.") && line.contains(" Running "))
        .count()
}

/// Starts six tasks of one service on two of three nodes. The last node was drained until its tasks
/// had left.
fn crowded(parallelism: &str) -> (Cluster, String) {
    let cluster = Cluster::local(binary(), &Engine::Sim, 3, 0);
    cluster.wait_ready(0);
    let create = [
        "service",
        "create",
        "--quiet",
        "--name",
        "web",
        "--replicas",
        "6",
        "--update-parallelism",
    ];
    cluster[0].ok(&[&create[..], &[parallelism, "sim:1"]].concat());
    let id = cluster[2].node_id();
    let printed = cluster[1].run(&["node", "update", "--availability", "drain", "--wait", &id]);
    assert!(printed.status.success(), "{printed:#?}");
    assert!(
        printed.stderr.contains(&format!("node {id} is drained")),
        "{}",
        printed.stderr
    );
    assert_eq!(on(&cluster, 0, &id), 0);
    cluster[0].ok(&["node", "update", "--availability", "active", &id]);
    (cluster, id)
}

#[muster_lab::test(gate)]
fn a_rebalance_fills_the_node_that_came_back_and_comes_to_rest() {
    let (cluster, id) = crowded("1");
    let planned = cluster[1].ok(&[
        "rebalance",
        "--dry-run",
        "--format",
        "{{.Service}} {{.Task}}",
    ]);
    assert_eq!(planned.lines().count(), 2, "two of six: {planned}");
    assert_eq!(on(&cluster, 0, &id), 0, "a dry run changes nothing");
    let printed = cluster[2].run(&["rebalance"]);
    assert!(printed.status.success(), "{printed:#?}");
    assert!(
        printed.stderr.contains("2 of 2 tasks moved"),
        "{}",
        printed.stderr
    );
    assert_eq!(on(&cluster, 0, &id), 2);
    let printed = cluster[0].run(&["rebalance"]);
    assert!(
        printed.stderr.contains("nothing moves") && printed.stdout.is_empty(),
        "{printed:#?}"
    );
    cluster[0].wait_running("web", 6);
}

/// The planned moves belong to the replicated state, and not to the leader. The killed leader's
/// node runs no task of the service. A task that stops with its host would be replaced in place and
/// not move.
#[muster_lab::test(full)]
fn a_rebalance_continues_after_the_leader_is_killed() {
    let mut cluster = Cluster::local(binary(), &Engine::Sim, 3, 0);
    cluster.wait_ready(0);
    let leader = cluster.leader();
    let other = (leader + 1) % 3;
    let id = cluster[(leader + 2) % 3].node_id();
    let elsewhere = format!("node.id!={}", cluster[leader].node_id());
    let create = [
        "service",
        "create",
        "--quiet",
        "--name",
        "web",
        "--replicas",
        "6",
        "--constraint",
        &elsewhere,
    ];
    cluster[leader].ok(&[&create[..], &["sim:1"]].concat());
    let printed = cluster[other].run(&["node", "update", "--availability", "drain", "--wait", &id]);
    assert!(printed.status.success(), "{printed:#?}");
    cluster[other].ok(&["node", "update", "--availability", "active", &id]);

    assert_eq!(
        cluster.leader(),
        leader,
        "the leader changed, so its node may run tasks of the service"
    );
    cluster[leader].ok(&["rebalance", "--detach"]);
    cluster[leader].kill();
    cluster[leader].restart();
    cluster.wait_managers(other, 3);
    wait::until("three tasks to move", || match on(&cluster, other, &id) {
        3 => Ok(()),
        count => Err(count),
    });
    cluster[other].wait_running("web", 6);
}

#[muster_lab::test(full)]
fn tasks_move_by_themselves_with_auto_rebalance() {
    let (cluster, id) = crowded("2");
    cluster[1].ok(&["cluster", "update", "--auto-rebalance", "true"]);
    assert_eq!(
        cluster[2].ok(&[
            "cluster",
            "inspect",
            "--format",
            "{{.Spec.Orchestration.AutoRebalance}}"
        ]),
        "true"
    );
    wait::until("two tasks to move", || match on(&cluster, 0, &id) {
        2 => Ok(()),
        count => Err(count),
    });
    cluster[0].wait_running("web", 6);
}
