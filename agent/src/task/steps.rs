//! Steps that create, stop and remove a task's container. Each one sets the phase that it has
//! reached. A step that is ordered to stop midway returns early, and the machine then decides how to
//! continue.
//!
//! [`supervise`] is for the time in which the container runs.

mod confinement;
mod covers;
mod fence;
mod files;
mod sidecar;
mod supervise;
mod volumes;

use std::{borrow::Cow, net::IpAddr, time::Duration};

use muster_types::{assignment::Assignment, task_state::TaskState};
use tokio::time::{Instant, timeout};

use super::{
    actor::{Actor, LeftoverState},
    deadlines::{LONG_STEP, SHORT_STEP},
    drain,
    log_tail::log_tail,
    machine::Phase,
    outcome::TaskOutcome,
};
use crate::{
    executor::{
        self, ContainerId, ContainerState, Executor, ExecutorError, Exit, FoundContainer,
        PreparedContainer,
    },
    isolation::GuardReadiness,
    task::after_error::{AfterError, TaskOperation},
    volumes::Moment,
};

/// Time that the node's description gets to reach the managers before they replace a task.
const DESCRIPTION_DELAY: Duration = Duration::from_millis(500);

enum Preparation {
    Done(PreparedContainer),
    /// The managers would not have chosen this node if they had known the reason.
    Misplaced(String),
}

impl Actor {
    pub(super) async fn find(&mut self) {
        let mut census = self.context.census.clone();
        if census.borrow().is_none() {
            self.reporter
                .hindered("waits for the engine to report the state of its container".to_owned());
        }
        let Ok(found) = census
            .wait_for(Option::is_some)
            .await
            .map(|census| census.clone().unwrap_or_default())
        else {
            return std::future::pending().await;
        };
        let assignment = self.assignment();
        let found = found
            .iter()
            .find(|f| f.task_id == assignment.task_id && f.fence == assignment.fence)
            .cloned();
        self.recovered();
        match found {
            Some(found) => self.resume(found).await,
            None if self.reporter.status.state.is_final() => self.gone_for_good().await,
            None if self.reporter.status.state == TaskState::Running || self.has_run_unrecorded => {
                self.without_container(TaskOutcome::unseen()).await;
            }
            None => self.begin_anew(),
        }
    }

    /// Begins a task that never ran here. Lease outages from before a manager requested the task do
    /// not count. For a task that was read from disk, the time of the request is unknown, so all
    /// outages count.
    fn begin_anew(&mut self) {
        self.holds(LeftoverState::Nothing);
        self.outages_before = self.ordered_after.unwrap_or_default();
        self.phase = Phase::Accepted;
    }

    async fn resume(&mut self, found: FoundContainer) {
        self.holds(LeftoverState::Container(found.container.clone()));
        let finished = self.reporter.status.state.is_final();
        match found.state {
            ContainerState::Created | ContainerState::Exited(_) if finished => {
                self.phase = Phase::Finished
            }
            // The next preparation finds this container. It also returns the image's health check,
            // which a crash may have kept from the disk.
            ContainerState::Created => self.phase = Phase::Accepted,
            ContainerState::Exited(exit) => self.finish(&exit).await,
            ContainerState::Running { .. } if finished => self.phase = Phase::Leaving,
            ContainerState::Running { address } => {
                self.reporter.container(&found.container, address);
                self.started = Instant::now();
                self.phase = if self.reporter.status.state == TaskState::Running {
                    Phase::Running
                } else {
                    self.reporter
                        .advance(TaskState::Starting, "runs; its health is being checked");
                    Phase::Starting
                };
            }
        }
    }

    /// Returns false if a stop is requested instead.
    async fn take_permit(&mut self) -> bool {
        let mut stop = self.stop_signal();
        if self.permit.is_none() {
            self.context.deadlines.set(self.task(), Some(LONG_STEP));
            let starts = self.context.starts();
            self.permit = tokio::select! {
                biased;
                () = stop.given() => None,
                permit = starts.acquire_owned() => permit.ok(),
            };
        }
        self.permit.is_some() && !self.wanted().is_stop()
    }

    pub(super) async fn prepare(&mut self, assignment: &Assignment) {
        self.reporter.advance(TaskState::Preparing, "preparing");
        if !self.has_files().await || !self.may_use_volumes().await {
            return self.leave_preparation().await;
        }
        let mut tries = 0;
        loop {
            tries += 1;
            match self.try_prepare(assignment, tries).await {
                // A container that exists so far is found and removed together with the task.
                None => return self.leave_preparation().await,
                Some(Ok(Preparation::Misplaced(why))) => {
                    return self.without_container(TaskOutcome::misplaced(why)).await;
                }
                Some(Ok(Preparation::Done(prepared))) => {
                    self.reporter.container(&prepared.container, None);
                    self.holds(LeftoverState::Container(prepared.container));
                    if prepared.image_health.is_some() {
                        self.reporter.image_health = prepared.image_health;
                        self.reporter.keep().await;
                    }
                    self.reporter.note_volumes(&prepared.anonymous_volumes);
                    self.reporter.advance(TaskState::Ready, "ready to start");
                    self.phase = Phase::Prepared;
                    return;
                }
                Some(Err(error)) => {
                    match self.judged(TaskOperation::Preparing, &error, tries).await {
                        None if self.wanted().is_stop() => return self.leave_preparation().await,
                        None | Some(AfterError::Gone | AfterError::Retry(_)) => {}
                        Some(AfterError::Finish(outcome)) => {
                            // An earlier try whose response was lost may have created a container.
                            self.holds(if tries > 1 {
                                LeftoverState::Perhaps
                            } else {
                                LeftoverState::Nothing
                            });
                            return self.give_up(outcome).await;
                        }
                    }
                }
            }
        }
    }

    /// Returns `None` on a request to stop. A permit is taken once the image is there, and kept
    /// if the container was created. A slow registry therefore delays no other task.
    async fn try_prepare(
        &mut self,
        assignment: &Assignment,
        tries: u32,
    ) -> Option<crate::executor::Result<Preparation>> {
        let mut stop = self.stop_signal();
        let starts = self.context.starts();
        let executor = &self.context.executor;
        let reporter = &self.reporter;
        let networks = &self.context.networks;
        let progress = |message| reporter.chat(message);
        let deadlines = &self.context.deadlines;
        let pull_progress = |message| {
            deadlines.set(assignment.task_id, Some(LONG_STEP));
            reporter.chat(message);
        };
        // A repeated try is no progress, so it keeps the deadline of the step that has failed.
        let begin_step = |limit| {
            if tries == 1 {
                deadlines.set(assignment.task_id, limit);
            }
        };
        let mut mounted = self.context.api_sockets.mounted_in(assignment);
        covers::fit(&mut mounted);
        let mut permit = None;
        let prepared = async {
            executor::check(assignment)?;
            begin_step(Some(LONG_STEP));
            self.context
                .cleanup
                .fetch(assignment, &pull_progress)
                .await?;
            begin_step(Some(SHORT_STEP));
            if let Err(why) = networks.ready(assignment, &|why| reporter.waits(why)).await {
                return Ok(Preparation::Misplaced(why));
            }
            begin_step(None);
            self.context
                .cleanup
                .provisions()
                .add_to(&mut mounted, &**executor, &progress)
                .await?;
            if let Some(why) = self.find_network_owner(&mut mounted).await? {
                return Ok(Preparation::Misplaced(why));
            }
            begin_step(Some(LONG_STEP));
            permit = starts.acquire_owned().await.ok();
            begin_step(Some(SHORT_STEP));
            let volumes = &self.context.volumes;
            volumes.claim_all(&self.assignment()).await?;
            volumes
                .provide(&mut mounted, &self.context.files, Moment::Preparation)
                .await?;
            executor
                .prepare(&mounted, &progress)
                .await
                .map(Preparation::Done)
        };
        let result = tokio::select! {
            biased;
            () = stop.given() => None,
            result = prepared => Some(result),
        };
        self.permit = permit.filter(|_| matches!(result, Some(Ok(Preparation::Done(_)))));
        result
    }

    /// Finishes a task that cannot run. If this host lacks a path that it mounts, another node gets a try.
    async fn give_up(&mut self, mut outcome: TaskOutcome) {
        if outcome.state == TaskState::Rejected
            && self
                .context
                .volumes
                .note_missing_paths(&self.assignment())
                .await
        {
            self.permit = None;
            tokio::time::sleep(DESCRIPTION_DELAY).await;
            outcome = TaskOutcome::without_path(outcome.error);
        }
        self.finalize(outcome).await;
    }

    async fn leave_preparation(&mut self) {
        self.holds(LeftoverState::Perhaps);
        self.cancel().await;
    }

    /// Removes the container too, because a container that never ran has no history to show, and
    /// the guard would keep watching over it.
    pub(super) async fn cancel(&mut self) {
        self.finalize(TaskOutcome::cancelled()).await;
        if self.phase != Phase::Removed {
            self.remove().await;
        }
    }

    /// Waits until something can stop the task without this agent, if the task must not run in
    /// isolation. Returns false if a stop is requested instead.
    async fn is_safe_to_start(&mut self) -> bool {
        let mut readiness = self.context.isolation.readiness();
        let mut stop = self.stop_signal();
        while self.must_stop_in_isolation() {
            let now = readiness.borrow_and_update().clone();
            if now != GuardReadiness::Ready {
                self.permit = None;
            }
            match now {
                GuardReadiness::Ready => break,
                GuardReadiness::Hindered(why) => {
                    self.context.deadlines.keep_or_set(self.task(), SHORT_STEP);
                    self.reporter.hindered(why);
                }
                GuardReadiness::Unknown => {}
            }
            tokio::select! {
                biased;
                () = stop.given() => return false,
                changed = readiness.changed() => if changed.is_err() { return false },
            }
        }
        !self.wanted().is_stop()
    }

    pub(super) async fn start(&mut self) {
        let Some(container) = self.container() else {
            return self.vanished().await;
        };
        // The host may have been started since the preparation.
        if !self.has_files().await
            || !self.is_confined_as_ordered().await
            || !self.has_no_alias().await
            || !self.may_use_volumes().await
            || !self.is_safe_to_start().await
            || !self.holds_standby_lease(&container).await
            || !self.take_permit().await
        {
            return;
        }
        self.reporter.advance(TaskState::Starting, "starting");
        self.context.deadlines.set(self.task(), Some(SHORT_STEP));
        let mut tries = 0;
        let mut may_have_run = false;
        loop {
            tries += 1;
            if !may_have_run && self.is_in_former_network(&container).await {
                // The next preparation finds a container that is left, and leads here again.
                let _ = self.context.executor.remove(&container).await;
                return self.make_again().await;
            }
            // The lease may have expired during the wait for a permit or for the engine.
            if !self.holds_standby_lease(&container).await {
                return self.leave();
            }
            match self.try_start(&container, tries).await {
                Ok(address) => {
                    if !self.assignment().networks.is_empty() {
                        self.context.networks.recheck();
                    }
                    self.reporter.container(&container, address);
                    self.started = Instant::now();
                    self.permit = None;
                    self.phase = Phase::Starting;
                    return;
                }
                Err(error) => {
                    may_have_run |= matches!(error, ExecutorError::Unavailable(_));
                    match self.judged(TaskOperation::Starting, &error, tries).await {
                        // The container may be running or not. Stopping it is right in both cases.
                        None if self.wanted().is_stop() => return self.leave(),
                        None | Some(AfterError::Retry(_)) => {}
                        Some(AfterError::Finish(outcome)) => return self.give_up(outcome).await,
                        Some(AfterError::Gone) if may_have_run => {
                            return self.without_container(TaskOutcome::by_engine()).await;
                        }
                        Some(AfterError::Gone) => return self.make_again().await,
                    }
                }
            }
        }
    }

    /// Prepares the task again after its container was removed before it ran, for example by a
    /// clean-up of stopped containers. This costs the task nothing but a delay, which grows each time.
    async fn make_again(&mut self) {
        self.holds(LeftoverState::Nothing);
        self.permit = None;
        self.containers_lost += 1;
        let error = ExecutorError::Gone;
        let tries = self.containers_lost;
        self.judged(TaskOperation::Preparing, &error, tries).await;
        self.phase = Phase::Accepted;
    }

    /// Checks the container before a repeated try. An earlier try whose response was lost may have
    /// started it, and it may have exited since. A task never runs twice.
    async fn try_start(
        &mut self,
        container: &ContainerId,
        tries: u32,
    ) -> crate::executor::Result<Option<IpAddr>> {
        let executor = &self.context.executor;
        if tries > 1 {
            match executor.inspect(container).await? {
                ContainerState::Created => {}
                ContainerState::Running { address } => return Ok(address),
                ContainerState::Exited(_) => return Ok(None),
            }
        }
        // The engine creates a volume that was removed since the preparation.
        let assignment = self.assignment();
        let volumes = &self.context.volumes;
        volumes.claim_all(&assignment).await?;
        let mut mounted = Cow::Borrowed(&*assignment);
        self.reporter.delivery_warnings = volumes
            .provide(&mut mounted, &self.context.files, Moment::Start)
            .await?;
        executor.start(container).await
    }

    fn leave(&mut self) {
        self.leaving_since = Instant::now();
        self.phase = Phase::Leaving;
    }

    /// Returns the rest of the stop grace period. It begins with the stop signal, but for a task that must
    /// not run in isolation with the expiry of the lease, even if this agent noticed it later.
    fn grace_left(&self) -> Duration {
        let mut spent = self.leaving_since.elapsed();
        if self.is_cut_off() {
            spent = spent.max(self.context.isolation.since_outage());
        }
        self.spec().stop_grace_period.saturating_sub(spent)
    }

    pub(super) async fn drain(&mut self) {
        let Some(container) = self.container() else {
            return self.vanished().await;
        };
        self.leave();
        let task = self.task();
        let context = self.context.clone();
        context.fence.note_stopping(task);
        let is_last = !context.has_other_ready_task(task, self.assignment().service_id);
        let closed = context.drain(task);
        // No other task can take the clients before this one has handed over.
        if self.reporter.status.checks.primary_since.is_some() {
            return;
        }
        self.reporter
            .hindered("waits for its connections to close before it is stopped".to_owned());
        let idle = async {
            context.ingress.out_of_rotation(task).await;
            context.networks.out_of_rotation(task).await;
            drain::until_idle(&*context.executor, &container, is_last).await;
        };
        let mut outages = context.isolation.watch();
        let before = self.outages_before;
        let exit = tokio::select! {
            exit = exit_of(&*context.executor, &container) => Some(exit),
            _ = timeout(drain::limit(self.spec().stop_grace_period), closed) => None,
            () = idle => None,
            // The managers wait for one grace period only before they replace the task.
            Ok(_) = outages.wait_for(|count| *count > before), if self.must_stop_in_isolation() => None,
        };
        self.leave();
        if let Some(exit) = exit {
            self.finish(&exit).await;
        }
    }

    pub(super) async fn stop(&mut self) {
        let Some(container) = self.container() else {
            return self.vanished().await;
        };
        self.reporter.hindered("stopping".to_owned());
        let executor = self.context.executor.clone();
        self.context.fence.note_stopping(self.task());
        let mut tries = 0;
        loop {
            tries += 1;
            let left = self.grace_left();
            match stopped(&*executor, &container, left).await {
                Ok(Some(exit)) => return self.finish(&exit).await,
                Ok(None) => return self.cancel().await,
                Err(error) => match self.judged(TaskOperation::Stopping, &error, tries).await {
                    None | Some(AfterError::Retry(_)) => {}
                    Some(AfterError::Finish(outcome)) => return self.finalize(outcome).await,
                    Some(AfterError::Gone) => return self.vanished().await,
                },
            }
        }
    }

    pub(super) async fn remove(&mut self) {
        let mut tries = 0;
        loop {
            tries += 1;
            match self.remove_leftover().await {
                Ok(()) => return self.gone_for_good().await,
                Err(error) => match self.judged(TaskOperation::Removing, &error, tries).await {
                    None | Some(AfterError::Retry(_)) => {}
                    Some(AfterError::Finish(_) | AfterError::Gone) => {
                        return self.gone_for_good().await;
                    }
                },
            }
        }
    }

    async fn remove_leftover(&self) -> crate::executor::Result<()> {
        let executor = &self.context.executor;
        match &self.leftover {
            LeftoverState::Nothing => Ok(()),
            LeftoverState::Container(container) => {
                self.context
                    .directory
                    .sink_readers
                    .finish(&**executor, container)
                    .await;
                executor.remove(container).await
            }
            LeftoverState::Perhaps => {
                let task = self.task();
                for found in executor
                    .list()
                    .await?
                    .into_iter()
                    .filter(|found| found.task_id == task)
                {
                    executor.remove(&found.container).await?;
                }
                Ok(())
            }
        }
    }

    async fn gone_for_good(&mut self) {
        self.holds(LeftoverState::Nothing);
        self.reporter.removed().await;
        self.phase = Phase::Removed;
    }

    /// Finishes a task whose process has exited.
    pub(super) async fn finish(&mut self, exit: &Exit) {
        let outcome = match self.unhealthy.take() {
            Some(output) => TaskOutcome::unhealthy(output, Some(exit)),
            None if self.host_shutdown.is_cancelled() => TaskOutcome::with_host(exit),
            None if self.has_lost_network => TaskOutcome::with_network_owner(exit),
            None => {
                let limit = self.assignment().limits.memory_bytes;
                let mut outcome = TaskOutcome::of_exit(exit, self.wanted(), limit);
                if let Some(error) = &mut outcome.error
                    && exit.oom_killed
                    && self.context.parents.was_exhausted()
                {
                    error.push_str("; the node's tasks together have reached the node's limit");
                }
                outcome
            }
        };
        self.finalize(outcome).await;
    }

    /// Finishes a task whose container is missing, although this agent did not remove it.
    pub(super) async fn vanished(&mut self) {
        let outcome = match self.unhealthy.take() {
            Some(output) => TaskOutcome::unhealthy(output, None),
            None => TaskOutcome::of_gone(self.wanted()),
        };
        self.without_container(outcome).await;
    }

    pub(super) async fn without_container(&mut self, outcome: TaskOutcome) {
        self.holds(LeftoverState::Nothing);
        self.finalize(outcome).await;
    }

    async fn finalize(&mut self, outcome: TaskOutcome) {
        // The restart policy may have changed while the container ran.
        self.reporter.reassigned(self.assignment());
        // Takes the task out of rotation. This agent can no longer ensure that its connections close
        // in order.
        drop(self.context.drain(self.task()));
        let log_tail = match self.container() {
            Some(container) if self.reporter.is_failure(outcome.state) => {
                log_tail(&*self.context.executor, &container).await
            }
            Some(_) | None => Vec::new(),
        };
        self.reporter.finalize(outcome, log_tail).await;
        self.context.networks.finish(self.task());
        self.context.files.release(self.task());
        self.context
            .cleanup
            .provisions()
            .claims
            .release(self.task());
        self.context.ingress.set_mounts(self.task(), Vec::new());
        self.guarded = None;
        self.context.fence.note_finished(self.task());
        match self.leftover {
            LeftoverState::Nothing => self.gone_for_good().await,
            LeftoverState::Perhaps | LeftoverState::Container(_) => self.phase = Phase::Finished,
        }
    }
}

/// Stops the container. Returns `None` if it never ran.
async fn stopped(
    executor: &dyn Executor,
    container: &ContainerId,
    grace: Duration,
) -> crate::executor::Result<Option<Exit>> {
    executor.stop(container, grace).await?;
    match executor.inspect(container).await? {
        ContainerState::Created => Ok(None),
        ContainerState::Running { .. } | ContainerState::Exited(_) => {
            executor.wait(container).await.map(Some)
        }
    }
}

/// Returns the exit of the container. Pending while it is unknown.
async fn exit_of(executor: &dyn Executor, container: &ContainerId) -> Exit {
    match executor.wait(container).await {
        Ok(exit) => exit,
        Err(_unknown) => std::future::pending().await,
    }
}
