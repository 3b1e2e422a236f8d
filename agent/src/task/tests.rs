//! Whole lives of tasks with simulated containers, on a paused clock.

mod isolated;

use std::{io, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use muster_types::{
    assignment::Assignment,
    health::{HealthCheck, HealthPolicy, Probe},
    id::{ClusterId, NodeId, ServiceId, TaskId},
    restart::RestartCondition,
    task::{Evidence, Slot, TaskStatus},
    task_state::{
        DesiredState,
        TaskState::{self, Complete, Failed, Rejected, Running, Shutdown},
    },
    time::Timestamp,
};
use proptest::prelude::*;
use tokio::{
    sync::watch,
    task::{JoinHandle, JoinSet},
    time::{Instant, sleep, timeout},
};

use super::{
    actor::{Actor, ActorOrigin},
    context::Context,
    fixture,
    order::TaskOrder,
};
use crate::{
    clock::Clock,
    dial::{DialNode, IdleGrace, Stream},
    executor::{
        Executor, FoundContainer, Identity,
        sim::{EngineState, Sim},
    },
    files::Files,
    ingress::{self, Ingress},
    isolation::Isolation,
    networks::{NetworkList, Networks},
    store,
};

const NODE: NodeId = NodeId::from_bits(1);

#[derive(Debug)]
struct NoOtherNodes;

impl DialNode for NoOtherNodes {
    fn node(
        &self,
        _node: NodeId,
        _address: &str,
        _grace: IdleGrace,
    ) -> BoxFuture<'static, io::Result<Stream>> {
        Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) })
    }
}

/// Longer than anything in these tests takes, in paused time.
const TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug)]
struct PausedClock(Instant);

impl Clock for PausedClock {
    fn now(&self) -> Timestamp {
        Timestamp::from_millis(u64::try_from(self.0.elapsed().as_millis()).unwrap())
    }

    fn since_boot(&self) -> Duration {
        self.0.elapsed()
    }
}

/// One task at work, and everything that it reported.
struct TaskHarness {
    sim: Arc<Sim>,
    context: Arc<Context>,
    order: watch::Sender<TaskOrder>,
    reported: watch::Receiver<Vec<TaskStatus>>,
    /// Number of reports that earlier waits have passed.
    seen: usize,
    actor: JoinHandle<TaskId>,
    _parts: JoinSet<()>,
    _dir: tempfile::TempDir,
}

fn assignment(env: &[&str], change: impl FnOnce(&mut Assignment)) -> Arc<Assignment> {
    let mut assignment = (*fixture::assignment(1)).clone();
    let mut template = (*assignment.template).clone();
    template.spec.container.env = env.iter().map(|entry| (*entry).to_owned()).collect();
    assignment.template = Arc::new(template);
    change(&mut assignment);
    Arc::new(assignment)
}

fn with_check(retries: u32) -> impl FnOnce(&mut Assignment) {
    move |assignment| {
        let mut template = (*assignment.template).clone();
        template.spec.container.health = HealthPolicy::Check(HealthCheck {
            probe: Probe::Command {
                argv: vec!["check".to_owned()],
                shell: false,
            },
            interval: Duration::from_secs(2),
            timeout: Duration::from_secs(1),
            retries,
            start_period: Duration::ZERO,
        });
        assignment.template = Arc::new(template);
    }
}

fn sim() -> Arc<Sim> {
    Arc::new(Sim::new(Identity {
        cluster_id: ClusterId::from_bits(1),
        node_id: NODE,
    }))
}

impl TaskHarness {
    fn new(assignment: Arc<Assignment>) -> Self {
        Self::with(sim(), assignment, ActorOrigin::New, Some(Vec::new()))
    }

    fn with(
        sim: Arc<Sim>,
        assignment: Arc<Assignment>,
        beginning: ActorOrigin,
        census: Option<Vec<FoundContainer>>,
    ) -> Self {
        let clock = Arc::new(PausedClock(Instant::now()));
        let isolation = Isolation::new(clock.clone(), None);
        let order = TaskOrder {
            assignment,
            ordered_after: None,
            forget: false,
        };
        Self::begin(sim, order, beginning, census, clock, isolation)
    }

    fn begin(
        sim: Arc<Sim>,
        order: TaskOrder,
        beginning: ActorOrigin,
        census: Option<Vec<FoundContainer>>,
        clock: Arc<PausedClock>,
        isolation: Isolation,
    ) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (store, writer, _) = store::open(dir.path()).unwrap();
        let mut parts = JoinSet::new();
        parts.spawn(writer.run());
        let ingress = Ingress::new(ingress::Config {
            node: NODE,
            dial: Arc::new(NoOtherNodes),
            ips: vec![[127, 0, 0, 1].into()],
            removed_nodes: watch::Sender::default().subscribe(),
            process: None,
        })
        .handle();
        let census = watch::channel(census.map(Arc::new)).1;
        let context = Arc::new(Context::new(
            sim.clone(),
            ingress,
            store,
            clock,
            census,
            isolation,
            (
                Networks::new(NODE, NetworkList::default(), None),
                Files::new(dir.path().join("files")),
                crate::ApiSockets::default(),
                store::kept::open(dir.path(), "images.json").unwrap().0,
                dir.path().join("host-volumes"),
            ),
        ));
        let (order, orders) = watch::channel(order);
        let actor = tokio::spawn(Actor::new(context.clone(), orders, beginning).run());
        let (sender, reported) = watch::channel(Vec::new());
        let outbox = context.outbox.clone();
        parts.spawn(async move {
            let mut sequence = 0;
            loop {
                outbox.filled().await;
                sequence += 1;
                let statuses = outbox
                    .everything(sequence)
                    .into_iter()
                    .map(|report| report.status);
                sender.send_modify(|reported| reported.extend(statuses));
            }
        });
        Self {
            sim,
            context,
            order,
            reported,
            seen: 0,
            actor,
            _parts: parts,
            _dir: dir,
        }
    }

    fn want(&self, desired: DesiredState) {
        self.order
            .send_modify(|order| Arc::make_mut(&mut order.assignment).desired = desired);
    }

    fn forget(&self) {
        self.order.send_modify(|order| order.forget = true);
    }

    /// Returns the first matching status after those that earlier waits have passed.
    async fn until(&mut self, reached: impl Fn(&TaskStatus) -> bool) -> TaskStatus {
        let mut reported = self.reported.clone();
        let place = |reported: &Vec<TaskStatus>| reported.iter().skip(self.seen).position(&reached);
        let Ok(found) = timeout(
            TIMEOUT,
            reported.wait_for(|reported| place(reported).is_some()),
        )
        .await
        else {
            panic!("{:#?}", self.reported.borrow());
        };
        let found = found.unwrap();
        self.seen += place(&found).unwrap() + 1;
        found[self.seen - 1].clone()
    }

    async fn until_state(&mut self, state: TaskState) -> TaskStatus {
        self.until(|status| status.state == state).await
    }

    async fn finished(self) {
        self.forget();
        timeout(TIMEOUT, self.actor)
            .await
            .expect("the actor does not exit")
            .unwrap();
        assert_eq!(self.sim.list().await.unwrap(), [], "containers are left");
    }
}

#[tokio::test(start_paused = true)]
async fn a_step_that_hangs_misses_its_deadline_and_a_slow_pull_does_not() {
    for (script, is_stalled) in [
        ("MUSTER_SIM_FETCH_MS=500000", false),
        ("MUSTER_SIM_PREPARE_MS=500000", true),
        ("MUSTER_SIM_START_MS=500000", true),
    ] {
        let bench = TaskHarness::new(assignment(&[script], |_| {}));
        tokio::time::sleep(super::deadlines::SHORT_STEP * 2).await;
        let missed = bench.context.deadlines.missed();
        assert_eq!(!missed.is_empty(), is_stalled, "{script}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_whole_life() {
    let mut bench = TaskHarness::new(assignment(&["MUSTER_SIM_START_MS=250"], |a| {
        a.desired = DesiredState::Ready
    }));
    let ready = bench.until_state(TaskState::Ready).await;
    assert_eq!(
        (ready.container_id.is_some(), bench.sim.starts().len()),
        (true, 0)
    );
    bench.want(DesiredState::Running);
    let running = bench.until_state(Running).await;
    assert_eq!(running.running_at, Some(running.at));
    bench.want(DesiredState::Shutdown);
    let shut = bench.until_state(Shutdown).await;
    assert_eq!(
        (shut.exit_code, shut.removed, shut.running_at),
        (Some(0), false, running.running_at)
    );
    bench.want(DesiredState::Remove);
    bench.until(|status| status.removed).await;
    bench.finished().await;
}

#[tokio::test(start_paused = true)]
async fn process_exits_by_itself() {
    for (how, state, error) in [
        ("3@100", Failed, Some("exit code 3")),
        ("0@100", Complete, None),
        (
            "oom@100",
            Failed,
            Some("killed: out of memory (limit 64MiB)"),
        ),
    ] {
        let exit = format!("MUSTER_SIM_EXIT={how}");
        let mut bench =
            TaskHarness::new(assignment(&[&exit, "MUSTER_SIM_LOG=about to end"], |_| {}));
        let finished = bench.until(|status| status.state.is_final()).await;
        assert_eq!((finished.state, finished.error.as_deref()), (state, error));
        let evidence = finished.evidence.expect("nobody requested the exit");
        assert!(
            evidence.log_tail.contains(&"about to end".to_owned()),
            "{evidence:?}"
        );
        assert_eq!(evidence.oom_killed, how.starts_with("oom"));
        assert_eq!(
            finished.exit_code.is_some_and(|code| code == 0),
            state == Complete
        );
        bench.finished().await;
    }
}

/// Returns whether the slot is in a crash loop after a task that exits this way, and the evidence
/// that was kept.
async fn after_exit(
    how: &str,
    condition: RestartCondition,
    is_in_loop: bool,
) -> (bool, Option<Evidence>) {
    let env = [
        format!("MUSTER_SIM_EXIT={how}"),
        "MUSTER_SIM_LOG=about to end".to_owned(),
    ];
    let mut bench = TaskHarness::new(assignment(
        &env.each_ref().map(String::as_str),
        |assignment| {
            Arc::make_mut(&mut assignment.template)
                .spec
                .restart
                .condition = condition;
        },
    ));
    let place = (ServiceId::from_bits(1), Slot::Number(1));
    let outbox = bench.context.outbox.clone();
    if is_in_loop {
        outbox.crashed(place);
    }
    let finished = bench.until(|status| status.state.is_final()).await;
    bench.finished().await;
    (
        outbox.is_in_loop(place),
        finished.evidence.map(|evidence| *evidence),
    )
}

#[tokio::test(start_paused = true)]
async fn a_successful_exit_is_a_failure_only_with_restart_condition_any() {
    let (is_in_loop, evidence) = after_exit("0@100", RestartCondition::Any, false).await;
    assert!(is_in_loop && evidence.is_some());
    for condition in [RestartCondition::OnFailure, RestartCondition::None] {
        assert_eq!(
            after_exit("0@100", condition, false).await,
            (false, None),
            "{condition}"
        );
        let (is_in_loop, evidence) = after_exit("3@100", condition, false).await;
        assert!(is_in_loop && evidence.is_some(), "{condition}");
    }
}

#[tokio::test(start_paused = true)]
async fn stable_run_clears_a_crash_loop() {
    let is_in_loop = async |how, before| after_exit(how, RestartCondition::Any, before).await.0;
    assert!(is_in_loop("3@59000", false).await);
    assert!(!is_in_loop("3@60100", false).await);
    assert!(!is_in_loop("3@60100", true).await);
    assert!(!is_in_loop("0@60100", true).await);
}

#[tokio::test(start_paused = true)]
async fn a_task_that_can_never_start_is_rejected() {
    let mut bench = TaskHarness::new(assignment(
        &["MUSTER_SIM_PREPARE_ERROR=no such image"],
        |_| {},
    ));
    let rejected = bench.until(|status| status.removed).await;
    assert_eq!(
        (rejected.state, rejected.error.as_deref()),
        (Rejected, Some("no such image"))
    );
    bench.finished().await;

    let mut bench = TaskHarness::new(assignment(
        &["MUSTER_SIM_START_ERROR=no such command"],
        |_| {},
    ));
    let rejected = bench.until_state(Rejected).await;
    assert_eq!(
        (rejected.removed, rejected.error.as_deref()),
        (false, Some("no such command"))
    );
    bench.finished().await;
}

#[tokio::test(start_paused = true)]
async fn running_means_ready_and_is_noticed_soon() {
    let env = ["MUSTER_SIM_HEALTH=pass@3200"];
    let mut bench = TaskHarness::new(assignment(&env, with_check(3)));
    let running = bench.until_state(Running).await;
    assert!(
        (3_200..3_800).contains(&running.at.millis()),
        "{}",
        running.at.millis()
    );
    bench.finished().await;
}

#[tokio::test(start_paused = true)]
async fn a_task_that_is_ready_early_is_found_early() {
    let env = ["MUSTER_SIM_HEALTH=pass@120"];
    let mut bench = TaskHarness::new(assignment(&env, with_check(1)));
    let running = bench.until_state(Running).await;
    assert!(
        (120..300).contains(&running.at.millis()),
        "{}",
        running.at.millis()
    );
    bench.finished().await;
}

#[tokio::test(start_paused = true)]
async fn a_task_that_never_passes_fails_with_what_its_check_said() {
    let mut bench = TaskHarness::new(assignment(&["MUSTER_SIM_HEALTH=fail"], with_check(2)));
    let failed = bench.until_state(Failed).await;
    assert!(
        failed.at.millis() >= 4_000,
        "two intervals: {}",
        failed.at.millis()
    );
    assert_eq!(
        failed.error.as_deref(),
        Some("unhealthy: health command exited with code 1: check fails as scripted")
    );
    assert!(
        failed
            .evidence
            .unwrap()
            .health
            .unwrap()
            .contains("fails as scripted")
    );
    assert_eq!(failed.running_at, None);
    bench.finished().await;
}

#[tokio::test(start_paused = true)]
async fn a_task_that_becomes_unhealthy_fails() {
    let mut bench = TaskHarness::new(assignment(&["MUSTER_SIM_HEALTH=fail@5000"], with_check(2)));
    bench.until_state(Running).await;
    bench
        .until(|status| {
            status
                .error
                .as_ref()
                .is_some_and(|e| e.starts_with("health check failed 1 of 2"))
        })
        .await;
    let failed = bench.until_state(Failed).await;
    assert!(failed.running_at.is_some() && failed.error.unwrap().starts_with("unhealthy: "));
    bench.finished().await;
}

/// Creates a task whose image has a HEALTHCHECK with Docker's own timing.
fn with_check_of_image(env: &[&str]) -> TaskHarness {
    let check = HealthCheck {
        interval: Duration::from_secs(30),
        timeout: Duration::from_secs(30),
        ..HealthCheck::new(Probe::Command {
            argv: vec!["check".to_owned()],
            shell: false,
        })
    };
    let beginning = ActorOrigin::Resumed {
        status: None,
        image_health: Some(check),
    };
    TaskHarness::with(sim(), assignment(env, |_| {}), beginning, Some(Vec::new()))
}

#[tokio::test(start_paused = true)]
async fn an_image_with_a_check_has_the_time_to_start_that_docker_gives_it() {
    let mut bench = with_check_of_image(&["MUSTER_SIM_HEALTH=pass@80000"]);
    let running = bench.until_state(Running).await;
    assert!(
        (80_000..81_000).contains(&running.at.millis()),
        "noticed at {} ms",
        running.at.millis()
    );
    bench.finished().await;

    let mut bench = with_check_of_image(&["MUSTER_SIM_HEALTH=fail"]);
    let failed = bench.until_state(Failed).await;
    assert!(
        (90_000..93_000).contains(&failed.at.millis()),
        "given up at {} ms",
        failed.at.millis()
    );
    bench.finished().await;
}

#[tokio::test(start_paused = true)]
async fn a_probe_that_hangs_does_not_hide_that_the_task_is_ready() {
    let mut bench = with_check_of_image(&["MUSTER_SIM_HEALTH=hang@12000"]);
    let silent = bench.until(|status| status.error.is_some()).await;
    assert_eq!(
        silent.error.as_deref(),
        Some("not ready yet: the health check has not responded for 10 s")
    );
    let running = bench.until_state(Running).await;
    assert!(
        running.at.millis() < 21_000,
        "noticed at {} ms",
        running.at.millis()
    );
    assert_eq!(running.error, None);
    bench.finished().await;
}

#[tokio::test(start_paused = true)]
async fn failing_check_is_reported_while_the_task_starts() {
    let began = Instant::now();
    let mut bench = with_check_of_image(&["MUSTER_SIM_HEALTH=pass@60000"]);
    let failing = bench.until(|status| status.error.is_some()).await;
    assert_eq!(failing.state, TaskState::Starting);
    let error = failing.error.expect("waited for");
    assert_eq!(
        error,
        "not ready yet: health command exited with code 1: check fails as scripted"
    );
    assert!(
        began.elapsed() < Duration::from_secs(2),
        "reported after {:?}",
        began.elapsed()
    );
    bench.until_state(Running).await;
    let reported = bench
        .reported
        .borrow()
        .iter()
        .filter(|status| status.error.is_some())
        .count();
    assert_eq!(reported, 1, "each is an entry in the managers' log");
    bench.finished().await;
}

#[tokio::test(start_paused = true)]
async fn an_order_to_stop_before_the_start_starts_nothing() {
    for env in [&["MUSTER_SIM_PREPARE_MS=60000"][..], &[]] {
        let mut bench = TaskHarness::new(assignment(env, |a| a.desired = DesiredState::Ready));
        if env.is_empty() {
            bench.until_state(TaskState::Ready).await;
        } else {
            bench.until_state(TaskState::Preparing).await;
            // After more than half of the time, the engine has created the container but not
            // reported it yet.
            sleep(Duration::from_secs(45)).await;
        }
        bench.want(DesiredState::Shutdown);
        // A task that never ran leaves nothing behind, not even as history.
        let shut = bench
            .until(|status| status.state == Shutdown && status.removed)
            .await;
        assert_eq!(shut.message, "shut down before it was started");
        assert_eq!(bench.sim.starts(), []);
        bench.finished().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_whose_start_failed_is_removed_when_it_shall_go() {
    for desired in [DesiredState::Shutdown, DesiredState::Remove] {
        let mut bench =
            TaskHarness::new(assignment(&["MUSTER_SIM_START_FAILURE=port taken"], |_| {}));
        bench
            .until(|status| status.error.as_deref() == Some("tries again: port taken"))
            .await;
        bench.want(desired);
        let shut = bench.until(|status| status.removed).await;
        assert_eq!(
            (shut.state, shut.message.as_str()),
            (Shutdown, "shut down before it was started")
        );
        bench.finished().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_container_that_is_removed_before_it_ran_is_made_again() {
    let mut bench = TaskHarness::new(assignment(&[], |a| a.desired = DesiredState::Ready));
    bench.until_state(TaskState::Ready).await;
    for found in bench.sim.list().await.unwrap() {
        bench.sim.remove(&found.container).await.unwrap();
    }
    let removed_at = tokio::time::Instant::now();
    bench.want(DesiredState::Running);
    let running = bench
        .until(|status| status.state.is_final() || status.state == Running)
        .await;
    assert_eq!((running.state, running.error), (Running, None));
    // The clock is simulated. Without a delay, a cause that persists would keep the engine busy.
    assert!(removed_at.elapsed() >= super::after_error::delay(1));
    assert_eq!(bench.sim.starts().len(), 1);
    bench.finished().await;
}

#[tokio::test(start_paused = true)]
async fn the_process_is_killed_when_its_grace_is_over() {
    let mut bench = TaskHarness::new(assignment(&["MUSTER_SIM_STOP_MS=60000"], |_| {}));
    let running = bench.until_state(Running).await;
    bench.want(DesiredState::Remove);
    let shut = bench.until(|status| status.removed).await;
    assert_eq!((shut.state, shut.exit_code), (Shutdown, Some(137)));
    assert_eq!(shut.at.since(running.at).as_secs(), 10);
    bench.finished().await;
}

#[tokio::test(start_paused = true)]
async fn an_engine_that_goes_away_fails_no_task() {
    let mut bench = TaskHarness::new(assignment(&["MUSTER_SIM_EXIT=7@120000"], with_check(1)));
    bench.until_state(Running).await;
    bench.sim.set_engine(EngineState::Away);
    bench
        .until(|status| {
            status
                .error
                .as_ref()
                .is_some_and(|error| error.contains("engine unavailable"))
        })
        .await;
    sleep(Duration::from_secs(60)).await;
    bench.sim.set_engine(EngineState::Up);
    let back = bench.until(|status| status.error.is_none()).await;
    assert_eq!((back.state, back.message.as_str()), (Running, "running"));
    assert_eq!(bench.until_state(Failed).await.exit_code, Some(7));
    assert_eq!(bench.sim.starts().len(), 1);
    bench.finished().await;
}

/// The managers replace a task that was shut down without their request, whatever its restart
/// condition.
#[tokio::test(start_paused = true)]
async fn a_task_that_its_engine_stopped_has_neither_finished_nor_failed() {
    for condition in [
        RestartCondition::Any,
        RestartCondition::OnFailure,
        RestartCondition::None,
    ] {
        let assignment = assignment(&[], |assignment| {
            Arc::make_mut(&mut assignment.template)
                .spec
                .restart
                .condition = condition;
        });
        let mut bench = TaskHarness::new(assignment.clone());
        let running = bench.until_state(Running).await;
        bench.sim.set_engine(EngineState::Stopped);
        bench.until(|status| status.error.is_some()).await;
        bench.sim.set_engine(EngineState::Up);
        let is_in_loop = |bench: &TaskHarness| {
            bench
                .context
                .outbox
                .is_in_loop((ServiceId::from_bits(1), Slot::Number(1)))
        };
        let finished = bench.until(|status| status.state.is_final()).await;
        assert_eq!(
            (
                finished.state,
                finished.exit_code,
                finished.evidence.clone()
            ),
            (Shutdown, Some(0), None),
            "{condition}"
        );
        assert_eq!(finished.message, "shut down: its engine was stopped");
        assert!(!is_in_loop(&bench), "{condition}");

        // The result is the same if the daemon was stopped first, as in a restart of the host.
        let census = bench.sim.list().await.unwrap();
        let resumed = ActorOrigin::Resumed {
            status: Some(running),
            image_health: None,
        };
        let mut late = TaskHarness::with(bench.sim.clone(), assignment, resumed, Some(census));
        assert_eq!(
            late.until(|status| status.state.is_final()).await.state,
            Shutdown,
            "{condition}"
        );
        late.finished().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_container_that_is_cleaned_up_after_its_engine_stopped_it_fails_no_task() {
    let mut bench = TaskHarness::new(assignment(&[], |_| {}));
    bench.until_state(Running).await;
    bench.sim.set_engine(EngineState::Stopped);
    bench.until(|status| status.error.is_some()).await;
    // The agent checks again only after its delay.
    bench.sim.set_engine(EngineState::Up);
    for found in bench.sim.list().await.unwrap() {
        bench.sim.remove(&found.container).await.unwrap();
    }
    assert_eq!(
        bench.until(|status| status.state.is_final()).await.state,
        Shutdown
    );
    bench.finished().await;
}

#[tokio::test(start_paused = true)]
async fn a_start_whose_response_was_lost_is_not_done_twice() {
    let mut bench = TaskHarness::new(assignment(
        &["MUSTER_SIM_START_MS=1000", "MUSTER_SIM_EXIT=3@100"],
        |_| {},
    ));
    bench.until_state(TaskState::Starting).await;
    sleep(Duration::from_millis(700)).await;
    bench.sim.set_engine(EngineState::Away);
    bench.until(|status| status.error.is_some()).await;
    bench.sim.set_engine(EngineState::Up);
    assert_eq!(bench.until_state(Failed).await.exit_code, Some(3));
    assert_eq!(bench.sim.starts().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_task_waits_for_an_engine_that_is_not_there_yet() {
    let sim = sim();
    sim.set_engine(EngineState::Away);
    let mut bench = TaskHarness::with(
        sim,
        assignment(&[], |_| {}),
        ActorOrigin::New,
        Some(Vec::new()),
    );
    let waits = bench
        .until(|status| {
            status
                .error
                .as_ref()
                .is_some_and(|error| error.contains("engine unavailable"))
        })
        .await;
    assert_eq!(waits.state, TaskState::Preparing);
    bench.sim.set_engine(EngineState::Up);
    bench.until_state(Running).await;
    bench.finished().await;
}

#[tokio::test(start_paused = true)]
async fn a_running_container_is_taken_up_again() {
    let assignment = assignment(&[], |_| {});
    let mut first = TaskHarness::new(assignment.clone());
    let status = first.until_state(Running).await;
    let sim = first.sim.clone();
    let census = first.sim.list().await.unwrap();
    first.actor.abort();
    for status in [Some(status), None] {
        let resumed = ActorOrigin::Resumed {
            status: status.clone(),
            image_health: None,
        };
        let mut bench = TaskHarness::with(
            sim.clone(),
            assignment.clone(),
            resumed,
            Some(census.clone()),
        );
        let again = bench.until_state(Running).await;
        assert_eq!(sim.starts().len(), 1);
        if let Some(status) = status {
            assert_eq!(again.running_at, status.running_at);
        }
        assert_eq!(
            bench.context.directory.get(assignment.task_id),
            Some(census[0].container.clone())
        );
        bench.actor.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn a_stored_container_is_known_before_the_engine_has_listed_it() {
    let assignment = assignment(&[], |_| {});
    let mut first = TaskHarness::new(assignment.clone());
    let status = first.until_state(Running).await;
    first.actor.abort();
    let resumed = ActorOrigin::Resumed {
        status: Some(status),
        image_health: None,
    };
    let known = |bench: &TaskHarness| bench.context.directory.get(assignment.task_id);
    let second = TaskHarness::with(first.sim.clone(), assignment.clone(), resumed, None);
    assert_eq!(known(&second), Some(known(&first).unwrap()));
}

#[tokio::test(start_paused = true)]
async fn a_container_that_was_removed_unseen_is_no_failure_of_its_task() {
    let mut status = TaskStatus::new(Running, Timestamp::EPOCH, "running");
    status.running_at = Some(Timestamp::EPOCH);
    let resumed = ActorOrigin::Resumed {
        status: Some(status),
        image_health: None,
    };
    let mut bench = TaskHarness::with(sim(), assignment(&[], |_| {}), resumed, Some(Vec::new()));
    let finished = bench.until(|status| status.removed).await;
    assert_eq!((finished.state, finished.error), (Shutdown, None));
    bench.finished().await;
}

/// The value of a placeholder may be longer on one node than on another.
#[tokio::test(start_paused = true)]
async fn a_host_name_that_is_too_long_is_rejected_in_words() {
    let long = |assignment: &mut Assignment| {
        Arc::make_mut(&mut assignment.template)
            .spec
            .container
            .hostname = Some("h".repeat(64));
    };
    let mut bench = TaskHarness::new(assignment(&[], long));
    let rejected = bench.until(|status| status.state.is_final()).await;
    let error = rejected.error.unwrap_or_default();
    assert_eq!(rejected.state, Rejected, "{error}");
    assert!(
        error.ends_with(
            "is longer than 63 characters; shorten it with `muster service update --hostname NAME SERVICE`, \
             or hostname in the Compose file"
        ),
        "{error}"
    );
}

#[derive(Clone, Debug)]
enum TestAction {
    Want(DesiredState),
    Engine(EngineState),
    Pass(u64),
}

fn deed() -> impl Strategy<Value = TestAction> {
    prop_oneof![
        prop::sample::select(
            &[
                DesiredState::Ready,
                DesiredState::Running,
                DesiredState::Shutdown,
                DesiredState::Remove
            ][..]
        )
        .prop_map(TestAction::Want),
        prop::sample::select(&[EngineState::Away, EngineState::Stopped, EngineState::Up][..])
            .prop_map(TestAction::Engine),
        (0u64..3_000).prop_map(TestAction::Pass),
    ]
}

fn script() -> impl Strategy<Value = Vec<&'static str>> {
    let entries = [
        "MUSTER_SIM_PREPARE_MS=700",
        "MUSTER_SIM_START_MS=700",
        "MUSTER_SIM_EXIT=1@900",
        "MUSTER_SIM_EXIT=0@2000",
        "MUSTER_SIM_HEALTH=pass@1200",
        "MUSTER_SIM_HEALTH=fail@1200",
        "MUSTER_SIM_STOP_MS=1500",
        "MUSTER_SIM_PREPARE_ERROR=no",
        "MUSTER_SIM_START_ERROR=no",
    ];
    prop::sample::subsequence(entries.to_vec(), 0..4)
}

async fn play(env: Vec<&str>, deeds: Vec<TestAction>, checked: bool) {
    let change = |assignment: &mut Assignment| {
        assignment.desired = DesiredState::Ready;
        if checked {
            with_check(2)(assignment);
        }
    };
    let bench = TaskHarness::new(assignment(&env, change));
    let mut wanted = DesiredState::Ready;
    let mut was_wanted_to_run = false;
    for deed in deeds {
        match deed {
            TestAction::Want(desired) if desired > wanted => {
                wanted = desired;
                was_wanted_to_run |= desired == DesiredState::Running;
                bench.want(desired);
            }
            TestAction::Want(_) => {}
            TestAction::Engine(engine) => bench.sim.set_engine(engine),
            TestAction::Pass(ms) => sleep(Duration::from_millis(ms)).await,
        }
    }
    bench.sim.set_engine(EngineState::Up);
    bench.forget();
    let sim = bench.sim.clone();
    let mut reported = bench.reported.clone();
    bench.finished().await;
    assert!(
        sim.starts().len() <= usize::from(was_wanted_to_run),
        "started {} times",
        sim.starts().len()
    );
    let last_is_final = |reported: &Vec<TaskStatus>| {
        reported
            .last()
            .is_some_and(|s| s.state.is_final() && s.removed)
    };
    // The task that gathers the reports may be a step behind the actor.
    let reported = timeout(TIMEOUT, reported.wait_for(last_is_final))
        .await
        .expect("the final state was not reported")
        .unwrap()
        .clone();
    for pair in reported.windows(2) {
        let [before, after] = pair else {
            unreachable!("windows of two")
        };
        assert!(
            before.state <= after.state && before.removed <= after.removed,
            "{before:?} then {after:?}"
        );
        assert!(
            !before.state.is_final() || before.state == after.state,
            "{before:?} then {after:?}"
        );
        assert!(
            before.running_at.is_none() || before.running_at == after.running_at,
            "{before:?} then {after:?}"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]
    /// Plays any script, with a stop at any time, while the engine comes and goes. Statuses only
    /// move forward. A task that was never wanted to run is not started, no task is started twice,
    /// and nothing is left at the end.
    #[test]
    fn every_lifecycle_finishes_cleanly(env in script(), deeds in prop::collection::vec(deed(), 0..12), checked: bool) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        runtime.block_on(play(env, deeds, checked));
    }
}
