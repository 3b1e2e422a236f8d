//! Tasks that move to other nodes.

use expect_test::expect;
use muster_proto::v1::{self, ProgressState, TaskState, rebalance_response as wire};

use super::{
    super::{
        fake::{DaemonState, run, run_until_timeout},
        objects::{id, node, service, task},
    },
    shown,
};

fn one_move(service: &v1::Service, task: &v1::Task) -> wire::Move {
    wire::Move {
        task_id: task.id.clone(),
        service_id: service.id.clone(),
        service_name: task.service_name.clone(),
        slot: task.slot.clone(),
        from: id("d1"),
        to: id("d2"),
    }
}

/// Returns a response about the moves of `web`, in order of slot.
fn response(tasks: &[(ProgressState, &str)]) -> v1::WatchMovesResponse {
    let task = |(slot, &(state, reason)): (usize, &(ProgressState, &str))| v1::TaskProgress {
        task_id: id(&format!("t{}", slot + 1)),
        name: format!("web.{}", slot + 1),
        state: state.into(),
        reason: reason.to_owned(),
    };
    let is_over = |(state, _): &(ProgressState, &str)| {
        !matches!(state, ProgressState::Underway | ProgressState::Waiting)
    };
    let state = if tasks.iter().all(is_over) {
        ProgressState::Converged
    } else {
        ProgressState::Underway
    };
    v1::WatchMovesResponse {
        state: state.into(),
        tasks: tasks.iter().enumerate().map(task).collect(),
    }
}

fn world(rebalance: v1::RebalanceResponse, moved: Vec<v1::WatchMovesResponse>) -> DaemonState {
    let nodes = vec![node("d1", "host1"), node("d2", "host2")];
    DaemonState {
        nodes,
        rebalance,
        moved,
        ..super::world()
    }
}

fn plan(moves: Vec<wire::Move>) -> v1::RebalanceResponse {
    let db = wire::Staying {
        service_name: "db".to_owned(),
        reason: "its tasks cannot run twice at once".to_owned(),
    };
    v1::RebalanceResponse {
        moves,
        staying: vec![db],
        held: None,
        more: false,
    }
}

#[test]
fn a_dry_run_shows_the_plan_and_changes_nothing() {
    let web = service("--name web --replicas 2 myapp:1");
    let one = task(&web, 1, "t1", TaskState::Running);
    let two = task(&web, 2, "t2", TaskState::Running);
    let moves = plan(vec![one_move(&web, &one), one_move(&web, &two)]);
    let ran = run(
        world(
            v1::RebalanceResponse {
                more: true,
                ..moves.clone()
            },
            Vec::new(),
        ),
        "rebalance --dry-run",
    );
    expect![[r#"
        SERVICE   SLOT      FROM      TO        TASK
        web       1         host1     host2     t100000000000000000000000
        web       2         host1     host2     t200000000000000000000000
        stderr: service db stays as it is: its tasks cannot run twice at once
        stderr: more than 20 tasks would be better placed elsewhere; repeat the command to move the others
        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
    assert_eq!(
        ran.world.rebalances,
        [v1::RebalanceRequest {
            max_moves: 20,
            dry_run: true
        }]
    );
    let ran = run(
        world(moves, Vec::new()),
        "rebalance --max-moves 1 --detach --format '{{.Slot}} {{.From}} {{.To}}'",
    );
    expect![[r#"
        1 host1 host2
        stderr: service db stays as it is: its tasks cannot run twice at once
        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
    assert_eq!(
        ran.world.rebalances,
        [v1::RebalanceRequest {
            max_moves: 1,
            dry_run: false
        }]
    );
}

#[test]
fn moves_are_followed_to_completion() {
    let web = service("--name web --replicas 2 myapp:1");
    let one = task(&web, 1, "t1", TaskState::Running);
    let two = task(&web, 2, "t2", TaskState::Running);
    let underway = ProgressState::Underway;
    let moved = ProgressState::Converged;
    let later = (
        ProgressState::Waiting,
        "other tasks of this service move first",
    );
    let failed = (ProgressState::Stuck, "its replacement failed: exit code 3");
    let responses = vec![
        response(&[(underway, "its replacement is starting"), later]),
        response(&[(moved, ""), (underway, "its replacement is preparing")]),
        response(&[(moved, ""), failed]),
    ];
    let ran = run(
        world(
            plan(vec![one_move(&web, &one), one_move(&web, &two)]),
            responses,
        ),
        "rebalance",
    );
    expect![[r#"
        SERVICE   SLOT      FROM      TO        TASK
        web       1         host1     host2     t100000000000000000000000
        web       2         host1     host2     t200000000000000000000000
        stderr: service db stays as it is: its tasks cannot run twice at once
        stderr: web.2: other tasks of this service move first
        stderr: 0 of 2 tasks moved
        stderr: 1 of 2 tasks moved
        stderr: 1 of 2 tasks moved, 1 stayed
        stderr: web.1 moved from host1 to host2
        stderr: web.2 did not move from host1 to host2: its replacement failed: exit code 3
        exit code 1
    "#]]
    .assert_eq(&shown(&ran));
    let ran = run_until_timeout(
        &world(
            plan(vec![one_move(&web, &one)]),
            vec![response(&[(underway, "its replacement is starting")])],
        ),
        "rebalance --timeout 300ms",
        "task moved",
    );
    expect![[r#"
        SERVICE   SLOT      FROM      TO        TASK
        web       1         host1     host2     t100000000000000000000000
        stderr: service db stays as it is: its tasks cannot run twice at once
        stderr: 0 of 1 task moved
        stderr: muster: 1 of 1 move is not finished after 300ms; the rest continues, watch it with `muster node ps`
        exit code 1
    "#]]
    .assert_eq(&shown(&ran));
}

#[test]
fn a_rebalance_without_moves_gives_the_reason() {
    let ran = run(world(plan(Vec::new()), Vec::new()), "rebalance");
    expect![[r#"
        stderr: service db stays as it is: its tasks cannot run twice at once
        stderr: no other task would be better placed elsewhere; nothing moves
        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
    let held =
        "no task is moved while a node is down or not heard from: host2; wait until it is back";
    let held = v1::RebalanceResponse {
        held: Some(held.to_owned()),
        ..v1::RebalanceResponse::default()
    };
    let ran = run(world(held, Vec::new()), "rebalance");
    expect![[r#"
        stderr: muster: no task is moved while a node is down or not heard from: host2; wait until it is back
        exit code 1
    "#]]
    .assert_eq(&shown(&ran));
    for line in [
        "rebalance --max-moves 0",
        "rebalance --max-moves 501",
        "rebalance --dry-run --detach",
    ] {
        let ran = run(DaemonState::default(), line);
        assert_eq!((ran.code, ran.world.rebalances.len()), (2, 0), "{line}");
    }
}

/// Cloned hosts have the same hostname.
#[test]
fn nodes_that_share_a_hostname_are_distinguished() {
    let web = service("--name web --replicas 2 myapp:1");
    let one = task(&web, 1, "t1", TaskState::Running);
    let nodes = vec![node("d1", "vm"), node("d2", "vm"), node("d3", "host3")];
    let world = DaemonState {
        nodes,
        ..world(plan(vec![one_move(&web, &one)]), Vec::new())
    };
    let ran = run(world, "rebalance --dry-run --format '{{.From}} {{.To}}'");
    assert_eq!(ran.stdout, format!("{} {}\n", id("d1"), id("d2")));
}
