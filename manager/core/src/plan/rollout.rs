//! Settings of a service's rollout, and simple queries on it that several stages use.

use muster_types::{
    rollout::{Rollout, RolloutState, UpdateConfig, UpdateOrder},
    service::Service,
};

pub(super) fn config(service: &Service) -> &UpdateConfig {
    // A finished rollback does not affect how the next drain proceeds.
    let back = service
        .rollout
        .as_ref()
        .is_some_and(|rollout| rollout.state.is_rollback() && !rollout.state.is_over());
    if back {
        &service.spec.rollback
    } else {
        &service.spec.update
    }
}

/// Returns the order in which a slot's old and new task take turns. The tasks of a job do not run
/// beside each other, because both would do the same work. A writer has one task on its data, unless it
/// declares that it shares the data.
pub(super) fn order(service: &Service) -> UpdateOrder {
    if service.run.is_some() {
        return UpdateOrder::StopFirst;
    }
    service.spec.effective_order(config(service).order)
}

/// Returns whether the rollout waits for a user.
pub(super) fn is_paused(rollout: &Rollout) -> bool {
    rollout.hook.is_some() || rollout.state.is_held()
}

pub(super) fn completed(rollout: &Rollout) -> RolloutState {
    if rollout.state.is_rollback() {
        RolloutState::RollbackCompleted
    } else {
        RolloutState::Completed
    }
}

pub(super) fn paused(rollout: &Rollout) -> RolloutState {
    if rollout.state.is_rollback() {
        RolloutState::RollbackPaused
    } else {
        RolloutState::Paused
    }
}
