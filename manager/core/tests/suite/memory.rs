//! Placement by measured memory, and the memory that a node keeps for its host. Each node has 8 GiB.

use muster_core::{command::Command, services::memory, volumes::node_name};
use muster_types::observation::MemoryShortage;

use crate::{operations::view, problems::TestCluster, world::node_id};

/// Returns the nodes of the service's running tasks.
fn nodes_of(cluster: &mut TestCluster, service: &str) -> String {
    let world = &*cluster.world();
    let state = &world.state;
    let tasks = state
        .tasks()
        .filter(|task| task.service_name == service && crate::properties::serves(world, task));
    let mut names: Vec<_> = tasks
        .filter_map(|task| Some(node_name(state, task.node_id?)))
        .collect();
    names.sort();
    names.join(" ")
}

/// The node with the fewest tasks has the largest one.
fn uneven() -> TestCluster {
    let mut cluster = TestCluster::after(
        "service create jvm avoid=n2 avoid=n3; service create small replicas=4 avoid=n1 avoid=n3; run 2s;
        service create next; run 2s",
    );
    assert_eq!(nodes_of(&mut cluster, "next"), "n3");
    cluster.world().measure("jvm", 6);
    cluster
}

#[test]
fn a_lost_task_goes_where_memory_is_free_and_is_never_rejected() {
    let mut cluster = uneven();
    cluster.world().measure("next", 3);
    assert_eq!(nodes_of(cluster.play("node 3 down; run 5s"), "next"), "n2");
    // The spread would put the second replica beside the JVM.
    assert_eq!(
        nodes_of(cluster.play("service scale next 2; run 5s"), "next"),
        "n2 n2"
    );
    assert_eq!(nodes_of(cluster.play("rebalance; run 5s"), "next"), "n2 n2");
    assert_eq!(
        nodes_of(cluster.play("node 2 down; run 5s"), "next"),
        "n1 n1"
    );
}

#[test]
fn a_strained_node_is_the_last_choice() {
    let mut cluster = TestCluster::after("run 1s");
    cluster.world().report_host(1, |all| {
        all.memory_shortage = Some(MemoryShortage::Pressure)
    });
    cluster
        .play("service create web replicas=4; run 2s")
        .has(&["memory-low n1"]);
    assert_eq!(nodes_of(&mut cluster, "web"), "n2 n2 n3 n3");
}

#[test]
fn estimates_are_committed_rarely_and_outlive_the_measurement() {
    let mut cluster = uneven();
    let world = cluster.world();
    world.commit(Command::NoteMemory(memory::to_commit(view(world))));
    for (gibibytes, is_due) in [(6, false), (7, false), (8, true), (1, false)] {
        world.measure("jvm", gibibytes);
        assert_eq!(
            !memory::to_commit(view(world)).is_empty(),
            is_due,
            "{gibibytes}"
        );
    }
    let world = cluster.play("run 11m").world();
    assert_eq!(memory::to_commit(view(world)).len(), 1);
    world.report_host(1, |all| all.memory_peaks.clear());
    assert_eq!(nodes_of(cluster.play("node 3 down; run 5s"), "next"), "n2");
}

#[test]
fn a_host_that_was_full_keeps_restarts_and_updates_its_tasks_and_takes_no_more() {
    for words in ["", "pinned=data-#"] {
        let mut cluster = TestCluster::after("run 1s");
        crate::host_loss::confirm_volumes(&mut cluster);
        cluster.play(&format!(
            "service create db replicas=3 reserve-gib=8 monitor=1s {words}; run 2s"
        ));
        for node in 1..=3 {
            cluster
                .world()
                .describe(node_id(node), |host| host.engine = "docker".to_owned());
        }
        for step in ["run 1s", "node 1 reboot", "service update db force"] {
            assert_eq!(
                nodes_of(cluster.play(step).play("run 60s"), "db"),
                "n1 n2 n3",
                "{words}: {step}"
            );
            cluster
                .has(&["memory-low n1", "memory-low n2", "memory-low n3"])
                .says("reserve 8GiB");
        }
        let state = &cluster.world().state;
        assert!(
            state
                .tasks()
                .all(|task| !task.is_active() || task.template.spec.force_update == 1)
        );
        cluster
            .play("service rm db; service create other reserve-gib=8; run 30s")
            .has(&["tasks-unplaced other"]);
    }
}
