//! Gives a new service of a project time to restart until its peers are up.
//!
//! Compose starts a service as soon as its dependencies have started, and many projects leave the rest to `restart`. An
//! application exits until its database has initialised itself, and a proxy exits until its upstream has a name. The
//! early failures of such a service say nothing. It has failed only if it still exits after the rest of the project has
//! had [`PEERS_WAIT`] to settle.
//!
//! A service that has worked before gets no such time, because its clients would notice. Its rollout judges it.

use std::time::Duration;

use muster_types::{
    service::Service,
    stack::{Release, Stack, StepState},
    task::Task,
    task_state::TaskState,
};

use crate::{
    services::progress::task::{failures_in_a_row, waits_to_restart},
    state::State,
};

/// Time that peers without a health check get to become usable. The first start of a database or of a Java program
/// takes up to a minute on a small host.
const PEERS_WAIT: Duration = Duration::from_secs(90);

/// Returns whether `muster up` has deployed the release.
pub(super) fn is_project(release: &Release) -> bool {
    let mut services = release.services.values();
    services.any(|service| service.spec.is_of_project())
}

/// Returns whether the last working revision has not started this service.
pub(super) fn is_new(stack: &Stack, name: &str) -> bool {
    let last_deployed = stack.last_deployed();
    let service = last_deployed.and_then(|revision| revision.release.services.get(name));
    service.is_none_or(|service| service.spec.is_only_created())
}

/// Returns whether the latest deployment starts the stack for the first time.
///
/// `muster run` and `muster up --no-start` may have deployed a revision before. That does not count if the deployment
/// starts a service that was only created, and changes none that serves.
pub(super) fn is_first_start(stack: &Stack) -> bool {
    let Some(last_deployed) = stack.last_deployed() else {
        return true;
    };
    let Some(latest) = stack.latest() else {
        return false;
    };
    let before = &last_deployed.release.services;
    let starts_created_service = latest.release.services.iter().any(|(name, service)| {
        !service.spec.is_stopped()
            && before
                .get(name)
                .is_some_and(|old| old.spec.is_only_created())
    });
    let mut changed = latest.changed.iter().filter_map(|name| before.get(name));
    starts_created_service
        && changed.all(|old| old.spec.is_only_created() || old.spec.mode.is_job())
}

/// Returns how long the deployment in progress lets the service restart after its peers have started. Returns `None` if
/// the service does not restart, or gets no such time.
#[must_use]
pub fn time_for_peers(state: &State, stack: &Stack, service: &Service) -> Option<Duration> {
    let release = stack.target().filter(|_| !stack.is_rolling_back())?;
    let is_rolling = service
        .rollout
        .as_ref()
        .is_some_and(|rollout| rollout.state.is_moving());
    let gets_time = !is_rolling
        && is_restarting(state, service)
        && may_wait_for_peers(state, stack, release, service);
    let deadline = service.spec.update.progress_deadline;
    let time = if deadline.is_zero() {
        PEERS_WAIT
    } else {
        PEERS_WAIT.min(deadline)
    };
    gets_time.then_some(time)
}

/// Returns whether the service has a task that has not terminated, or that is about to be restarted.
pub(super) fn is_restarting(state: &State, service: &Service) -> bool {
    let mut tasks = state.tasks_of_service(service.id);
    tasks.any(|task| !task.status.state.is_final() || waits_to_restart(task))
}

/// Returns whether the service may be failing only because another service of `release` is not up yet. That needs a
/// program that has run: no peer helps with an image that cannot be pulled.
pub(super) fn may_wait_for_peers(
    state: &State,
    stack: &Stack,
    release: &Release,
    service: &Service,
) -> bool {
    let has_exited = |task: &Task| {
        task.template_version == service.template_version
            && [TaskState::Failed, TaskState::Complete].contains(&task.status.state)
    };
    release.services.len() > 1
        && is_new(stack, &service.spec.name)
        && state.tasks_of_service(service.id).any(has_exited)
        && is_project(release)
}

/// The timer of a service that keeps failing.
#[derive(Debug, Default)]
pub(super) struct PeerWait {
    /// The number of finished steps when the timer last began, and that time.
    began: Option<(usize, Duration)>,
    /// The service's failures in a row when the time ran out. One more attempt follows.
    failures_at_expiry: Option<u32>,
}

impl PeerWait {
    /// Begins the timer again if a peer has come up since the last call, or is still on its first attempt. Returns
    /// whether it did.
    pub(super) fn follow_peers(
        &mut self,
        state: &State,
        stack: &Stack,
        service: &Service,
        elapsed: Duration,
    ) -> bool {
        let steps = stack.deployment.steps.iter();
        let done = steps.filter(|step| step.state == StepState::Done).count();
        let has_progressed = self.began.is_none_or(|(before, _)| before != done)
            || unfinished_peers(state, stack, service).any(|peer| failures(state, peer) == 0);
        if has_progressed {
            self.began = Some((done, elapsed));
            self.failures_at_expiry = None;
        }
        has_progressed
    }

    /// Returns whether the service has failed once more after the time ran out. A peer that runs at this moment may be
    /// about to succeed, so the answer waits for it.
    pub(super) fn is_over(
        &mut self,
        state: &State,
        stack: &Stack,
        service: &Service,
        elapsed: Duration,
    ) -> bool {
        if self
            .began
            .is_none_or(|(_, began)| elapsed < began + PEERS_WAIT)
        {
            return false;
        }
        let failures_now = failures(state, service);
        failures_now != *self.failures_at_expiry.get_or_insert(failures_now)
            && !unfinished_peers(state, stack, service).any(|peer| is_running(state, peer))
    }
}

/// Returns the other services whose steps are in progress.
fn unfinished_peers<'a>(
    state: &'a State,
    stack: &'a Stack,
    service: &'a Service,
) -> impl Iterator<Item = &'a Service> {
    let steps = stack.deployment.steps.iter();
    steps.filter_map(move |step| match step.state {
        StepState::Running { service: id, .. } if id != service.id => state.service(id),
        StepState::Pending | StepState::Running { .. } | StepState::Done | StepState::Failed(_) => {
            None
        }
    })
}

/// Returns the most failures in a row that a slot of the service has had with its present template.
fn failures(state: &State, service: &Service) -> u32 {
    let tasks = state.tasks_of_service(service.id);
    let present = tasks.filter(|task| task.template_version == service.template_version);
    present.map(failures_in_a_row).max().unwrap_or(0)
}

fn is_running(state: &State, service: &Service) -> bool {
    let mut tasks = state.tasks_of_service(service.id);
    tasks.any(|task| [TaskState::Starting, TaskState::Running].contains(&task.status.state))
}
