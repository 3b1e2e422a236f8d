//! Decides when the leader sets the state's time back to its own clock
//! ([ADR 46](../../../docs/adr/0046-wrong-clocks.md)).

use std::time::Duration;

use muster_core::{cluster::liveness::Liveness, formats::LOG_FORMAT, state::State};
use muster_types::time::Timestamp;
use tokio::time::Instant;

/// Time for which the leader's clock must have been confirmed. Nodes that contradict it call within this time, and
/// NTP sets the clock of a host that has just booted.
const CONFIRMATION_TIME: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct ClockWatch {
    /// Since then, every check has found the state ahead of a confirmed clock.
    ahead_since: Option<Instant>,
}

impl ClockWatch {
    /// Returns whether to set the state's time back now. `is_ahead` is the result of [`is_state_ahead`].
    pub(super) fn is_due(&mut self, is_ahead: bool) -> bool {
        if !is_ahead {
            self.ahead_since = None;
            return false;
        }
        let ahead_since = self.ahead_since.get_or_insert_with(Instant::now);
        ahead_since.elapsed() >= CONFIRMATION_TIME
    }
}

/// Returns whether the state's time is ahead of a clock that is probably right, and can be set back.
pub(super) fn is_state_ahead(state: &State, liveness: &Liveness, wall_time: Timestamp) -> bool {
    state.stamped().is_ahead_of(wall_time)
        && wall_time >= Timestamp::EARLIEST_PLAUSIBLE
        && state.log_format() >= LOG_FORMAT
        && liveness.confirms_leaders_clock(state)
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_check_that_finds_no_reason_begins_the_wait_again() {
        let mut watch = ClockWatch::default();
        assert!(!watch.is_due(true));
        advance(CONFIRMATION_TIME).await;
        assert!(!watch.is_due(false));
        assert!(!watch.is_due(true));
        advance(CONFIRMATION_TIME).await;
        assert!(watch.is_due(true));
    }
}
