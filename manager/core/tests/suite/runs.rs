//! Scheduled runs and `before_update`, with drains and removals.

use std::time::Duration;

use muster_core::{
    command::{Command, RunCommand},
    plan::drain_check,
    services::runs,
};
use muster_types::{
    id::{ServiceId, TaskId},
    runs::{HookState, RunResult, ServiceRole},
    task_state::TaskState,
};

use crate::{
    preview::{cluster, create, drain, run, update},
    world::{World, node_id},
};

const MOMENT: Duration = Duration::from_secs(10);

/// Runs each `before_update` that is due, and lets it succeed if a node takes it.
pub(crate) fn finish_hooks(world: &mut World) {
    let services = world.state.services();
    let due = services.filter(|service| service.hook() == Some(&HookState::Pending));
    for id in due.map(|service| service.id).collect::<Vec<_>>() {
        world.commit(RunCommand::StartHook.of(id));
        world.run_until(world.now + MOMENT);
        let is_own = |role| matches!(role, ServiceRole::Run { of, .. } if of == id);
        let jobs = world.state.services();
        let started = jobs
            .filter(|job| is_own(job.spec.role) && !running(world, job.id).is_empty())
            .map(|job| job.id)
            .last();
        if let Some(run) = started {
            let error = None;
            let task = None;
            world.commit(RunCommand::FinishHook { run, error, task }.of(id));
        }
    }
}

fn running(world: &World, service: ServiceId) -> Vec<TaskId> {
    let tasks = world.state.tasks_of_service(service);
    let running = tasks.filter(|task| task.status.state == TaskState::Running);
    running.map(|task| task.id).collect()
}

fn id_of(world: &World, name: &str) -> ServiceId {
    world.state.service_named(name).expect("a service").id
}

#[test]
fn a_drain_waits_an_hour_for_a_run() {
    for mode in ["job=1", "global-job"] {
        let words = format!("{mode} schedule=@yearly constraint=zone:a");
        let mut world = cluster(&[("report", &words)]);
        let id = id_of(&world, "report");
        let at = world.now;
        run(
            &mut world,
            RunCommand::Start { due: None, at }.of(id),
            MOMENT,
        );
        let tasks = running(&world, id);
        assert_eq!(tasks.len(), 1, "{mode}");
        let command = drain(&world, 3);
        run(&mut world, command, Duration::from_mins(59));
        assert_eq!(running(&world, id), tasks, "{mode}");
        let state = &world.state;
        let node = node_id(3);
        let movable = drain_check::movable(state, node);
        let warned =
            drain_check::unplaceable_tasks(state, world.liveness(), world.now, node, &movable);
        assert_eq!(warned, [], "{mode}");
        assert_eq!(world.state.tasks_of_service(id).count(), 1, "{mode}");
        world.run_until(world.now + Duration::from_mins(2));
        let mut all = world.state.tasks_of_service(id);
        assert!(
            all.any(|task| task.id != tasks[0] || !task.is_active()),
            "{mode}"
        );
    }
}

#[test]
fn the_last_three_migrations_keep_their_tasks_until_the_service_is_removed() {
    let mut world = cluster(&[]);
    let command = create(&mut world, "web", "before-update");
    run(&mut world, command, MOMENT * 3);
    let id = id_of(&world, "web");
    for version in 2..=5 {
        let command = update(&world.state, "web", &format!("image=v{version}"));
        run(&mut world, command, MOMENT * 3);
    }
    let kept = runs::hooks(&world.state, id).flat_map(|job| world.state.tasks_of_service(job));
    let images: Vec<_> = kept
        .map(|task| task.template.spec.container.image.as_str())
        .collect();
    assert_eq!(images, ["v3", "v4", "v5"]);
    assert_eq!(world.state.services().count(), 1);
    let others = world.state.tasks().filter(|task| task.service_id != id);
    assert_eq!(others.count(), 3);
    run(&mut world, Command::RemoveService { id }, MOMENT * 3);
    assert_eq!(world.state.tasks().count(), 0);
}

#[test]
fn a_run_that_loses_a_task_has_failed_although_the_others_succeed() {
    type Event = fn(&mut World);
    let lose_node: Event = |world| world.cut(node_id(3));
    let scale_down: Event = |world| _ = world.commit(update(&world.state, "backup", "job=1"));
    let rows: [(&str, Event, RunResult); 4] = [
        ("global-job", |_| {}, RunResult::Succeeded),
        ("global-job", lose_node, RunResult::Failed),
        // Another node repeats the task.
        ("job=3", lose_node, RunResult::Succeeded),
        ("job=3", scale_down, RunResult::Failed),
    ];
    for (row, (mode, event, expected)) in rows.into_iter().enumerate() {
        let mut world = cluster(&[("backup", &format!("{mode} schedule=@yearly image=slow"))]);
        world
            .agents
            .images
            .entry("slow".to_owned())
            .or_default()
            .exit = Some((MOMENT * 6, 0));
        let id = id_of(&world, "backup");
        let at = world.now;
        run(
            &mut world,
            RunCommand::Start { due: None, at }.of(id),
            MOMENT,
        );
        event(&mut world);
        world.run_until(world.now + MOMENT * 30);
        let down = world.liveness().all_down().map(|(node, _)| node).collect();
        for command in runs::agenda(&world.state, &down, world.now).commands {
            world.commit(command);
        }
        let schedule = world.state.service(id).and_then(|job| job.schedule());
        assert_eq!(
            schedule.expect("a schedule").records[0].result,
            expected,
            "row {row}"
        );
    }
}
