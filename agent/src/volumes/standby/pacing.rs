//! Decides which round the primary makes next, and how long it waits before that.

use std::time::Duration;

use muster_types::{
    standby::{StandbySettings, StandbyStep},
    version::Version,
};

/// Number of freezes in a row that may end without a commit before the rounds slow down. A single one says little,
/// because the host may have been busy.
const WASTED_FREEZES_MAX: u32 = 2;
/// The longest delay after a freeze, as a multiple of its length. The tasks are then frozen for 1 % of the time.
const REST_FACTOR_MAX: u32 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextRound {
    Ordinary,
    Last(Version),
    NotYet,
}

/// `finished` is the last round that is committed. `has_writers` is true while a task that writes to the volumes may
/// run, and `is_due` once the delay after the previous round is over.
///
/// A last round has no freeze, so it waits until the node itself sees that the tasks have stopped. If they run, the
/// move may have been cancelled, and the ordinary rounds go on.
pub(super) fn next_round(
    step: StandbyStep,
    finished: Option<Version>,
    has_writers: bool,
    is_due: bool,
) -> NextRound {
    if let StandbyStep::LastRound(version) = step
        && !has_writers
    {
        return if finished == Some(version) {
            NextRound::NotYet
        } else {
            NextRound::Last(version)
        };
    }
    if is_due {
        NextRound::Ordinary
    } else {
        NextRound::NotYet
    }
}

/// Returns the time from the start of a round to the start of the next one. `freeze` is the length of the round's
/// freeze, and `wasted_freezes` counts the freezes since the latest commit.
///
/// Freezes that keep failing cost the tasks time and protect nothing, so each further one doubles the delay.
pub(super) fn delay(settings: &StandbySettings, freeze: Duration, wasted_freezes: u32) -> Duration {
    let usual = settings.delay_after(freeze);
    let factor = 2_u32.saturating_pow(wasted_freezes.saturating_sub(WASTED_FREEZES_MAX));
    let longest = freeze.saturating_mul(REST_FACTOR_MAX).max(usual);
    usual.saturating_mul(factor).min(longest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_last_round_is_made_once_and_only_without_writers() {
        let version = Version(5);
        let step = StandbyStep::LastRound(version);
        for (finished, has_writers, is_due, expected) in [
            (None, false, false, NextRound::Last(version)),
            (Some(Version(3)), false, true, NextRound::Last(version)),
            (Some(version), false, true, NextRound::NotYet),
            (None, true, false, NextRound::NotYet),
            (None, true, true, NextRound::Ordinary),
            (Some(version), true, true, NextRound::Ordinary),
        ] {
            assert_eq!(next_round(step, finished, has_writers, is_due), expected);
        }
    }

    #[test]
    fn rounds_go_on_while_the_tasks_are_stopped() {
        let next = next_round(StandbyStep::Rounds, None, false, true);
        assert_eq!(next, NextRound::Ordinary);
    }

    #[test]
    fn only_repeated_failures_slow_the_rounds_down() {
        let settings = StandbySettings {
            max_loss: Some(Duration::from_mins(2)),
            ..StandbySettings::default()
        };
        let seconds = [0, 1, 2, 3, 4, 5, 1_000]
            .map(|wasted| delay(&settings, settings.max_pause, wasted).as_secs());
        assert_eq!(seconds, [20, 20, 20, 40, 80, 100, 100]);
        assert_eq!(delay(&settings, Duration::ZERO, 9), settings.every);
    }
}
