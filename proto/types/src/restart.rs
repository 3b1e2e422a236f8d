//! Restart policy: the conditions and the delay for a new task after one has exited in its slot.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RestartCondition {
    None,
    OnFailure,
    #[default]
    Any,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RestartPolicy {
    pub condition: RestartCondition,
    /// Fixed delay before each restart. `None` uses [`RestartPolicy::backoff`].
    pub delay: Option<Duration>,
    /// `None` means no limit.
    pub max_attempts: Option<u32>,
    /// Attempts older than this do not count towards `max_attempts`. With zero, all attempts count.
    pub window: Duration,
}

impl RestartPolicy {
    pub const BACKOFF_FIRST: Duration = Duration::from_millis(500);
    pub const BACKOFF_MAX: Duration = Duration::from_secs(60);
    /// Minimum time between the starts of tasks that fail one after the other, even if the
    /// requested delay is shorter.
    pub const LOOP_MIN: Duration = Duration::from_secs(1);
    /// Earlier failures are forgotten after a task has run this long.
    pub const STABLE_AFTER: Duration = Duration::from_secs(60);
    /// Time between two messages in which an agent reports on a slot in a crash loop. Managers may
    /// learn of a task's exit this much later.
    pub const LOOP_REPORT_INTERVAL: Duration = Duration::from_secs(1);
    /// Time after a failure for which a slot counts as in a crash loop. It is longer than the
    /// longest back-off, to leave some time for the attempt itself.
    pub const LOOP_MEMORY: Duration = Duration::from_secs(2 * Self::BACKOFF_MAX.as_secs());

    /// Returns the delay before the restart that follows `failures` failures in a row. It doubles
    /// each time, up to a maximum.
    #[must_use]
    pub fn backoff(failures: u32) -> Duration {
        let doublings = failures.saturating_sub(1).min(16);
        Self::BACKOFF_FIRST
            .saturating_mul(1 << doublings)
            .min(Self::BACKOFF_MAX)
    }
}

/// Earlier attempts to fill a slot. Each task hands the record to the next one, so it survives
/// the removal of the earlier tasks' rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartRecord {
    /// Failures in a row without a stable run between them.
    pub failures: u32,
    /// Restarts since the template last changed. Counts if `window` is zero.
    pub attempts: u32,
    /// Times of the restarts inside `window`, oldest first. Has at most
    /// [`RestartRecord::RECENT_MAX`] entries.
    pub recent: Vec<Timestamp>,
}

impl RestartRecord {
    /// Maximum number of attempts that are counted in one window. Higher limits are pointless.
    pub const RECENT_MAX: usize = 100;
}

/// Formats the value as flags accept it.
impl fmt::Display for RestartCondition {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(match self {
            RestartCondition::None => "none",
            RestartCondition::OnFailure => "on-failure",
            RestartCondition::Any => "any",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_its_cap() {
        let seconds: Vec<f32> = (0..10)
            .map(|n| RestartPolicy::backoff(n).as_secs_f32())
            .collect();
        assert_eq!(
            seconds,
            [0.5, 0.5, 1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 60.0, 60.0]
        );
        assert_eq!(RestartPolicy::backoff(u32::MAX), RestartPolicy::BACKOFF_MAX);
    }
}
