//! Stops this node's tasks before its host shuts down (ADR 31).
//!
//! The session notifies the managers, which start successors on other nodes. The remaining tasks then stop
//! in [stages](stage), each through its own actor, and the published ports close last. Every wait has a limit,
//! and no step depends on a manager. Nothing of this is stored, so the next agent takes tasks again.

mod stage;
mod without_daemon;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::join_all;
use muster_types::{endpoint::Protocol, id::TaskId, lock::MutexExt, node::EngineHealth};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use self::stage::ShutdownStage;
pub use self::without_daemon::stop_containers;
use crate::{
    executor::Executor,
    ingress::{self, traffic::PortTraffic},
    routes::IngressList,
    store::kept::PersistedValue,
    task::{drain::DRAIN_MAX, order::TaskOrder},
};

/// Maximum wait for successors on other nodes. They may have to pull an image and pass a health check.
const SUCCESSORS_MAX: Duration = Duration::from_secs(60);
/// Maximum wait for a session. It allows for an election.
const SESSION_MAX: Duration = Duration::from_secs(5);
/// Time for the engine to kill a container, in addition to its drain and its grace period.
const KILL_MAX: Duration = Duration::from_secs(15);
/// Maximum wait for the managers to confirm the last reports.
const CONFIRMATION_MAX: Duration = Duration::from_secs(5);
/// Maximum wait for requests that this host forwards to other nodes, after its ports have closed.
const FORWARDED_MAX: Duration = Duration::from_secs(5);
/// Minimum time between the first failure of the health path and the closing of the ports.
const NOTICE_TIME: Duration = Duration::from_secs(10);
const TRAFFIC_INTERVAL: Duration = Duration::from_millis(100);

/// Result of a shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShutdownResult {
    pub tasks: u32,
    /// Tasks whose containers may still run.
    pub remaining: u32,
}

/// State of the successors of this node's tasks, according to the session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SuccessorState {
    #[default]
    NoSession,
    Awaited,
    /// They run or cannot start, or the manager's version starts none in advance.
    Settled,
}

/// State that the session, the roster and the actors share with the shutdown.
#[derive(Debug, Default)]
pub(crate) struct ShutdownState {
    pub(crate) begun: CancellationToken,
    pub(crate) successors: watch::Sender<SuccessorState>,
    live: Mutex<LiveTasks>,
}

/// Tasks that have not stopped.
#[derive(Debug, Default)]
struct LiveTasks {
    tasks: BTreeMap<TaskId, LiveTask>,
    /// The stages are fixed, so further tasks stop at once.
    is_closed: bool,
}

#[derive(Clone, Debug)]
struct LiveTask {
    orders: watch::Receiver<TaskOrder>,
    stop: CancellationToken,
    finished: CancellationToken,
}

impl ShutdownState {
    /// Adds a task. The token is cancelled when the task has to stop for the shutdown.
    pub(crate) fn register(&self, orders: watch::Receiver<TaskOrder>) -> CancellationToken {
        let stop = CancellationToken::new();
        let finished = CancellationToken::new();
        let id = orders.borrow().assignment.task_id;
        let mut live = self.live.locked();
        if live.is_closed {
            stop.cancel();
        }
        let task = LiveTask {
            orders,
            stop: stop.clone(),
            finished,
        };
        live.tasks.insert(id, task);
        stop
    }

    pub(crate) fn note_finished(&self, task: TaskId) {
        if let Some(task) = self.live.locked().tasks.remove(&task) {
            task.finished.cancel();
        }
    }

    /// Returns once the successors are settled, or there has been no session for [`SESSION_MAX`].
    async fn await_successors(&self) {
        let mut successors = self.successors.subscribe();
        loop {
            let state = *successors.borrow_and_update();
            let limit = match state {
                SuccessorState::Settled => return,
                SuccessorState::Awaited => SUCCESSORS_MAX,
                SuccessorState::NoSession => SESSION_MAX,
            };
            if timeout(limit, successors.changed()).await.is_err() {
                return;
            }
        }
    }

    /// Returns the tasks that have not finished, and makes later ones stop at once.
    fn close(&self) -> Vec<LiveTask> {
        let mut live = self.live.locked();
        live.is_closed = true;
        live.tasks.values().cloned().collect()
    }
}

impl LiveTask {
    async fn stop(&self) {
        let assignment = self.orders.borrow().assignment.clone();
        let grace = assignment.template.spec.container.stop_grace_period;
        self.stop.cancel();
        let limit = grace.saturating_add(DRAIN_MAX + KILL_MAX);
        if timeout(limit, self.finished.cancelled()).await.is_err() {
            warn!(task = %assignment.task_id, "the task has not stopped in time; the shutdown continues");
        }
    }

    /// Returns once the managers know that the task has stopped. Other nodes learn of it at the same time.
    async fn confirmed(mut self) {
        // An error means that the task was forgotten.
        let _ = self.orders.wait_for(TaskOrder::is_stop).await;
    }
}

#[derive(Clone, Debug)]
pub(crate) struct HostShutdown {
    pub(crate) state: Arc<ShutdownState>,
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) ingress: ingress::Handle,
    pub(crate) routes: PersistedValue<IngressList>,
}

impl HostShutdown {
    pub(crate) async fn run(&self) -> ShutdownResult {
        let state = &self.state;
        let mut counted = state.live.locked().tasks.clone();
        info!(tasks = counted.len(), "the host is shutting down");
        self.ingress.announce_shutdown();
        let noticed = sleep(NOTICE_TIME);
        state.begun.cancel();
        // The next step handles tasks whose successors are late.
        let _ = timeout(SUCCESSORS_MAX, state.await_successors()).await;
        let tasks = state.close();
        info!(tasks = tasks.len(), successors = ?*state.successors.borrow(), "stopping the remaining tasks");
        match self.executor.describe().await.health {
            EngineHealth::Ok => self.stop_in_stages(&tasks).await,
            EngineHealth::Unavailable(why) => warn!(%why, "cannot stop the tasks"),
        }
        let finished = tasks.iter().filter(|task| task.finished.is_cancelled());
        if *state.successors.borrow() != SuccessorState::NoSession {
            let confirmed = join_all(finished.cloned().map(LiveTask::confirmed));
            // The next agent repeats the reports.
            let _ = timeout(CONFIRMATION_MAX, confirmed).await;
        }
        if !self.ingress.routes().services.is_empty() {
            noticed.await;
        }
        self.close_ports().await;
        let id = |task: &LiveTask| task.orders.borrow().assignment.task_id;
        counted.extend(tasks.into_iter().map(|task| (id(&task), task)));
        let mut stopped = ShutdownResult::default();
        for task in counted.values() {
            if task.finished.is_cancelled() {
                stopped.tasks += 1;
            } else {
                stopped.remaining += 1;
            }
        }
        stopped
    }

    async fn stop_in_stages(&self, tasks: &[LiveTask]) {
        let published = self.routes.get().into_services();
        let mut stages = BTreeMap::<ShutdownStage, Vec<&LiveTask>>::new();
        for task in tasks {
            let stage = ShutdownStage::of(&task.orders.borrow().assignment, &published);
            stages.entry(stage).or_default().push(task);
        }
        for tasks in stages.values() {
            join_all(tasks.iter().map(|task| task.stop())).await;
        }
    }

    /// A refused connection makes a client try another host. A request that is cut off would be lost.
    async fn close_ports(&self) {
        self.ingress.close();
        let is_in_use = |port: &PortTraffic| port.protocol == Protocol::Tcp && port.open > 0;
        let closed = async {
            // The first delay also lets the proxy apply the change.
            sleep(TRAFFIC_INTERVAL).await;
            while self.ingress.traffic().iter().any(is_in_use) {
                sleep(TRAFFIC_INTERVAL).await;
            }
        };
        // Longer connections close with the host.
        let _ = timeout(FORWARDED_MAX, closed).await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::advance;

    use super::*;
    use crate::task::fixture;

    #[tokio::test(start_paused = true)]
    async fn the_wait_for_successors_outlasts_an_election_but_not_the_loss_of_the_managers() {
        let state = ShutdownState::default();
        let mut wait = Box::pin(state.await_successors());
        for (successors, duration) in [
            (SuccessorState::Awaited, SESSION_MAX * 2),
            (SuccessorState::NoSession, SESSION_MAX / 2),
            (SuccessorState::Awaited, SESSION_MAX * 2),
        ] {
            state.successors.send_replace(successors);
            assert!((&mut wait).now_or_never().is_none());
            advance(duration).await;
            assert!((&mut wait).now_or_never().is_none());
        }
        state.successors.send_replace(SuccessorState::NoSession);
        assert!(timeout(SESSION_MAX * 2, wait).await.is_ok());
    }

    #[test]
    fn a_task_that_arrives_after_the_stages_have_begun_never_starts() {
        let state = ShutdownState::default();
        let register = |number| {
            let (_, orders) = watch::channel(TaskOrder {
                assignment: fixture::assignment(number),
                ordered_after: None,
                forget: false,
            });
            state.register(orders)
        };
        let early = register(1);
        assert_eq!(state.close().len(), 1);
        assert!(!early.is_cancelled(), "it waits for its stage");
        assert!(register(2).is_cancelled());
    }
}
