//! Source of randomness for ids, jitter and election timeouts.

use std::{fmt::Debug, ops::Range, time::Duration};

use rand::Rng;

pub trait Random: Debug + Send + Sync + 'static {
    fn bits(&self) -> u64;
}

impl dyn Random {
    #[must_use]
    pub fn wide_bits(&self) -> u128 {
        (u128::from(self.bits()) << 64) | u128::from(self.bits())
    }

    /// Returns a random duration from the range. The distribution is nearly uniform, because the
    /// range is far smaller than that of the random numbers.
    #[must_use]
    pub fn duration(&self, range: Range<Duration>) -> Duration {
        let width =
            u64::try_from((range.end.saturating_sub(range.start)).as_millis()).unwrap_or(u64::MAX);
        range.start + Duration::from_millis(self.bits().checked_rem(width).unwrap_or(0))
    }
}

/// The host's own source of randomness.
#[derive(Clone, Copy, Debug, Default)]
pub struct HostRandom;

impl Random for HostRandom {
    fn bits(&self) -> u64 {
        rand::rng().random()
    }
}
