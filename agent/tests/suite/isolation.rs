//! Tests of tasks that must not run while the managers cannot be reached, and of the mechanisms
//! that stop them.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use muster_agent::{
    clock::SystemClock,
    executor::{
        ContainerState, Executor,
        sim::{EngineState, Sim},
    },
    guard,
};
use muster_types::{
    assignment::Assignment,
    id::TaskId,
    isolation::OnIsolation,
    task_state::{
        DesiredState,
        TaskState::{Running, Shutdown},
    },
};
use tokio::time::{sleep, timeout};

use crate::fake::{
    Manager, TIMEOUT, assignment,
    node::{IDENTITY, Node, config},
    task,
};

fn sim() -> Arc<Sim> {
    Arc::new(Sim::new(IDENTITY))
}

/// Outlasts every test.
const LONG_LEASE_MS: u64 = 600_000;

async fn patient_manager() -> Manager {
    let manager = Manager::start().await;
    manager.grant_lease(LONG_LEASE_MS);
    manager
}

/// Gives the agent a lease of one second, and returns once the agent has recorded it.
async fn shorten_lease(manager: &Manager, dir: &Path) {
    let recorded = || -> u64 {
        let stamp = fs::read_to_string(dir.join("lease")).unwrap();
        stamp.split(' ').nth(2).expect("an expiry").parse().unwrap()
    };
    let long = recorded();
    manager.grant_lease(1_000);
    manager.close_sessions();
    let wait = async {
        while recorded() >= long {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, wait).await.expect("a shorter lease");
}

/// Returns task 1, which stops in isolation, and task 2, which keeps running.
fn stopping_and_kept() -> [Assignment; 2] {
    let mut stopping = assignment(1, &[]);
    Arc::make_mut(&mut stopping.template).spec.on_isolation = OnIsolation::Stop;
    [stopping, assignment(2, &[])]
}

async fn running(sim: &Sim) -> BTreeSet<TaskId> {
    let found = sim.list().await.unwrap();
    let running = found
        .into_iter()
        .filter(|found| matches!(found.state, ContainerState::Running { .. }));
    running.map(|found| found.task_id).collect()
}

async fn until_running(sim: &Sim, expected: &[TaskId]) {
    let expected: BTreeSet<TaskId> = expected.iter().copied().collect();
    let wait = async {
        while running(sim).await != expected {
            sleep(Duration::from_millis(5)).await;
        }
    };
    let waited = timeout(TIMEOUT, wait).await;
    assert!(
        waited.is_ok(),
        "expected {expected:?}, and it is {:?}",
        running(sim).await
    );
}

async fn both_run(sim: &Sim, manager: &Manager) {
    for assignment in stopping_and_kept() {
        let task = assignment.task_id;
        manager.assign(assignment);
        manager.until_state(task, Running).await;
    }
    assert_eq!(running(sim).await.len(), 2);
}

#[tokio::test]
async fn a_node_that_is_cut_off_stops_what_must_not_run_there_and_says_so_later() {
    let dir = tempfile::tempdir().unwrap();
    let sim = sim();
    let manager = patient_manager().await;
    let agent = Node::start(dir.path(), &sim, &manager).await;
    both_run(&sim, &manager).await;
    shorten_lease(&manager, dir.path()).await;
    manager.follow(&manager);
    until_running(&sim, &[task(2)]).await;
    manager.grant_lease(LONG_LEASE_MS);
    manager.lead();
    let status = manager.until_state(task(1), Shutdown).await;
    assert_eq!(
        status.message,
        "shut down: its node was cut off from the managers"
    );

    // The next attempt runs normally.
    manager.want(task(1), DesiredState::Remove);
    let mut again = stopping_and_kept()[0].clone();
    again.task_id = task(3);
    manager.assign(again);
    manager.until_state(task(3), Running).await;
    assert_eq!(running(&sim).await, [task(2), task(3)].into());
    agent.stop().await;
}

#[tokio::test]
async fn a_restart_within_the_lease_changes_nothing_and_one_after_it_stops_first() {
    let dir = tempfile::tempdir().unwrap();
    let sim = sim();
    let manager = patient_manager().await;
    let agent = Node::start(dir.path(), &sim, &manager).await;
    both_run(&sim, &manager).await;
    agent.kill().await;
    let agent = Node::start(dir.path(), &sim, &manager).await;
    manager.until_sessions(2).await;
    manager.clear();
    manager.close_sessions();
    manager.until_sessions(3).await;
    assert_eq!(running(&sim).await.len(), 2);
    assert_eq!(sim.starts().len(), 2);
    agent.kill().await;

    // The record of the lease is lost, and with it the right to run. The directory moves, because a write that
    // the killed agent has queued would create the record again.
    let moved = tempfile::tempdir().unwrap();
    let data = moved.path().join("data");
    fs::rename(dir.path(), &data).unwrap();
    fs::remove_file(data.join("lease")).unwrap();
    let agent = Node::start_with(config(&data, &sim, Vec::new())).await;
    until_running(&sim, &[task(2)]).await;
    agent.stop().await;
}

/// Makes writes fail as on a full disk, until it is dropped.
struct FullDisk {
    tasks: PathBuf,
    away: PathBuf,
}

impl FullDisk {
    fn of(dir: &Path) -> Self {
        let broken = Self {
            tasks: dir.join("tasks"),
            away: dir.join("away"),
        };
        fs::rename(&broken.tasks, &broken.away).unwrap();
        fs::write(&broken.tasks, "no directory").unwrap();
        broken
    }
}

impl Drop for FullDisk {
    fn drop(&mut self) {
        fs::remove_file(&self.tasks).unwrap();
        fs::rename(&self.away, &self.tasks).unwrap();
    }
}

/// The managers replace such a task when the lease is over, whatever the task is waiting for.
#[tokio::test]
async fn task_waiting_for_the_disk_at_lease_expiry_is_not_started() {
    let dir = tempfile::tempdir().unwrap();
    let sim = sim();
    let manager = patient_manager().await;
    let agent = Node::start(dir.path(), &sim, &manager).await;
    both_run(&sim, &manager).await;
    let disk = FullDisk::of(dir.path());
    let mut waits = stopping_and_kept()[0].clone();
    waits.task_id = task(3);
    manager.assign(waits);
    manager
        .until_described(|description| description.engine_unavailable.is_some())
        .await;
    shorten_lease(&manager, dir.path()).await;
    manager.follow(&manager);
    until_running(&sim, &[task(2)]).await;
    drop(disk);
    let file = dir.path().join("tasks").join(format!("{}.json", task(3)));
    timeout(TIMEOUT, async {
        while !file.exists() {
            sleep(Duration::from_millis(5)).await;
        }
    })
    .await
    .expect("it is written eventually");
    manager.grant_lease(LONG_LEASE_MS);
    manager.lead();
    manager.until_state(task(3), Shutdown).await;
    assert_eq!(sim.starts(), [task(1), task(2)]);
    agent.stop().await;
}

/// Lease outages from before a task was assigned do not stop it, even if the agent started during
/// one.
#[tokio::test]
async fn task_assigned_before_the_engine_responds_runs_once_it_does() {
    let dir = tempfile::tempdir().unwrap();
    let sim = sim();
    let manager = patient_manager().await;
    sim.set_engine(EngineState::Away);
    let agent = Node::start(dir.path(), &sim, &manager).await;
    manager.assign(stopping_and_kept()[0].clone());
    manager
        .until("a task that waits", |received| {
            received.hindered(task(1)).then_some(())
        })
        .await;
    sim.set_engine(EngineState::Up);
    manager.until_state(task(1), Running).await;
    agent.stop().await;
}

#[tokio::test]
async fn a_guard_stops_what_a_dead_agent_cannot() {
    let dir = tempfile::tempdir().unwrap();
    let sim = sim();
    let manager = patient_manager().await;
    let agent = Node::start(dir.path(), &sim, &manager).await;
    both_run(&sim, &manager).await;
    let executor: Arc<dyn Executor> = sim.clone();
    let path = dir.path().to_owned();
    let other = executor.clone();
    let guard =
        tokio::spawn(async move { guard::run(&path, executor, Arc::new(SystemClock)).await });
    // The guard has nothing to do while the agent is awake and in a session.
    shorten_lease(&manager, dir.path()).await;
    agent.kill().await;
    until_running(&sim, &[task(2)]).await;
    timeout(TIMEOUT, guard)
        .await
        .expect("nothing is left to guard")
        .unwrap()
        .unwrap();
    timeout(
        TIMEOUT,
        guard::run(&dir.path().join("none"), other, Arc::new(SystemClock)),
    )
    .await
    .expect("at once")
    .expect_err("there is no such directory");
}
