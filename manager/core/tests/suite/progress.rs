//! Tests the judgement of drains and rebalances, from beginning to end.

use std::time::Duration;

use muster_core::{
    cluster::drain::DrainJudge,
    command::Command,
    services::progress::{BLOCKED_MAX, Down, MovesJudge},
};
use muster_types::{
    node::Availability,
    progress::{ProgressState, TaskMove, TaskProgress},
};

use crate::{
    properties::world,
    scenario::update_node,
    spec,
    world::{World, node_id},
};

fn create(world: &mut World, words: &[&str]) {
    let mut spec = spec::base("web");
    words.iter().for_each(|word| spec::set(&mut spec, word));
    let id = world.next_service_id();
    world.commit(Command::CreateService {
        id,
        spec: Box::new(spec),
    });
    run(world, 5_000);
}

fn run(world: &mut World, millis: u64) {
    let end = world.now + Duration::from_millis(millis);
    world.run_until(end);
}

fn set(world: &mut World, number: u32, availability: Availability) {
    let rejected = update_node(world, node_id(number), |node| {
        node.availability = availability;
    });
    assert_eq!(rejected, None);
}

fn down(world: &World) -> Down {
    let nodes = world.state.nodes().map(|node| node.id);
    nodes.filter(|node| world.is_down(*node)).collect()
}

/// Judges the drain of node 1 every half second for this long.
fn drain(
    world: &mut World,
    judge: &mut DrainJudge,
    span: Duration,
) -> (ProgressState, Vec<TaskProgress>) {
    let began = world.now;
    loop {
        let elapsed = world.now.since(began);
        let said = judge.progress(&world.state, &down(world), elapsed);
        if said.0 != ProgressState::Underway || elapsed >= span {
            return said;
        }
        run(world, 500);
    }
}

#[test]
fn a_drain_converges_when_no_task_is_left() {
    let mut world = world(2);
    create(&mut world, &["replicas=2"]);
    set(&mut world, 1, Availability::Drain);
    let mut judge = DrainJudge::new(node_id(1));
    let (state, tasks) = judge.progress(&world.state, &down(&world), Duration::ZERO);
    assert_eq!(state, ProgressState::Underway);
    assert_eq!(tasks.len(), 1, "{tasks:?}");
    let (state, tasks) = drain(&mut world, &mut judge, Duration::from_secs(60));
    assert_eq!((state, tasks.len()), (ProgressState::Converged, 0));
}

#[test]
fn a_drain_is_stuck_when_no_node_takes_its_tasks() {
    let mut world = world(2);
    create(&mut world, &["replicas=2"]);
    set(&mut world, 2, Availability::Pause);
    set(&mut world, 1, Availability::Drain);
    let mut judge = DrainJudge::new(node_id(1));
    let soon = drain(&mut world, &mut judge, BLOCKED_MAX / 2);
    assert_eq!(soon.0, ProgressState::Underway);
    let (state, tasks) = drain(&mut world, &mut judge, BLOCKED_MAX * 3);
    assert_eq!(state, ProgressState::Stuck);
    assert!(tasks[0].reason.contains("no node fits"), "{tasks:?}");

    set(&mut world, 1, Availability::Active);
    let (state, _) =
        DrainJudge::new(node_id(1)).progress(&world.state, &down(&world), Duration::ZERO);
    assert_eq!(state, ProgressState::Stuck, "the drain was cancelled");
}

#[test]
fn a_drain_whose_replacements_fail_is_stuck() {
    let mut world = world(2);
    create(&mut world, &["replicas=2"]);
    let crashes = world.agents.images["crashes"].clone();
    world.agents.images.insert("v1".to_owned(), crashes);
    set(&mut world, 1, Availability::Drain);
    let mut judge = DrainJudge::new(node_id(1));
    let (state, tasks) = drain(&mut world, &mut judge, Duration::from_secs(120));
    assert_eq!(state, ProgressState::Stuck, "{tasks:?}");
    assert!(tasks[0].reason.contains("times in a row"), "{tasks:?}");
}

#[test]
fn a_node_that_is_down_has_no_task_marked_for_shutdown() {
    let mut world = world(2);
    create(&mut world, &["replicas=2"]);
    set(&mut world, 1, Availability::Drain);
    world.cut(node_id(1));
    let mut judge = DrainJudge::new(node_id(1));
    let (state, tasks) = drain(&mut world, &mut judge, Duration::from_secs(120));
    assert_eq!((state, tasks.len()), (ProgressState::Converged, 0));
}

#[test]
fn moves_converge_one_by_one() {
    let mut world = world(2);
    set(&mut world, 2, Availability::Pause);
    create(&mut world, &["replicas=4"]);
    set(&mut world, 2, Availability::Active);
    let plan = world.rebalance(10);
    assert_eq!(plan.moves.len(), 2);
    let moves = plan.moves.iter().map(|one| TaskMove {
        task: one.task,
        service: one.service,
        service_name: "web".to_owned(),
        slot: one.slot,
        to: one.to,
    });
    let mut judge = MovesJudge::new(moves.collect());
    world.move_tasks(&plan);
    let (state, tasks) = judge.progress(&world.state, &down(&world));
    assert_eq!(
        (state, tasks.len()),
        (ProgressState::Underway, 2),
        "{tasks:?}"
    );
    for _ in 0..60 {
        run(&mut world, 500);
        let (state, tasks) = judge.progress(&world.state, &down(&world));
        if state == ProgressState::Converged {
            assert!(
                tasks
                    .iter()
                    .all(|task| task.state == ProgressState::Converged),
                "{tasks:?}"
            );
            return;
        }
    }
    panic!("the moves are not over: {}", world.trace_text());
}
