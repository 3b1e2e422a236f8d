//! The times that the clock of a dry run jumps to. It jumps over delays and monitor windows, and
//! never to a progress deadline.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_types::{
    id::ServiceId,
    node::Availability,
    rollout::{Rollout, UpdateConfig},
    service::Service,
    task::Task,
    task_state::TaskState,
    time::Timestamp,
};

use crate::{plan::DirtySet, state::State};

#[derive(Debug, Default)]
pub(super) struct Timers(BTreeSet<(Timestamp, ServiceId)>);

impl Timers {
    /// Adds the wake-up times of a plan. `state` is the state after the plan.
    pub(super) fn add(&mut self, state: &State, wake: BTreeMap<ServiceId, Timestamp>) {
        for (id, at) in wake {
            let deadline = state.service(id).and_then(earliest_deadline);
            if deadline.is_none_or(|deadline| at < deadline) {
                self.0.insert((at, id));
            }
        }
    }

    /// Removes and returns the next time that a service waits for, with all services that do.
    pub(super) fn next_due(&mut self, state: &State) -> Option<(Timestamp, DirtySet)> {
        let mut due = DirtySet::default();
        while let Some((at, id)) = self.0.pop_first() {
            if is_unfinished(state, id) {
                due.add_service(id);
            }
            if !due.is_nothing() && self.0.first().is_none_or(|(next, _)| *next > at) {
                return Some((at, due));
            }
        }
        None
    }
}

/// Restarts the progress deadline of a rollout if the clock has passed it for another service.
pub(super) fn postpone_deadline(state: &mut State, id: ServiceId, now: Timestamp) {
    let is_late = |service: &&Service| earliest_deadline(service).is_some_and(|at| at <= now);
    if let Some(mut service) = state.service(id).filter(is_late).cloned() {
        if let Some(rollout) = &mut service.rollout {
            rollout.progressed_at = now;
        }
        state.put_service(service);
    }
}

/// Returns a time after the rollout's delay and monitor window, and not after its deadline.
fn earliest_deadline(service: &Service) -> Option<Timestamp> {
    let (rollout, config) = moving_rollout(service)?;
    let rest = if rollout.done.is_empty() {
        Duration::ZERO
    } else {
        config.delay.max(config.monitor)
    };
    let span = config.progress_deadline;
    (!span.is_zero()).then(|| rollout.progressed_at + rest + span)
}

fn moving_rollout(service: &Service) -> Option<(&Rollout, &UpdateConfig)> {
    let rollout = service.rollout.as_deref();
    let rollout = rollout.filter(|rollout| rollout.state.is_moving())?;
    let config = if rollout.state.is_rollback() {
        &service.spec.rollback
    } else {
        &service.spec.update
    };
    Some((rollout, config))
}

/// Returns whether tasks of the service still have to start or move. Other services are woken only
/// to clean up, which can be days later.
fn is_unfinished(state: &State, id: ServiceId) -> bool {
    let is_underway = |task: &Task| {
        let node = task.node_id.and_then(|node| state.node(node));
        task.status.state != TaskState::Running
            || task.waiting.is_some()
            || task.moves_to.is_some()
            || node.is_some_and(|node| node.spec.availability == Availability::Drain)
    };
    let mut active = state.tasks_of_service(id).filter(|task| task.is_active());
    state.service(id).and_then(moving_rollout).is_some() || active.any(is_underway)
}
