//! Tests of the sessions between an agent and its manager.

use std::{
    fs,
    net::{TcpListener, TcpStream},
    sync::Arc,
    time::Duration,
};

use muster_agent::executor::{
    ContainerState, Executor,
    sim::{EngineState, Sim},
};
use muster_proto::v1::{self, NodeDescription};
use muster_types::{
    assignment::IngressService,
    endpoint::{PortConfig, Protocol, PublishMode},
    id::{NodeId, ServiceId},
    task_state::{
        DesiredState,
        TaskState::{Failed, Preparing, Running, Shutdown},
    },
};
use tempfile::TempDir;
use tokio::time::{Instant, timeout};

use crate::fake::{
    Manager, TIMEOUT, assignment,
    node::{IDENTITY, Node, config},
    task,
};

fn sim() -> Arc<Sim> {
    Arc::new(Sim::new(IDENTITY))
}

/// Returns what an agent needs to start: its directory, its engine and a manager.
async fn environment() -> (TempDir, Arc<Sim>, Manager) {
    (tempfile::tempdir().unwrap(), sim(), Manager::start().await)
}

async fn running(sim: &Sim) -> usize {
    let found = sim.list().await.unwrap();
    found
        .iter()
        .filter(|found| matches!(found.state, ContainerState::Running { .. }))
        .count()
}

#[tokio::test]
async fn a_task_comes_and_goes() {
    let (dir, sim, manager) = environment().await;
    let agent = Node::start(dir.path(), &sim, &manager).await;
    manager.assign(assignment(1, &["MUSTER_SIM_LOG=hello"]));
    manager.until_state(task(1), Running).await;

    manager.open_log(task(1));
    let chunks = manager.until_log_end().await;
    let lines: Vec<_> = chunks
        .iter()
        .flat_map(|chunk| &chunk.lines)
        .map(|line| line.text.clone())
        .collect();
    assert!(lines.contains(&b"hello\n".to_vec()), "{lines:?}");

    manager.want(task(1), DesiredState::Shutdown);
    manager.until_state(task(1), Shutdown).await;
    manager.want(task(1), DesiredState::Remove);
    manager.until_removed(task(1)).await;
    assert_eq!(sim.list().await.unwrap(), []);
    manager.forget(task(1));
    let file = dir.path().join("tasks").join(format!("{}.json", task(1)));
    timeout(TIMEOUT, async {
        while file.exists() {
            tokio::task::yield_now().await;
        }
    })
    .await
    .expect("a forgotten task is still on disk");
    agent.stop().await;
}

/// A new restart policy and a new stop grace period apply to the running container, also after a
/// restart of the agent. If the engine itself stops the container, the stop grace period from the
/// container's creation applies.
#[tokio::test]
async fn new_settings_reach_a_task_that_runs() {
    let (dir, sim, manager) = environment().await;
    let agent = Node::start(dir.path(), &sim, &manager).await;
    let mut assigned = assignment(1, &["MUSTER_SIM_STOP_MS=1"]);
    manager.assign(assigned.clone());
    manager.until_state(task(1), Running).await;

    Arc::make_mut(&mut assigned.template)
        .spec
        .container
        .stop_grace_period = Duration::from_secs(77);
    manager.assign(assigned);
    let file = dir.path().join("tasks").join(format!("{}.json", task(1)));
    timeout(TIMEOUT, async {
        while !fs::read_to_string(&file)
            .unwrap_or_default()
            .contains(r#""secs":77"#)
        {
            tokio::task::yield_now().await;
        }
    })
    .await
    .expect("the new settings are not kept");
    assert_eq!(
        (running(&sim).await, sim.starts()),
        (1, vec![task(1)]),
        "the container runs on"
    );
    agent.stop().await;
}

#[tokio::test]
async fn a_session_outlasts_the_silence_of_a_manager_that_has_named_a_grace() {
    let (dir, sim, manager) = environment().await;
    manager.grant_grace(60_000);
    manager.fall_silent(true);
    let agent = Node::start(dir.path(), &sim, &manager).await;
    manager.until_more_heartbeats(1).await;
    let sessions = manager.sessions();
    // These take two leases.
    manager.until_more_heartbeats(20).await;
    assert_eq!(manager.sessions(), sessions);
    agent.stop().await;
}

#[tokio::test]
async fn lost_session_changes_nothing_and_missed_reports_are_sent() {
    let (dir, sim, manager) = environment().await;
    manager.grant_lease(10_000);
    let agent = Node::start(dir.path(), &sim, &manager).await;
    manager.assign(assignment(1, &[]));
    manager.assign(assignment(2, &["MUSTER_SIM_PREPARE_MS=1"]));
    manager.until_state(task(1), Running).await;
    manager.until_state(task(2), Running).await;

    // The manager is silent for half of the lease, so the agent gives up the session and opens
    // another.
    manager.fall_silent(true);
    manager.want(task(2), DesiredState::Shutdown);
    manager.until_sessions(2).await;
    manager.fall_silent(false);
    manager.close_sessions();
    manager.until_state(task(2), Shutdown).await;
    assert_eq!(sim.starts().len(), 2);
    assert_eq!(running(&sim).await, 1);
    agent.stop().await;
}

#[tokio::test]
async fn a_manager_whose_state_went_back_learns_that_a_task_has_ended() {
    let (dir, sim, manager) = environment().await;
    let agent = Node::start(dir.path(), &sim, &manager).await;
    manager.assign(assignment(1, &[]));
    manager.until_state(task(1), Running).await;
    manager.want(task(1), DesiredState::Shutdown);
    manager.until_state(task(1), Shutdown).await;
    // The acknowledgement of the report reaches the agent meanwhile.
    manager.until_more_heartbeats(2).await;

    manager.want(task(1), DesiredState::Running);
    manager.clear();
    manager.close_sessions();
    manager.until_state(task(1), Shutdown).await;
    assert_eq!(sim.starts(), [task(1)]);
    agent.stop().await;
}

#[tokio::test]
async fn a_node_whose_disk_went_back_reports_the_end_of_a_task_that_it_does_not_know() {
    let (dir, sim, manager) = environment().await;
    manager.assign(assignment(1, &[]));
    manager.count_as_running(task(1));
    manager.assign(assignment(2, &[]));
    let agent = Node::start(dir.path(), &sim, &manager).await;
    manager.until_state(task(1), Shutdown).await;
    manager.until_state(task(2), Running).await;
    assert_eq!(sim.starts(), [task(2)]);
    agent.stop().await;
}

#[tokio::test]
async fn a_restart_of_the_agent_takes_up_what_runs() {
    let (dir, sim, manager) = environment().await;
    let agent = Node::start(dir.path(), &sim, &manager).await;
    for number in 1..=3 {
        manager.assign(assignment(number, &[]));
    }
    for number in 1..=3 {
        manager.until_state(task(number), Running).await;
    }
    agent.stop().await;
    assert_eq!(running(&sim).await, 3);

    // In the meantime, one task is removed permanently, and one record is damaged.
    manager.lose(task(2));
    manager.clear();
    fs::write(
        dir.path().join("tasks").join(format!("{}.json", task(3))),
        "half a rec",
    )
    .unwrap();
    let agent = Node::start(dir.path(), &sim, &manager).await;
    manager.until_state(task(1), Running).await;
    manager.until_state(task(3), Running).await;
    timeout(TIMEOUT, async {
        while sim.list().await.unwrap().len() > 2 {
            tokio::task::yield_now().await;
        }
    })
    .await
    .expect("a container that is not assigned stays");
    assert_eq!(sim.starts().len(), 3, "nothing was started again");
    assert_eq!(running(&sim).await, 2);
    agent.stop().await;
}

#[tokio::test]
async fn a_container_without_a_record_runs_on_until_managers_say_that_nobody_wants_it() {
    let (dir, sim, manager) = environment().await;
    let agent = Node::start(dir.path(), &sim, &manager).await;
    manager.assign(assignment(1, &[]));
    manager.until_state(task(1), Running).await;
    agent.stop().await;
    fs::remove_file(dir.path().join("tasks").join(format!("{}.json", task(1)))).unwrap();
    manager.lose(task(1));
    manager.fall_silent(true);
    let sessions = manager.sessions();
    let agent = Node::start(dir.path(), &sim, &manager).await;
    manager.until_sessions(sessions + 2).await;
    assert_eq!(running(&sim).await, 1, "no manager has spoken yet");
    manager.fall_silent(false);
    manager.close_sessions();
    timeout(TIMEOUT, async {
        while !sim.list().await.unwrap().is_empty() {
            tokio::task::yield_now().await;
        }
    })
    .await
    .expect("a container that is not assigned stays");
    agent.stop().await;
}

#[tokio::test]
async fn engine_health_is_reported_at_once_and_leaving_removes_everything() {
    let (dir, sim, manager) = environment().await;
    sim.set_engine(EngineState::Away);
    let agent = Node::start(dir.path(), &sim, &manager).await;
    manager
        .until_described(|description| description.engine_unavailable.is_some())
        .await;
    sim.set_engine(EngineState::Up);
    manager
        .until_described(|description| description.engine_unavailable.is_none())
        .await;
    for number in 1..=3 {
        manager.assign(assignment(number, &[]));
    }
    for number in 1..=3 {
        manager.until_state(task(number), Running).await;
    }
    assert_eq!(agent.handle.remove_everything().await.unwrap(), 3);
    assert_eq!(sim.list().await.unwrap(), []);
    agent.stop().await;
    assert_eq!(fs::read_dir(dir.path().join("tasks")).unwrap().count(), 0);
}

#[tokio::test]
async fn an_agent_goes_to_the_leader_that_it_is_sent_to_and_remembers_all_managers() {
    let dir = tempfile::tempdir().unwrap();
    let sim = sim();
    let first = Manager::start().await;
    let second = Manager::start().await;
    let third = Manager::start().await;
    first.follow(&second);
    second.name_managers(&[&first, &second]);
    let agent = Node::start(dir.path(), &sim, &first).await;
    second.until_sessions(1).await;
    let mut orders = agent.handle.orders();
    let named = |list: &[&Manager]| {
        list.iter()
            .map(|manager| manager.address.to_string())
            .collect::<Vec<_>>()
    };
    let expected = named(&[&second, &third]);
    second.name_managers(&[&second, &third]);
    let received = orders.wait_for(|orders| {
        orders
            .as_ref()
            .is_some_and(|orders| orders.managers == expected)
    });
    timeout(TIMEOUT, received).await.expect("reported").unwrap();
    let gone = NodeId::from_bits(77);
    second.remove_node(gone);
    let mut removed = agent.handle.removed();
    let received = removed.wait_for(|removed| removed.contains(&gone));
    timeout(TIMEOUT, received).await.expect("reported").unwrap();
    third.remove_node(gone);
    second.follow(&third);
    third.until_sessions(1).await;
    agent.stop().await;

    // After a restart, the agent knows the managers from its disk. The manager that it was
    // configured with is not available.
    first.follow(&first);
    let before = third.sessions();
    let agent = Node::start_with(config(dir.path(), &sim, Vec::new())).await;
    assert!(
        agent.handle.removed().borrow().contains(&gone),
        "before anybody has spoken"
    );
    third.until_sessions(before + 1).await;
    agent.stop().await;
}

#[tokio::test]
async fn a_manager_of_an_earlier_incarnation_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let sim = sim();
    let recovered = Manager::start().await;
    let left_behind = Manager::start().await;
    recovered.belong_to(2);
    left_behind.belong_to(1);
    let agent = Node::start(dir.path(), &sim, &recovered).await;
    recovered.assign(assignment(1, &[]));
    recovered.until_state(task(1), Running).await;
    agent.stop().await;

    // This manager knows of no task, and would have the container removed.
    let agent = Node::start(dir.path(), &sim, &left_behind).await;
    left_behind.until_sessions(3).await;
    assert_eq!(running(&sim).await, 1);
    assert_eq!(left_behind.reports(), 0);
    left_behind.belong_to(3);
    left_behind.assign(assignment(1, &[]));
    left_behind.until_state(task(1), Running).await;
    agent.stop().await;
}

#[tokio::test]
async fn calling_manager_is_tried_unless_left_behind() {
    let dir = tempfile::tempdir().unwrap();
    let sim = sim();
    let former = Manager::start().await;
    let left_behind = Manager::start().await;
    let restored = Manager::start().await;
    former.belong_to(2);
    left_behind.belong_to(1);
    restored.belong_to(3);
    let agent = Node::start(dir.path(), &sim, &former).await;
    former.assign(assignment(1, &[]));
    former.until_state(task(1), Running).await;

    // The former manager still accepts connections from the node, but the node rejects a session
    // with it.
    former.belong_to(1);
    former.close_sessions();
    let call = |manager: &Manager, incarnation| {
        agent
            .handle
            .called(incarnation, vec![manager.address.to_string()])
    };
    call(&left_behind, 1).expect_err("it is of an earlier incarnation");
    restored.assign(assignment(1, &[]));
    restored.assign(assignment(2, &[]));
    // The node ignores calls while it has a session, so the call is repeated. Further calls with
    // the same managers have no effect.
    let calls = async {
        loop {
            call(&restored, 3).unwrap();
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        () = restored.until_sessions(1) => {}
        () = calls => {}
    }
    restored.until_state(task(2), Running).await;
    assert_eq!(
        (
            left_behind.sessions(),
            sim.starts().len(),
            running(&sim).await
        ),
        (0, 2, 2)
    );
    agent.stop().await;
}

#[tokio::test]
async fn images_that_take_long_to_fetch_hold_up_no_other_task() {
    let (dir, sim, manager) = environment().await;
    let agent = Node::start(dir.path(), &sim, &manager).await;
    for number in 1..=12 {
        manager.assign(assignment(number, &["MUSTER_SIM_FETCH_MS=3600000"]));
        manager.until_state(task(number), Preparing).await;
    }
    manager.assign(assignment(13, &[]));
    manager.until_state(task(13), Running).await;
    agent.stop().await;
}

#[tokio::test]
async fn crash_loop_costs_one_message_a_second_and_reports_every_exit() {
    let (dir, sim, manager) = environment().await;
    let agent = Node::start(dir.path(), &sim, &manager).await;
    let begin = Instant::now();
    let crash = ["MUSTER_SIM_EXIT=3@10", "MUSTER_SIM_LOG=no database"];
    manager.assign(assignment(1, &crash));
    manager.until_state(task(1), Failed).await;
    let of_the_first = manager.messages();
    for attempt in 2..=4 {
        // The restart delay is over long before the exit of the previous attempt is reported.
        manager.assign(assignment(attempt, &crash));
        let failed = manager.until_state(task(attempt), Failed).await;
        assert_eq!(failed.exit_code, Some(3));
        assert!(
            failed
                .evidence
                .is_some_and(|evidence| evidence.log_tail.contains(&"no database".to_owned()))
        );
    }
    let is_one_a_second = || {
        let looped = manager.messages() - of_the_first;
        let elapsed = begin.elapsed();
        assert!(
            (1..=elapsed.as_secs()).contains(&looped),
            "{looped} messages in {elapsed:?}"
        );
    };
    is_one_a_second();

    // A session that breaks off does not cost another message either. Reports that it did not
    // confirm are sent with the others.
    for attempt in 5..=7 {
        manager.assign(assignment(attempt, &crash));
        manager.close_sessions();
        assert_eq!(
            manager.until_state(task(attempt), Failed).await.exit_code,
            Some(3)
        );
    }
    is_one_a_second();
    agent.stop().await;
}

fn is_hindered(description: &NodeDescription) -> bool {
    description
        .engine_unavailable
        .as_ref()
        .is_some_and(|why| why.contains("is writable and has space left"))
}

fn published(port: u16) -> IngressService {
    let port = PortConfig {
        protocol: Protocol::Tcp,
        target: 8000,
        published: port,
        mode: PublishMode::Ingress,
        host_ip: None,
    };
    IngressService {
        service_id: ServiceId::from_bits(1),
        ports: vec![port],
        backends: Vec::new(),
        is_primary: false,
    }
}

#[tokio::test]
async fn occupied_port_is_reported_until_it_is_free() {
    let (dir, sim, manager) = environment().await;
    let holder = TcpListener::bind(muster_lab::reserve_address()).unwrap();
    let port = holder.local_addr().unwrap().port();
    manager.list(vec![published(port)]);
    let agent = Node::start(dir.path(), &sim, &manager).await;
    let closed = v1::ClosedPort {
        protocol: v1::Protocol::Tcp.into(),
        port: port.into(),
        error: None,
    };
    manager
        .until("the closed port", |received| {
            (received.closed_ports == [closed.clone()]).then_some(())
        })
        .await;
    // The next session begins with the closed port.
    let sessions = manager.sessions();
    manager.close_sessions();
    manager.until_sessions(sessions + 1).await;
    manager
        .until("the closed port again", |received| {
            (received.closed_ports == [closed.clone()]).then_some(())
        })
        .await;
    drop(holder);
    manager
        .until("an open port", |received| {
            received.closed_ports.is_empty().then_some(())
        })
        .await;
    agent.stop().await;
}

/// Every write fails, as on a full disk.
/// Waits until the agent has one more message with assignments so that the next change comes in a
/// message of its own.
async fn sent(manager: &Manager, change: impl FnOnce()) {
    let before = manager
        .until("a count", |received| Some(received.sent))
        .await;
    change();
    manager
        .until("a message", |received| {
            (received.sent > before).then_some(())
        })
        .await;
}

/// A disk that hangs stops the roster, once more changes wait for the disk than its queue holds.
#[test]
fn a_roster_that_falls_behind_costs_neither_the_session_nor_a_task() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime
        .enable_all()
        .max_blocking_threads(1)
        .build()
        .unwrap();
    runtime.block_on(fall_behind());
}

async fn fall_behind() {
    const WRITES: std::ops::Range<u128> = 2..400;
    const LATER: std::ops::Range<u128> = 1_000..1_080;
    let (dir, sim, manager) = environment().await;
    manager.grant_lease(10_000);
    let agent = Node::start(dir.path(), &sim, &manager).await;
    manager.until_sessions(1).await;
    // Each write waits for the only blocking thread, until `hanging` is dropped.
    let (hanging, released) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || released.recv());

    sent(&manager, || manager.assign(assignment(1, &[]))).await;
    let port = muster_lab::reserve_address();
    for number in WRITES {
        manager.assign(assignment(number, &[]));
    }
    manager.list(vec![published(port.port())]);
    timeout(TIMEOUT, async {
        while TcpStream::connect(port).is_err() {
            tokio::task::yield_now().await;
        }
    })
    .await
    .expect("the roster has taken the tasks in");
    WRITES.for_each(|number| manager.forget(task(number)));
    for number in LATER {
        sent(&manager, || manager.assign(assignment(number, &[]))).await;
        assert_eq!(manager.sessions(), 1);
    }
    // Longer than the agent waits for a manager that does not respond.
    manager.until_more_heartbeats(60).await;
    assert_eq!(manager.sessions(), 1);
    assert_eq!(sim.starts(), []);

    drop(hanging);
    for number in LATER.chain([1]) {
        manager.until_state(task(number), Running).await;
    }
    assert_eq!(manager.sessions(), 1);
    agent.stop().await;
}

#[tokio::test]
async fn hung_disk_blocks_no_stop_and_no_list() {
    let (dir, sim, manager) = environment().await;
    let agent = Node::start(dir.path(), &sim, &manager).await;
    manager.assign(assignment(1, &[]));
    manager.assign(assignment(2, &[]));
    manager.until_state(task(2), Running).await;
    manager.until_state(task(1), Running).await;
    let tasks = dir.path().join("tasks");
    let away = dir.path().join("away");
    fs::rename(&tasks, &away).unwrap();
    fs::write(&tasks, "no directory").unwrap();

    manager.assign(assignment(3, &[]));
    manager.until_described(is_hindered).await;
    manager.want(task(1), DesiredState::Shutdown);
    let port = muster_lab::reserve_address();
    manager.list(vec![published(port.port())]);
    manager.until_state(task(1), Shutdown).await;
    manager.forget(task(2));
    timeout(TIMEOUT, async {
        while running(&sim).await > 0 || TcpStream::connect(port).is_err() {
            tokio::task::yield_now().await;
        }
    })
    .await
    .expect("a list that is not applied, or a container that is not assigned");
    assert_eq!(
        manager.times_reported(task(3), Running),
        0,
        "it is not on the disk"
    );

    // Forgotten tasks stop waiting for the disk, whether they were about to start or to finish. No
    // manager would learn of them when there is space again.
    manager.forget(task(3));
    manager.forget(task(1));
    manager
        .until_described(|description| !is_hindered(description))
        .await;
    manager.assign(assignment(4, &[]));
    manager.until_described(is_hindered).await;

    fs::remove_file(&tasks).unwrap();
    fs::rename(&away, &tasks).unwrap();
    manager.until_state(task(4), Running).await;
    manager
        .until_described(|description| !is_hindered(description))
        .await;
    agent.stop().await;
}
