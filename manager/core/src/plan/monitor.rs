//! Monitor window of a slot that a rollout has replaced: the time in which a failure of its new task
//! counts against the rollout.

use std::time::Duration;

use muster_types::{
    rollout::{RolloutConfidence, RolloutState, UpdateConfig},
    service::Service,
    time::Timestamp,
};

use super::{rollout::config, slot_state::SlotState};

/// Returns when every relevant failure of a running task must have been reported.
pub(super) fn window_end(config: &UpdateConfig, state: SlotState) -> Option<Timestamp> {
    state
        .running_since()
        .map(|since| since + window(config, state))
}

pub(super) fn window(config: &UpdateConfig, state: SlotState) -> Duration {
    match state {
        SlotState::Filled { lag, .. } if !config.monitor.is_zero() => config.monitor + lag,
        SlotState::Filled { .. }
        | SlotState::Outdated
        | SlotState::Starting
        | SlotState::Finished
        | SlotState::Unavailable
        | SlotState::Unplaceable => config.monitor,
    }
}

/// Returns whether the first batch of an update is monitored so that a version that fails shortly after
/// it became ready does not reach the other slots. All slots of the batch keep their turns until the
/// window of the last one has elapsed. A rollback returns to a version that is known to work.
pub(super) fn watches_first_batch(service: &Service) -> bool {
    service.rollout.as_ref().is_some_and(|rollout| {
        rollout.state == RolloutState::Updating
            && rollout.trust == RolloutConfidence::Unproven
            && !config(service).monitor.is_zero()
    })
}

/// Returns until when a slot keeps its turn at least, after its task became ready.
pub(super) fn rests_until(service: &Service, state: SlotState) -> Option<Timestamp> {
    let config = config(service);
    let rest = if watches_first_batch(service) {
        config.delay.max(window(config, state))
    } else {
        config.delay
    };
    state.running_since().map(|since| since + rest)
}
