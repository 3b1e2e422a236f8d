//! A simulated container. No process runs: the state follows from the times at which the container
//! was started and signalled to stop.

use std::time::Duration;

use muster_types::{assignment::Assignment, id::TaskId, version::Fence};
use tokio::time::Instant;

use super::{
    super::{ContainerState, Exit, isolation_grace},
    script::{HealthScript, Script},
};

const EXIT_SIGKILL: i32 = 137;

#[derive(Debug)]
pub(super) struct Container {
    pub(super) task_id: TaskId,
    pub(super) fence: Fence,
    pub(super) script: Script,
    pub(super) isolation_grace: Option<Duration>,
    pub(super) assignment: Assignment,
    pub(super) created: Instant,
    started: Option<Instant>,
    termination: Option<(Instant, Exit)>,
}

impl Container {
    pub(super) fn new(assignment: &Assignment, script: Script) -> Self {
        Self {
            task_id: assignment.task_id,
            fence: assignment.fence,
            script,
            isolation_grace: isolation_grace(assignment),
            assignment: assignment.clone(),
            created: Instant::now(),
            started: None,
            termination: None,
        }
    }

    /// Starts the container and returns true, or returns false if it is already running. A
    /// container that has exited runs again, as in a real engine.
    pub(super) fn start(&mut self, now: Instant) -> bool {
        if matches!(self.state(now), ContainerState::Running { .. }) {
            return false;
        }
        self.started = Some(now);
        self.termination = self
            .script
            .exit
            .clone()
            .map(|(after_ms, exit)| (now + Duration::from_millis(after_ms), exit));
        true
    }

    /// Stops the container and returns its previous state. A container that was never started stays
    /// unchanged, and so does one that exits earlier by itself.
    pub(super) fn stop(&mut self, now: Instant, grace: Duration) -> ContainerState {
        let state = self.state(now);
        let requested = Duration::from_millis(self.script.stop_ms);
        let (after, code) = if requested <= grace {
            (requested, 0)
        } else {
            (grace, EXIT_SIGKILL)
        };
        let at = now + after;
        if self.started.is_some()
            && self
                .termination
                .as_ref()
                .is_none_or(|(termination, _)| *termination > at)
        {
            self.termination = Some((at, Exit::new(code)));
        }
        state
    }

    /// Stops a running container in an orderly way, as an engine does when it stops.
    pub(super) fn stop_with_engine(&mut self, now: Instant) {
        if matches!(self.state(now), ContainerState::Running { .. }) {
            self.termination = Some((
                now,
                Exit {
                    by_engine: true,
                    ..Exit::new(0)
                },
            ));
        }
    }

    pub(super) fn started_at(&self) -> Option<Instant> {
        self.started
    }

    pub(super) fn exits_at(&self) -> Option<Instant> {
        self.termination.as_ref().map(|(at, _)| *at)
    }

    pub(super) fn state(&self, now: Instant) -> ContainerState {
        match (&self.started, &self.termination) {
            (None, _) => ContainerState::Created,
            (Some(_), Some((at, exit))) if *at <= now => ContainerState::Exited(exit.clone()),
            (Some(_), _) => ContainerState::Running {
                address: self.script.address,
            },
        }
    }

    fn age(&self, now: Instant) -> Option<Duration> {
        self.started
            .map(|started| now.saturating_duration_since(started))
    }

    pub(super) fn hangs(&self, now: Instant) -> bool {
        match self.script.health {
            HealthScript::HangsUntil(ms) => self
                .age(now)
                .is_some_and(|age| age < Duration::from_millis(ms)),
            HealthScript::Passes
            | HealthScript::Fails
            | HealthScript::PassesFrom(_)
            | HealthScript::FailsFrom(_) => false,
        }
    }

    pub(super) fn is_healthy(&self, now: Instant) -> bool {
        match (self.age(now), self.script.health) {
            (None, _) | (Some(_), HealthScript::Fails) => false,
            (Some(_), HealthScript::Passes | HealthScript::HangsUntil(_)) => true,
            (Some(age), HealthScript::PassesFrom(ms)) => age >= Duration::from_millis(ms),
            (Some(age), HealthScript::FailsFrom(ms)) => age < Duration::from_millis(ms),
        }
    }

    pub(super) fn log(&self, now: Instant) -> Vec<String> {
        let mut lines = Vec::new();
        if self.started.is_some() {
            lines.push("simulated container started".to_owned());
            lines.extend(self.script.log.iter().cloned());
        }
        if let ContainerState::Exited(exit) = self.state(now) {
            lines.push(format!(
                "simulated container exited with code {}",
                exit.code
            ));
        }
        lines
    }
}
