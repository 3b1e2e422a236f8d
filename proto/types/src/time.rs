//! Timestamps and the longest duration. This module reads no clock.

use std::{fmt, ops::Add, time::Duration};

use serde::{Deserialize, Serialize};

/// Maximum of all configured durations. Longer waits are useless, and the sum of a time and a few
/// durations stays far from overflow.
pub const DURATION_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// Two clocks agree if they differ by no more than this. Hosts without NTP drift by about a minute in a month.
pub const CLOCK_TOLERANCE: Duration = Duration::from_mins(5);

/// Milliseconds since the Unix epoch.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Timestamp(u64);

impl Timestamp {
    pub const EPOCH: Timestamp = Timestamp(0);
    /// The start of 2025, which is before the first release. Hosts without a battery boot with earlier dates.
    pub const EARLIEST_PLAUSIBLE: Timestamp = Timestamp(1_735_689_600_000);
    /// Last moment of the year 9999. The string form of later times would need another digit.
    pub const MAX: Timestamp = Timestamp(253_402_300_799_999);

    #[must_use]
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis)
    }

    #[must_use]
    pub const fn millis(self) -> u64 {
        self.0
    }

    /// Returns the time since `earlier`, or zero if `earlier` is in fact later. The clocks of two
    /// leaders can differ.
    #[must_use]
    pub fn since(self, earlier: Timestamp) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    /// Returns the time that is `span` before this one, or the epoch.
    #[must_use]
    pub fn minus(self, span: Duration) -> Timestamp {
        Timestamp::EPOCH + self.since(Timestamp::EPOCH + span)
    }

    /// Returns whether a clock that showed this time was ahead of the one that shows `now`.
    #[must_use]
    pub fn is_ahead_of(self, now: Timestamp) -> bool {
        self.since(now) > CLOCK_TOLERANCE
    }
}

impl Add<Duration> for Timestamp {
    type Output = Timestamp;
    fn add(self, after: Duration) -> Timestamp {
        Timestamp(
            self.0
                .saturating_add(u64::try_from(after.as_millis()).unwrap_or(u64::MAX)),
        )
    }
}

/// Formats the time as RFC 3339, in UTC and with milliseconds.
impl fmt::Display for Timestamp {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let days = self.0 / 86_400_000;
        let of_day = self.0 % 86_400_000;
        let (year, month, day) = civil(days);
        let hour = of_day / 3_600_000;
        let minute = of_day / 60_000 % 60;
        let second = of_day / 1_000 % 60;
        let milli = of_day % 1_000;
        write!(
            out,
            "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{milli:03}Z"
        )
    }
}

/// Converts days since 1970-01-01 to year, month and day of the proleptic Gregorian calendar.
/// Counts in eras of 400 years that start on 1 March (Howard Hinnant, "chrono-Compatible Low-Level
/// Date Algorithms").
fn civil(days: u64) -> (u64, u64, u64) {
    let shifted = days + 719_468;
    let era = shifted / 146_097;
    let of_era = shifted % 146_097;
    let year_of_era = (of_era - of_era / 1_460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * of_year + 2) / 153;
    let day = of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 {
        month_from_march + 3
    } else {
        month_from_march - 9
    };
    (year_of_era + era * 400 + u64::from(month <= 2), month, day)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shows_rfc_3339() {
        let shown = |ms| Timestamp::from_millis(ms).to_string();
        assert_eq!(shown(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(shown(951_827_696_789), "2000-02-29T12:34:56.789Z");
        assert_eq!(shown(1_795_305_600_000), "2026-11-22T00:00:00.000Z");
    }

    #[test]
    fn a_clock_that_went_back_gives_a_duration_of_zero() {
        assert_eq!(
            Timestamp::from_millis(5).since(Timestamp::from_millis(9)),
            Duration::ZERO
        );
    }
}
