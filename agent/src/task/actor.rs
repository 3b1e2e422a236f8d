//! The life of one task. The actor queries the machine for the next step and carries it out, until the
//! task is to be forgotten.
//!
//! The roster starts one actor for each assignment. The actor reports to the outbox and not to the
//! roster. It may be dropped at any await, when the daemon stops. Its container is then left as it
//! is and found again by its labels.

use std::{sync::Arc, time::Duration};

use muster_types::{
    assignment::Assignment, container::ContainerSpec, health::HealthCheck, id::TaskId,
    isolation::OnIsolation, task::TaskStatus, task_state::TaskState,
};
use tokio::{
    sync::{OwnedSemaphorePermit, watch},
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::{
    context::Context,
    machine::{Phase, TaskGoal, TaskStep, next},
    order::TaskOrder,
};
use crate::{
    executor::{ContainerId, ExecutorError},
    health,
    isolation::GuardRegistration,
    task::{
        after_error::{self, AfterError, TaskOperation},
        status_reporter::StatusReporter,
    },
};

/// Starting point of an actor.
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "one for each task, moved straight into its actor"
)]
pub(crate) enum ActorOrigin {
    /// Just assigned. Either the task has no container, or its preparation finds the existing one.
    New,
    /// Read from disk, or the record of the task may have been lost.
    Resumed {
        status: Option<TaskStatus>,
        image_health: Option<HealthCheck>,
    },
    /// The managers count the task as running, and this node has no record of it. The node's disk or the managers'
    /// state has gone back in time.
    RunningWithoutRecord,
}

/// Possible remains of the task at the executor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LeftoverState {
    Nothing,
    /// A preparation was interrupted, and may have created a container.
    Perhaps,
    Container(ContainerId),
}

#[derive(Debug)]
pub(crate) struct Actor {
    pub(super) context: Arc<Context>,
    pub(super) orders: watch::Receiver<TaskOrder>,
    pub(super) phase: Phase,
    pub(super) reporter: StatusReporter,
    /// The task has run, although its status does not show that. It does not start again.
    pub(super) has_run_unrecorded: bool,
    pub(super) leftover: LeftoverState,
    /// Start of the container's process, or the time at which this agent found it running.
    pub(super) started: Instant,
    /// Start of the stop grace period: the time at which the task left the ingress, or the end of
    /// the lease if that was earlier.
    pub(super) leaving_since: Instant,
    /// Output of the health check that condemned the task.
    pub(super) unhealthy: Option<String>,
    /// The container whose network this one shares has exited.
    pub(super) has_lost_network: bool,
    /// Held from the preparation on, until the end of a start that follows at once.
    pub(super) permit: Option<OwnedSemaphorePermit>,
    /// Number of containers that were removed before they ran.
    pub(super) containers_lost: u32,
    /// Held until the exit of a task that must not run in isolation.
    pub(super) guarded: Option<GuardRegistration>,
    pub(super) ordered_after: Option<u64>,
    /// Lease outages from before this task was assigned. They do not stop it.
    pub(super) outages_before: u64,
    /// Cancelled when the task has to stop because its host shuts down.
    pub(super) host_shutdown: CancellationToken,
}

/// Signals that a task must stop, for whatever reason.
#[derive(Debug)]
pub(super) struct StopSignal {
    orders: watch::Receiver<TaskOrder>,
    /// Set for a task that must not run in isolation. Holds the outages, and how many of them do
    /// not count.
    outages: Option<(watch::Receiver<u64>, u64)>,
    host_shutdown: CancellationToken,
}

impl StopSignal {
    /// Returns when the task must stop. Pending otherwise.
    pub(super) async fn given(&mut self) {
        let Self {
            orders,
            outages,
            host_shutdown,
        } = self;
        let ordered = async { orders.wait_for(TaskOrder::is_stop).await.is_ok() };
        let cut_off = async {
            match outages {
                Some((outages, before)) => outages.wait_for(|count| count > before).await.is_ok(),
                None => std::future::pending().await,
            }
        };
        let given = tokio::select! {
            given = ordered => given,
            given = cut_off => given,
            () = host_shutdown.cancelled() => true,
        };
        if !given {
            // The senders of all orders are gone, and this actor exits with them.
            std::future::pending().await
        }
    }

    /// Waits for at most `delay`. Returns whether the task must stop.
    pub(super) async fn is_given_within(&mut self, delay: Duration) -> bool {
        tokio::time::timeout(delay, self.given()).await.is_ok()
    }
}

impl Actor {
    pub(crate) fn new(
        context: Arc<Context>,
        orders: watch::Receiver<TaskOrder>,
        beginning: ActorOrigin,
    ) -> Self {
        let TaskOrder {
            assignment,
            ordered_after,
            forget: _,
        } = orders.borrow().clone();
        let has_run_unrecorded = matches!(beginning, ActorOrigin::RunningWithoutRecord);
        let (phase, status, image_health, outages_before) = match beginning {
            ActorOrigin::New => (
                Phase::Accepted,
                None,
                None,
                ordered_after.unwrap_or_default(),
            ),
            // Every outage counts, including the one from before this agent started, if the lease
            // was over at the start.
            ActorOrigin::Resumed {
                status,
                image_health,
            } => (Phase::Unknown, status, image_health, 0),
            ActorOrigin::RunningWithoutRecord => (Phase::Unknown, None, None, 0),
        };
        // This call counts an outage from before this agent started, if nobody has checked the
        // lease yet.
        context.isolation.outages();
        let has_finished = status
            .as_ref()
            .is_some_and(|status| status.state.is_final());
        let must_stop = assignment.template.spec.on_isolation == OnIsolation::Stop;
        let guarded = (must_stop && !has_finished).then(|| context.isolation.guard());
        if !has_finished {
            context.fence.note_task(orders.clone());
        }
        // A session may begin before the engine has listed its containers, and request the log at once.
        let stored = status.as_ref().filter(|status| !status.removed);
        if let Some(container) = stored.and_then(|status| status.container_id.clone()) {
            let container = Some(ContainerId(container));
            context.directory.set(assignment.task_id, container);
        }
        let reporter = StatusReporter::begin(context.clone(), assignment, status, image_health);
        let now = Instant::now();
        Self {
            host_shutdown: context.shutdown.register(orders.clone()),
            context,
            orders,
            phase,
            reporter,
            has_run_unrecorded,
            leftover: LeftoverState::Nothing,
            started: now,
            leaving_since: now,
            unhealthy: None,
            has_lost_network: false,
            permit: None,
            containers_lost: 0,
            guarded,
            ordered_after,
            outages_before,
        }
    }

    /// Returns the task's id once nothing is left of the task.
    pub(crate) async fn run(mut self) -> TaskId {
        loop {
            let order = self.orders.borrow_and_update().clone();
            let wanted = self.wanted();
            self.reporter.reassigned(order.assignment.clone());
            self.context.deadlines.set(self.task(), None);
            let step = next(wanted, self.phase);
            debug!(task = %order.assignment.task_id, phase = ?self.phase, ?wanted, ?step);
            let directory = &self.context.directory;
            directory.set_phase(&self.orders, self.phase, &self.reporter.status);
            self.context.network_owners.note(
                &order.assignment,
                wanted,
                self.phase,
                self.container(),
            );
            if matches!(self.phase, Phase::Finished | Phase::Removed) {
                self.context
                    .shutdown
                    .note_finished(order.assignment.task_id);
            }
            if step != TaskStep::Start {
                self.permit = None;
            }
            match step {
                TaskStep::Find => self.find().await,
                TaskStep::Prepare => self.prepare(&order.assignment).await,
                TaskStep::Start => self.start().await,
                TaskStep::Probe | TaskStep::Watch => self.supervise().await,
                TaskStep::Drain => self.drain().await,
                TaskStep::Stop => self.stop().await,
                TaskStep::Cancel => self.cancel().await,
                TaskStep::Remove => self.remove().await,
                TaskStep::Wait => {
                    let mut stop = self.stop_signal();
                    let removal = self.context.directory.removal(self.task());
                    tokio::select! {
                        () = removal, if self.phase == Phase::Finished => self.remove().await,
                        changed = self.orders.changed() => if changed.is_err() {
                            // The roster is gone, so there will be no more orders.
                            return order.assignment.task_id;
                        },
                        () = stop.given(), if !wanted.is_stop() => {}
                    }
                }
                TaskStep::Finish => return order.assignment.task_id,
            }
        }
    }

    pub(super) fn assignment(&self) -> Arc<Assignment> {
        self.orders.borrow().assignment.clone()
    }

    pub(super) fn wanted(&self) -> TaskGoal {
        let ordered = self.orders.borrow().wanted();
        if self.host_shutdown.is_cancelled() {
            ordered.max(TaskGoal::Shutdown)
        } else if self.is_cut_off() {
            ordered.max(TaskGoal::Isolated)
        } else {
            ordered
        }
    }

    /// Checks the clock at each call, because this agent may have been paused since it last ran.
    pub(super) fn is_cut_off(&self) -> bool {
        self.must_stop_in_isolation() && self.context.isolation.outages() > self.outages_before
    }

    pub(super) fn must_stop_in_isolation(&self) -> bool {
        self.orders.borrow().assignment.template.spec.on_isolation == OnIsolation::Stop
    }

    pub(super) fn stop_signal(&self) -> StopSignal {
        let outages = || (self.context.isolation.watch(), self.outages_before);
        StopSignal {
            orders: self.orders.clone(),
            outages: self.must_stop_in_isolation().then(outages),
            host_shutdown: self.host_shutdown.clone(),
        }
    }

    pub(super) fn task(&self) -> TaskId {
        self.orders.borrow().assignment.task_id
    }

    pub(super) fn spec(&self) -> ContainerSpec {
        self.orders
            .borrow()
            .assignment
            .template
            .spec
            .container
            .clone()
    }

    /// Returns the health check that applies to this task.
    pub(super) fn check(&self) -> Option<HealthCheck> {
        let is_skipped = self.orders.borrow().assignment.skips_image_check;
        let of_image = self.reporter.image_health.as_ref().filter(|_| !is_skipped);
        health::effective(&self.spec(), of_image)
    }

    /// Returns the container, if one is known to have been created.
    pub(super) fn container(&self) -> Option<ContainerId> {
        match &self.leftover {
            LeftoverState::Container(container) => Some(container.clone()),
            LeftoverState::Nothing | LeftoverState::Perhaps => None,
        }
    }

    pub(super) fn holds(&mut self, leftover: LeftoverState) {
        self.leftover = leftover;
        self.context.directory.set(self.task(), self.container());
    }

    /// Judges an error. If the error calls for another try, sleeps and returns `None`. An order to
    /// stop cuts the delay short, unless the task is already being stopped or removed.
    pub(super) async fn judged(
        &mut self,
        doing: TaskOperation,
        error: &ExecutorError,
        tries: u32,
    ) -> Option<AfterError> {
        match after_error::of_error(doing, error, tries) {
            AfterError::Retry(message) => {
                self.reporter.hindered(message);
                let delay = sleep(after_error::delay(tries));
                match doing {
                    TaskOperation::Preparing
                    | TaskOperation::Starting
                    | TaskOperation::Watching => {
                        let mut stop = self.stop_signal();
                        tokio::select! {
                            () = stop.given() => {}
                            () = delay => {}
                        }
                    }
                    TaskOperation::Stopping | TaskOperation::Removing => delay.await,
                }
                None
            }
            verdict @ (AfterError::Finish(_) | AfterError::Gone) => Some(verdict),
        }
    }

    /// Clears the reported problem of a running task.
    pub(super) fn recovered(&mut self) {
        let state = self.reporter.status.state;
        if state == TaskState::Running {
            self.reporter.recovered();
        }
    }
}
