//! Services that `muster stop` has stopped.

use std::time::Duration;

use muster_core::{
    assign,
    command::{Command, RunCommand},
    services::{progress::Down, runs},
};
use muster_types::{
    cluster::ClusterSpec,
    runs::RunResult,
    service::{Service, ServiceSpec},
    task_state::TaskState,
};

use crate::{
    preview::{cluster, run, update},
    problems::TestCluster,
    world::World,
};

const MOMENT: Duration = Duration::from_secs(60);

fn service<'a>(world: &'a World, name: &str) -> &'a Service {
    world.state.service_named(name).expect("a service")
}

/// Changes the spec of a service, and lets the cluster follow.
pub(crate) fn edit(world: &mut World, name: &str, change: fn(&mut ServiceSpec)) {
    let before = service(world, name);
    let id = before.id;
    let version = before.version;
    let mut spec = Box::new(before.spec.clone());
    change(&mut spec);
    run(world, Command::UpdateService { id, version, spec }, MOMENT);
}

fn count(world: &World, name: &str, state: TaskState) -> usize {
    let tasks = world.state.tasks_of_service(service(world, name).id);
    tasks.filter(|task| task.status.state == state).count()
}

fn roll_back(world: &mut World, name: &str) {
    let before = service(world, name);
    let id = before.id;
    let version = before.version;
    run(world, Command::RollbackService { id, version }, MOMENT);
}

#[test]
fn a_stopped_service_keeps_its_last_tasks_is_no_problem_and_returns_at_its_scale() {
    for mode in ["replicas=3", "global"] {
        let mut cluster = TestCluster::after(&format!("service create web {mode}"));
        let world = cluster.world();
        world.run_until(world.now + MOMENT);
        edit(world, "web", ServiceSpec::stop);
        world.run_until(world.now + MOMENT * 10);
        assert_eq!(count(world, "web", TaskState::Running), 0, "{mode}");
        assert_eq!(count(world, "web", TaskState::Shutdown), 3, "{mode}");
        cluster.has(&[]);
        let world = cluster.world();
        edit(world, "web", ServiceSpec::start);
        assert_eq!(count(world, "web", TaskState::Running), 3, "{mode}");
    }
}

#[test]
fn the_timeout_of_a_stop_applies_to_that_stop_only() {
    let grace_periods = |world: &World, state: TaskState| -> Vec<Duration> {
        let tasks = world.state.tasks_of_service(service(world, "web").id);
        tasks
            .filter(|task| task.status.state == state)
            .map(|task| assign::assignment(&world.state, &ClusterSpec::default(), task))
            .map(|assignment| assignment.template.spec.container.stop_grace_period)
            .collect()
    };
    let mut world = cluster(&[("web", "image=v1")]);
    let own = grace_periods(&world, TaskState::Running);
    edit(&mut world, "web", |spec| spec.stop_within(Some(MOMENT)));
    assert_eq!(grace_periods(&world, TaskState::Shutdown), [MOMENT]);
    edit(&mut world, "web", ServiceSpec::start);
    assert_eq!(grace_periods(&world, TaskState::Running), own);
}

#[test]
fn a_stop_is_no_version_that_a_rollback_returns_to() {
    let mut world = cluster(&[("web", "image=v1")]);
    let command = update(&world.state, "web", "image=v2");
    run(&mut world, command, MOMENT);
    edit(&mut world, "web", ServiceSpec::stop);
    roll_back(&mut world, "web");
    assert_eq!(service(&world, "web").spec.task.container.image, "v1");
    assert_eq!(count(&world, "web", TaskState::Running), 0);
    edit(&mut world, "web", ServiceSpec::start);
    roll_back(&mut world, "web");
    assert_eq!(service(&world, "web").spec.task.container.image, "v2");
    assert_eq!(count(&world, "web", TaskState::Running), 1);
}

#[test]
fn a_stop_ends_the_run_of_a_job_and_its_due_times_leave_no_record() {
    let mut world = cluster(&[("report", "job=1 schedule=@hourly")]);
    let id = service(&world, "report").id;
    let at = world.now;
    run(
        &mut world,
        RunCommand::Start { due: None, at }.of(id),
        MOMENT,
    );
    edit(&mut world, "report", ServiceSpec::stop);
    for _ in 0..4 {
        for command in runs::agenda(&world.state, &Down::new(), world.now).commands {
            world.commit(command);
        }
        world.run_until(world.now + Duration::from_hours(1));
    }
    let schedule = service(&world, "report").schedule().expect("a schedule");
    let results: Vec<_> = schedule.records.iter().map(|run| run.result).collect();
    assert_eq!(results, [RunResult::Stopped]);
}
