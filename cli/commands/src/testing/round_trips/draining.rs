//! Drains of nodes, and waits for them.

use expect_test::expect;
use muster_proto::v1::{self, ProgressState};

use super::{
    super::{
        fake::{DaemonState, run, run_until_timeout},
        objects::{id, node},
    },
    shown,
};

/// Returns a world where `host1` leads and has tasks. `drained` reports the progress of its drain.
fn world(drained: Vec<v1::WatchNodeResponse>) -> DaemonState {
    DaemonState {
        nodes: vec![node("d1", "host1"), node("d2", "host2")],
        drained,
        ..super::world()
    }
}

fn response(state: ProgressState, tasks: &[(&str, ProgressState, &str)]) -> v1::WatchNodeResponse {
    let task = |&(name, state, reason): &(&str, ProgressState, &str)| v1::TaskProgress {
        task_id: id("t1"),
        name: name.to_owned(),
        state: state.into(),
        reason: reason.to_owned(),
    };
    v1::WatchNodeResponse {
        state: state.into(),
        node: None,
        tasks: tasks.iter().map(task).collect(),
    }
}

const TURN: &str = "other tasks of this service move first";

#[test]
fn a_drain_is_followed_until_no_task_is_left() {
    let underway = ProgressState::Underway;
    let waiting = ProgressState::Waiting;
    let one = ("web.1", underway, "its replacement is preparing");
    let responses = vec![
        response(underway, &[one, ("web.2", waiting, TURN)]),
        response(
            underway,
            &[("web.1", underway, "stopping"), ("web.2", waiting, TURN)],
        ),
        response(underway, &[("web.2", waiting, "no suitable node")]),
        response(ProgressState::Converged, &[]),
    ];
    let ran = run(
        world(responses),
        "node update --availability drain --wait host1",
    );
    expect![[r#"
        host1
        stderr: web.2: other tasks of this service move first
        stderr: host1: 2 tasks left
        stderr: web.2: no suitable node
        stderr: host1: 1 of 2 tasks left
        stderr: host1: no task left
        stderr: node host1 is drained
        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
}

#[test]
fn a_stuck_drain_fails_the_wait() {
    let why = "no node fits: both are drained";
    let task = ("web.1", ProgressState::Stuck, why);
    let ran = run(
        world(vec![response(ProgressState::Stuck, &[task])]),
        "node update --availability drain --wait host1",
    );
    expect![[r#"
        host1
        stderr: web.1: no node fits: both are drained
        stderr: host1: 1 task left
        stderr: muster: node host1 is not drained: 1 task is still on it
        stderr:   web.1: no node fits: both are drained
        stderr: running tasks stay until they are replaced; remove the cause, and the drain continues, or cancel it with `muster node update --availability active host1`
        exit code 1
    "#]]
    .assert_eq(&shown(&ran));
}

#[test]
fn the_drain_continues_after_the_wait_times_out() {
    let tasks = [
        ("web.1", ProgressState::Waiting, TURN),
        ("web.2", ProgressState::Underway, "stopping"),
    ];
    let ran = run_until_timeout(
        &world(vec![response(ProgressState::Underway, &tasks)]),
        "node update --availability drain --wait --timeout 300ms host1",
        "tasks left",
    );
    expect![[r#"
        host1
        stderr: web.1: other tasks of this service move first
        stderr: host1: 2 tasks left
        stderr: muster: node host1 is not drained after 300ms: 2 tasks are still on it
        stderr:   web.1: other tasks of this service move first
        stderr:   web.2: stopping
        stderr: the drain continues; watch it with `muster node ps host1`
        exit code 1
    "#]]
    .assert_eq(&shown(&ran));
    assert_eq!(ran.world.nodes_updated.len(), 1);
}

/// The warning also appears without `--wait`.
#[test]
fn tasks_that_fit_on_no_other_node_are_named_at_once() {
    let warnings = vec!["no other node takes 1 of its tasks".to_owned()];
    let ran = run(
        DaemonState {
            warnings,
            ..world(Vec::new())
        },
        "node update --availability drain host1",
    );
    expect![[r#"
        host1
        stderr: warning: no other node takes 1 of its tasks
        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
}

#[test]
fn only_a_drain_can_be_waited_for() {
    for (line, said) in [
        ("node update --wait host1", "--availability"),
        (
            "node update --availability active --wait host1",
            "--wait works only with a drain",
        ),
        (
            "node update --availability drain --timeout 5s host1",
            "--wait",
        ),
        (
            "node update --availability drain --wait --timeout 0 host1",
            "a timeout of 0",
        ),
        (
            "node update --availability drain --wait --role worker host1",
            "then run `muster node demote host1`",
        ),
        (
            "node update --availability drain --wait --role worker self",
            "then run `muster node demote self`",
        ),
    ] {
        let ran = run(world(Vec::new()), line);
        assert!(
            ran.code == 2 && ran.world.nodes_updated.is_empty(),
            "{line}: {}",
            ran.stderr
        );
        assert!(ran.stderr.contains(said), "{line}: {}", ran.stderr);
    }
}
