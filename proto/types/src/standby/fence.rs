//! The timing of the fence, which makes a primary stop serving before its copy is promoted.
//!
//! The leader and the standby's node both grant a lease, and the primary needs only one of them. It holds the lease for
//! [`lease_span`] from the time at which it *sent* a request that was granted, and then freezes its tasks. Each grantor
//! counts the whole fence from the time at which the last request *arrived*, or from its own start if that is later. A
//! request is sent before it arrives, so the tasks are frozen before both counts are complete. Every host uses only
//! its own monotonic clock.

use std::time::Duration;

/// Time that the primary has to notice the expiry and to freeze its tasks.
const FREEZE_MARGIN: Duration = Duration::from_secs(2);
/// The speeds of two hosts' clocks differ by less than one part in this many.
const DRIFT_DIVISOR: u32 = 20;

/// Returns how long a primary with this fence may serve after it has sent a request that was granted.
#[must_use]
pub fn lease_span(fence: Duration) -> Duration {
    fence.saturating_sub(FREEZE_MARGIN + fence / DRIFT_DIVISOR)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn the_primary_freezes_shortly_before_the_fence() {
        assert_eq!(lease_span(ms(60_000)), ms(55_000));
        assert_eq!(lease_span(ms(10_000)), ms(7_500));
        assert_eq!(lease_span(ms(1_000)), Duration::ZERO);
    }

    proptest! {
        /// The primary's clock is up to 4 % slower than those of the two grantors, and it needs 2 s to freeze.
        #[test]
        fn the_primary_is_frozen_before_both_grantors_have_waited(
            fence in 10_000..=86_400_000_u64,
            sent in [0..100_000_u64, 0..100_000_u64],
            delay in [0..20_000_u64, 0..20_000_u64],
            slowness in 0..=40_u32,
        ) {
            let served = lease_span(ms(fence)) * 1_000 / (1_000 - slowness);
            let frozen_at = ms(sent[0].max(sent[1])) + served + ms(2_000);
            let last_arrival = (sent[0] + delay[0]).max(sent[1] + delay[1]);
            prop_assert!(frozen_at < ms(last_arrival + fence));
        }
    }
}
