//! Failures of nodes and leaders: some tasks must run again elsewhere, and others must not restart.
//! The tests check conditions and no times, which the benchmarks measure.

use std::collections::BTreeSet;

use muster_lab::{reserve_port, wait};
use muster_tests::{
    binary,
    cluster::Cluster,
    daemon::{Daemon, Engine},
};

use crate::surviving_containers::placed;

fn web(cluster: &Cluster, replicas: usize) {
    cluster.wait_ready(0);
    let count = replicas.to_string();
    cluster[0].ok(&[
        "service",
        "create",
        "--quiet",
        "--name",
        "web",
        "--replicas",
        &count,
        "sim:1",
    ]);
    cluster[0].wait_running("web", replicas);
}

#[muster_lab::test(gate, failover)]
fn tasks_of_a_dead_leaders_host_run_elsewhere() {
    let mut cluster = Cluster::of(binary(), 3);
    web(&cluster, 6);
    let leader = cluster.leader();
    let other = cluster.after(leader);
    let dead = cluster[leader].node_id();
    cluster[leader].kill();
    wait::until("all replicas to run elsewhere", || {
        let placed = placed(&cluster, other);
        if placed.len() == 6 && placed.iter().all(|(_, node)| *node != dead) {
            Ok(())
        } else {
            Err(placed)
        }
    });
}

/// A global service keeps its task on a node that is down, but clients must not be sent there.
#[muster_lab::test(full, lease = 10)]
fn clients_are_sent_to_no_node_that_is_down() {
    let cluster = Cluster::local(binary(), &Engine::Sim, 3, 1);
    cluster.wait_ready(0);
    let port = reserve_port().to_string();
    let away = cluster[3].node_id();
    let create = [
        "service", "create", "--quiet", "--name", "web", "--mode", "global", "--env",
    ];
    cluster[0].ok(&[
        &create[..],
        &[
            "MUSTER_SIM_ADDRESS=127.0.0.1",
            "-p",
            &format!("{port}:8000"),
            "sim:1",
        ],
    ]
    .concat());
    cluster[0].wait_running("web", 4);
    let listed = |cluster: &Cluster, number: usize| {
        let list = std::fs::read_to_string(cluster[number].data_dir().join("agent/ingress.json"))
            .unwrap_or_default();
        let nodes = cluster.nodes().iter().map(Daemon::node_id);
        nodes
            .filter(|node| list.contains(node))
            .collect::<BTreeSet<_>>()
    };
    let wait_listed = |cluster: &Cluster, what: &str, expected: &BTreeSet<String>| {
        for number in 0..3 {
            wait::until(what, || {
                let listed = listed(cluster, number);
                if listed == *expected {
                    Ok(())
                } else {
                    Err((number, listed))
                }
            });
        }
    };
    let all: BTreeSet<String> = cluster.nodes().iter().map(Daemon::node_id).collect();
    let others: BTreeSet<String> = all.iter().filter(|node| **node != away).cloned().collect();
    wait_listed(&cluster, "all tasks to be listed", &all);
    cluster[3].pause();
    wait_listed(&cluster, "the node that is down not to be listed", &others);
    assert_eq!(
        cluster[0].states("web").len(),
        4,
        "its task is still wanted"
    );
    cluster[3].resume();
    wait_listed(&cluster, "all tasks to be listed again", &all);
}

/// The managers run no tasks, so their own failures do not affect the result.
#[muster_lab::test(full, failover, paired)]
fn leaders_that_die_or_sleep_restart_no_task() {
    let mut cluster = Cluster::local(binary(), &Engine::Sim, 3, 2);
    for number in 0..3 {
        let id = cluster[number].node_id();
        cluster[0].ok(&["node", "update", "--availability", "drain", &id]);
    }
    web(&cluster, 6);
    let before = placed(&cluster, 0);
    let leader = cluster.leader();
    let other = (leader + 1) % 3;
    cluster[leader].pause();
    wait::until("another leader", || {
        let found = cluster.leader_by(other);
        if found == leader { Err(found) } else { Ok(()) }
    });
    cluster[leader].resume();
    cluster.wait_managers(other, 3);
    let leader = cluster.leader_by(other);
    cluster[leader].kill();
    cluster[leader].restart();
    cluster.wait_managers((leader + 1) % 3, 3);
    cluster.wait_ready(leader);
    assert_eq!(placed(&cluster, leader), before);
}

/// Starts a cluster with eight tasks on two workers. Managers can be killed without stopping tasks.
fn on_workers() -> Cluster {
    let cluster = Cluster::local(binary(), &Engine::Sim, 3, 2);
    for number in 0..3 {
        let id = cluster[number].node_id();
        cluster[0].ok(&["node", "update", "--availability", "drain", &id]);
    }
    web(&cluster, 8);
    cluster
}

/// Gives the leader a command that takes a while, and kills it. Returns a surviving manager.
fn kill_leader_after(cluster: &mut Cluster, command: &[&str]) -> usize {
    let leader = cluster.leader();
    cluster[leader].ok(command);
    cluster[leader].kill();
    (leader + 1) % 3
}

fn wait_rollout(cluster: &Cluster, via: usize, state: &str) {
    wait::until("the rollout to finish", || {
        let now = cluster[via].run(&[
            "service",
            "inspect",
            "--format",
            "{{.UpdateStatus.State}}",
            "web",
        ]);
        if now.stdout.trim() == state {
            Ok(())
        } else {
            Err(now)
        }
    });
    cluster[via].wait_running("web", 8);
}

/// The progress of a rollout belongs to the replicated state, and not to the leader.
#[muster_lab::test(gate, lease = 10)]
fn a_rollout_continues_after_the_leader_is_killed() {
    let mut cluster = on_workers();
    let update = [
        "service",
        "update",
        "--detach",
        "--update-monitor",
        "200ms",
        "--env-add",
        "A=1",
        "web",
    ];
    let other = kill_leader_after(&mut cluster, &update);
    wait_rollout(&cluster, other, "completed");
}

#[muster_lab::test(full, lease = 10)]
fn a_rollback_continues_after_the_leader_is_killed() {
    let mut cluster = on_workers();
    cluster[0].ok(&[
        "service",
        "update",
        "--quiet",
        "--update-monitor",
        "200ms",
        "--env-add",
        "A=1",
        "web",
    ]);
    let other = kill_leader_after(&mut cluster, &["service", "rollback", "--detach", "web"]);
    wait_rollout(&cluster, other, "rollback_completed");
    let shown = cluster[other].ok(&[
        "service",
        "inspect",
        "--format",
        "{{json .Spec.TaskTemplate}}",
        "web",
    ]);
    assert!(!shown.contains("A=1"), "{shown}");
}

#[muster_lab::test(full, lease = 10)]
fn a_drain_continues_after_the_leader_is_killed() {
    let mut cluster = on_workers();
    let from = cluster[3].node_id();
    let to = cluster[4].node_id();
    let other = kill_leader_after(
        &mut cluster,
        &["node", "update", "--availability", "drain", &from],
    );
    wait::until("all tasks to be on the other worker", || {
        let now = placed(&cluster, other);
        if now.len() == 8 && now.iter().all(|(_, node)| *node == to) {
            Ok(())
        } else {
            Err(now)
        }
    });
}
