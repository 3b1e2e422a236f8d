//! Dry runs: a preview equals what the cluster then does.

use std::{collections::BTreeMap, time::Duration};

use muster_core::{command::Command, preview::Simulation, state::State};
use muster_types::{
    id::{NodeId, TaskId},
    node::{Availability, NodeSpec},
    preview::{Preview, TaskEffect},
    task::Slot,
    task_state::TaskState,
};
use proptest::prelude::*;

use crate::{
    properties::{config, world},
    spec,
    world::{World, node_id},
};

/// Longer than each rollout of these tests, and shorter than the progress deadline.
const REST: Duration = Duration::from_secs(300);

pub(crate) fn create(world: &mut World, name: &str, words: &str) -> Command {
    let mut spec = Box::new(spec::base(name));
    let words = words.split_whitespace();
    words.for_each(|word| spec::set(&mut spec, word));
    let id = world.next_service_id();
    Command::CreateService { id, spec }
}

pub(crate) fn update(state: &State, name: &str, words: &str) -> Command {
    let service = state.service_named(name).expect("a service");
    let id = service.id;
    let version = service.version;
    let mut spec = Box::new(service.spec.clone());
    let words = words.split_whitespace();
    words.for_each(|word| spec::set(&mut spec, word));
    Command::UpdateService { id, version, spec }
}

fn change_node(world: &World, number: u32, change: impl FnOnce(&mut NodeSpec)) -> Command {
    let node = world.state.node(node_id(number)).expect("a node");
    let id = node.id;
    let version = node.version;
    let mut spec = node.spec.clone();
    change(&mut spec);
    Command::UpdateNode { id, version, spec }
}

pub(crate) fn drain(world: &World, number: u32) -> Command {
    change_node(world, number, |spec| {
        spec.availability = Availability::Drain
    })
}

fn label(world: &World, number: u32) -> Command {
    change_node(world, number, |spec| {
        spec.labels.insert("zone".to_owned(), "a".to_owned());
    })
}

pub(crate) fn run(world: &mut World, command: Command, span: Duration) {
    world.commit(command);
    crate::runs::finish_hooks(world);
    world.run_until(world.now + span);
}

/// Three nodes, of which the last is in zone a, with these services.
pub(crate) fn cluster(services: &[(&str, &str)]) -> World {
    let mut world = world(3);
    world.commit(label(&world, 3));
    for (name, words) in services {
        let command = create(&mut world, name, words);
        run(&mut world, command, Duration::from_secs(10));
    }
    world
}

fn simulation(world: &World) -> Simulation {
    Simulation::new(world.state.clone(), world.liveness(), world.now)
}

fn preview(world: &World, command: Command) -> Preview {
    let mut simulation = simulation(world);
    simulation.apply(command).expect("a valid command");
    simulation.settle();
    simulation.finish()
}

fn lines(preview: &Preview) -> Vec<String> {
    let tasks = preview.tasks.iter().map(|task| {
        let effect = match &task.effect {
            TaskEffect::Wait(on) => format!("{:?}", on.reason()),
            other => format!("{other:?}"),
        };
        let [from, to] = [&task.from, &task.to].map(|node| node.as_deref().unwrap_or("-"));
        format!("{} {effect} {from} {to}", task.name)
    });
    tasks.collect()
}

fn running(world: &World) -> BTreeMap<(String, Slot), (TaskId, NodeId)> {
    let tasks = world.state.tasks();
    let tasks = tasks.filter(|task| task.status.state == TaskState::Running);
    let entries = tasks.map(|task| {
        let node = task.node_id.expect("it runs");
        ((task.service_name.clone(), task.slot), (task.id, node))
    });
    entries.collect()
}

/// Previews the command and carries it out. Checks that the listed slots change as predicted, and
/// no others.
fn check(world: &mut World, command: Command) -> Vec<String> {
    let preview = preview(world, command.clone());
    assert!(!preview.is_partial);
    let mut before = running(world);
    run(world, command, REST);
    let mut after = running(world);
    let name = |task: Option<(TaskId, NodeId)>| task.map(|(_, node)| format!("n{}", node.bits()));
    for change in &preview.tasks {
        let key = (change.service.clone(), change.slot);
        let old = before.remove(&key);
        let new = after.remove(&key);
        assert_eq!(change.from, name(old), "{change:?}");
        if let TaskEffect::Wait(on) = &change.effect {
            let service = world.state.service_named(&key.0).expect("a service");
            let tasks = world.state.tasks_of_slot(service.id, change.slot);
            let mut reasons = tasks.filter_map(|task| task.waiting.as_ref());
            assert!(reasons.any(|real| real == on), "{change:?}");
        } else {
            assert_eq!(change.to, name(new), "{change:?}");
            assert_ne!(old, new, "{change:?}");
        }
    }
    assert_eq!(before, after, "{:#?}", lines(&preview));
    lines(&preview)
}

fn check_update(world: &mut World, name: &str, words: &str) -> Vec<String> {
    let command = update(&world.state, name, words);
    check(world, command)
}

#[test]
fn tasks_start_stop_are_replaced_and_move() {
    let mut world = cluster(&[]);
    let command = create(&mut world, "web", "replicas=2 delay=20s");
    assert_eq!(
        check(&mut world, command),
        ["web.1 Start - n1", "web.2 Start - n2"]
    );
    let replaced = check_update(&mut world, "web", "image=v2");
    assert_eq!(replaced.len(), 2);
    assert!(replaced.iter().all(|line| line.contains("Replace")));
    assert!(check_update(&mut world, "web", "grace=3s").is_empty());
    let stopped = check_update(&mut world, "web", "replicas=1");
    assert!(stopped.len() == 1 && stopped[0].contains("Stop"));
}

#[test]
fn before_update_runs_and_then_the_tasks_are_replaced() {
    let mut world = cluster(&[("web", "replicas=2 before-update")]);
    let command = update(&world.state, "web", "image=v2");
    assert_eq!(preview(&world, command.clone()).before_update, ["web"]);
    let replaced = check(&mut world, command);
    assert!(
        replaced.len() == 2 && replaced.iter().all(|line| line.contains("Replace")),
        "{replaced:?}"
    );
    let scale = update(&world.state, "web", "replicas=3");
    assert!(preview(&world, scale).before_update.is_empty());
}

#[test]
fn a_constraint_moves_only_the_tasks_that_fail_it() {
    let mut world = cluster(&[("web", "replicas=3")]);
    let moved = check_update(&mut world, "web", "constraint=zone:a");
    assert_eq!(moved, ["web.1 Move n1 n3", "web.2 Move n2 n3"]);
}

#[test]
fn a_drain_moves_tasks_and_names_those_that_fit_nowhere() {
    let services = [
        ("agent", "global"),
        ("db", "constraint=zone:a"),
        ("web", "replicas=3"),
    ];
    let mut world = cluster(&services);
    let command = drain(&world, 3);
    let lines = check(&mut world, command);
    assert_eq!(
        lines[..2],
        ["agent.n3 Stop n3 -", "db.1 NoSuitableNode n3 -"]
    );
    assert!(
        lines.len() == 3 && lines[2].contains("Move n3"),
        "{lines:?}"
    );
}

#[test]
fn a_rollout_that_fits_nowhere_waits_while_time_passes_for_others() {
    let world = cluster(&[("big", ""), ("slow", "replicas=2 delay=60m")]);
    let mut simulation = simulation(&world);
    for (name, words) in [
        ("big", "image=v2 reserve-cpu=9"),
        ("slow", "image=v2"),
        ("big", "label=a"),
    ] {
        let command = update(simulation.state(), name, words);
        simulation.apply(command).expect("a valid command");
        simulation.settle();
    }
    let lines = lines(&simulation.finish());
    assert_eq!(lines[0], "big.1 NoSuitableNode n1 -");
    assert!(
        lines.len() == 3 && lines[2].contains("Replace"),
        "{lines:?}"
    );
}

#[test]
fn an_update_stops_at_its_canaries() {
    let mut world = cluster(&[("web", "replicas=3 canary=1")]);
    assert_eq!(check_update(&mut world, "web", "image=v2").len(), 1);
}

#[test]
fn all_tasks_of_a_job_start() {
    let mut world = cluster(&[]);
    let command = create(&mut world, "import", "job=3 at-once=1");
    let tasks = preview(&world, command).tasks;
    assert_eq!(tasks.len(), 3);
    assert!(tasks.iter().all(|task| task.effect == TaskEffect::Start));
}

#[test]
fn room_that_a_change_frees_goes_to_waiting_tasks() {
    let mut world = cluster(&[("a", "replicas=3 reserve-cpu=4"), ("b", "reserve-cpu=4")]);
    let lines = check_update(&mut world, "a", "replicas=2");
    assert!(
        lines.len() == 2 && lines[1].starts_with("b.1 Start"),
        "{lines:?}"
    );
}

#[test]
fn what_happens_anyway_is_left_out() {
    let mut world = cluster(&[("loop", "replicas=3 image=crashes"), ("web", "replicas=6")]);
    let command = update(&world.state, "web", "image=v2");
    run(&mut world, command, Duration::from_secs(1));
    assert_eq!(preview(&world, label(&world, 1)), Preview::default());
    let command = create(&mut world, "new", "");
    assert_eq!(preview(&world, command).tasks.len(), 1);
}

#[muster_lab::test(full)]
fn a_thousand_services_fit_the_limit_and_a_huge_rollout_does_not() {
    let mut world = cluster(&[]);
    let mut simulation = simulation(&world);
    for number in 0..1_000 {
        let command = create(&mut world, &format!("s{number}"), "replicas=3");
        simulation.apply(command).expect("a valid command");
        simulation.settle();
    }
    let mut next = Simulation::new(simulation.state().clone(), world.liveness(), world.now);
    let created = simulation.finish();
    assert_eq!((created.tasks.len(), created.is_partial), (3_000, false));
    for number in 0..1_000 {
        let command = update(next.state(), &format!("s{number}"), "image=v2");
        next.apply(command).expect("a valid command");
        next.settle();
    }
    let mut huge = Simulation::new(next.state().clone(), world.liveness(), world.now);
    let updated = next.finish();
    assert_eq!((updated.tasks.len(), updated.is_partial), (3_000, false));
    for words in ["replicas=2000", "image=v3"] {
        let command = update(huge.state(), "s0", words);
        huge.apply(command).expect("a valid command");
        huge.settle();
    }
    assert!(huge.finish().is_partial);
}

fn words() -> impl Strategy<Value = String> {
    let all = vec![
        "replicas=0",
        "replicas=2",
        "replicas=5",
        "force",
        "grace=3s",
        "delay=2s",
        "parallelism=0",
        "order=stop-first",
        "constraint=zone:a",
        "max-per-node=1",
        "reserve-cpu=2",
        "host-port=80",
        "before-update",
        "image=v2",
    ];
    prop::sample::subsequence(all, 0..4).prop_map(|words| words.join(" "))
}

proptest! {
    #![proptest_config(config(64))]

    #[test]
    fn a_preview_equals_what_then_happens(first in words(), then in words(), node in 1..=3_u32) {
        let mut world = cluster(&[("other", "replicas=2")]);
        let command = create(&mut world, "web", &format!("deadline=0 {first}"));
        check(&mut world, command);
        // A spec can have the port only once.
        let then = if first.contains("host-port") { then.replace("host-port=80", "") } else { then };
        check_update(&mut world, "web", &then);
        let command = drain(&world, node);
        check(&mut world, command);
    }
}
