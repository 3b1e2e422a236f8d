//! Which task keeps its slot after its node was down. The lease is 3 s.

use std::{collections::BTreeSet, time::Duration};

use muster_core::{assign, services::predicates};
use muster_types::{id::TaskId, task::Task};

use crate::{
    scenario,
    world::{World, node_id},
};

const ORIGINAL: u128 = 1;
const SUCCESSOR: u128 = 2;

/// Returns whether the task rightly has a successor beside it: for 5 s after its node's return, or on a flapping node
/// until the successor is ready.
pub(crate) fn is_undecided(world: &World, task: &Task) -> bool {
    let Some(node) = task.node_id else {
        return false;
    };
    let mut slot = world.state.tasks_of_slot(task.service_id, task.slot);
    slot.any(|next| {
        let until = if next.status.is_ready() {
            world
                .liveness()
                .ready_since(node)
                .map(|since| since + Duration::from_secs(5))
        } else {
            world.liveness().flaps_until(node, world.now)
        };
        next.id > task.id
            && next.is_active()
            && next.template_version == task.template_version
            && until > Some(world.now)
    })
}

/// Plays the commands after the start of one task on the first of two nodes. `away` is a cut of that node.
fn play(cluster: &str, service: &str, script: &str) -> World {
    let start = format!(
        "cluster nodes=2 {cluster}; image slow start=8s; network create net; \
         service create web replicas=1 network=net {service}; run 10s; {script}"
    );
    let mut world = None;
    for line in start.split("; ") {
        let lines = match line.strip_prefix("away ") {
            Some(span) => format!("node 1 cut; run {span}; node 1 up"),
            None => line.to_owned(),
        };
        for line in lines.split("; ") {
            scenario::command(&mut world, line);
        }
    }
    world.expect("a cluster")
}

/// Returns the only task that runs in the end.
#[track_caller]
fn survivor(cluster: &str, service: &str, script: &str) -> u128 {
    let world = play(cluster, service, &format!("{script}; run 30s"));
    let running: Vec<_> = world
        .agents
        .running()
        .map(|(_, task, _)| task.bits())
        .collect();
    assert_eq!(running.len(), 1, "{script}: {running:?}");
    running[0]
}

#[test]
fn a_node_that_returns_in_time_keeps_its_task() {
    for (cluster, service, script) in [
        ("", "", "away 6s"),
        ("", "", "away 32s"),
        ("", "host-port=80", "away 20s"),
        ("", "image=slow", "away 6s"),
        ("", "", "away 6s; run 10s; away 20s"),
        ("", "", "away 30s; run 2m; away 30s"),
        ("", "", "node 1 cut; run 10s; leader; run 10s; node 1 up"),
        ("", "", "node 1 cut; run 10s; leader; run 1s; node 1 up"),
        ("", "", "node 1 cut; run 10s; clock 5m; run 1s; node 1 up"),
        ("keep-for=2m", "", "away 100s"),
    ] {
        assert_eq!(
            survivor(cluster, service, script),
            ORIGINAL,
            "{service}: {script}"
        );
    }
}

#[test]
fn the_successor_stays_if_the_task_cannot_go_on() {
    for (cluster, service, script) in [
        ("", "", "away 34s"),
        ("keep-for=0s", "", "away 6s"),
        ("", "isolation=stop", "away 25s"),
        ("", "job=1", "away 25s"),
        ("", "volume=shared", "away 6s"),
        ("", "checks=primary", "away 6s"),
        ("", "", "node 1 cut; run 10s; node 1 reboot"),
        ("", "", "away 10s; run 4s; node 1 reboot"),
        ("", "", "node 1 cut; run 10s; node 1 engine-off; node 1 up"),
        (
            "",
            "",
            "node 1 cut; run 10s; node 1 drain; node 1 active; node 1 up",
        ),
    ] {
        assert_eq!(
            survivor(cluster, service, script),
            SUCCESSOR,
            "{service}: {script}"
        );
    }
}

#[test]
fn an_update_during_the_outage_is_not_undone() {
    let script = "node 1 cut; run 6s; service update web image=new; run 6s; node 1 up";
    assert_eq!(survivor("", "", script), SUCCESSOR + 1);
}

#[test]
fn a_node_that_flaps_loses_its_task_and_is_the_last_choice() {
    for (service, flap, count) in [
        ("", "away 15s; run 10s", 3),
        ("image=slow", "away 4s; run 1s", 6),
    ] {
        let flaps = |count| vec![flap; count].join("; ");
        assert_eq!(survivor("", service, &flaps(count - 1)), ORIGINAL, "{flap}");
        for (rest, expected) in [("20s", 0), ("3m", 1)] {
            let script = format!(
                "{}; run {rest}; service update web replicas=2",
                flaps(count)
            );
            let world = play("", service, &script);
            let there = world.state.tasks_of_node(node_id(1));
            assert_eq!(
                there.filter(|task| task.is_active()).count(),
                expected,
                "{script}"
            );
        }
    }
}

#[test]
fn a_kept_task_gets_no_traffic_until_it_is_chosen() {
    for (then, is_listed_as_replaced, node) in [
        ("run 1s", true, 2),
        ("leader", false, 2),
        ("node 1 up", false, 2),
        ("node 1 up; run 5s", false, 1),
        ("node 1 up; node 2 down", false, 1),
    ] {
        let world = play("", "port=80", &format!("node 1 cut; run 4s; {then}"));
        let down: BTreeSet<_> = world.liveness().all_down().map(|(node, _)| node).collect();
        let original = world
            .state
            .task(TaskId::from_bits(ORIGINAL))
            .expect("a task");
        assert_eq!(
            predicates::is_replaced(&world.state, original, &down),
            is_listed_as_replaced,
            "{then}"
        );
        let backends = &assign::ingress(&world.state, &down)[0].backends;
        assert_eq!(
            backends.iter().map(|one| one.node_id).collect::<Vec<_>>(),
            [node_id(node)],
            "{then}"
        );
    }
}

#[test]
fn work_that_the_successor_has_completed_does_not_go_on() {
    let script = "node 1 cut; image slow exit=0; run 10s";
    let world = play("", "image=slow restart=on-failure", script);
    assert!(world.state.tasks().all(|task| !task.is_active()));
}
