//! Limits how often the steps of a large deployment are read.
//!
//! The driver and a client's watch read all steps in each pass, so neither can miss a change. A larger deployment also
//! lasts longer. At a fixed interval, their work would therefore grow with the square of its size.

use std::time::Duration;

/// Lets each reader pass over 4,000 steps in a second.
const INTERVAL_PER_STEP: Duration = Duration::from_micros(250);
/// Many large deployments at once must not keep a failure from being noticed.
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Returns the minimum time between two passes over this many steps.
#[must_use]
pub fn pass_interval(steps: usize) -> Duration {
    let steps = u32::try_from(steps).unwrap_or(u32::MAX);
    INTERVAL_PER_STEP.saturating_mul(steps).min(INTERVAL_MAX)
}

#[cfg(test)]
mod tests {
    use muster_types::stack::SERVICES_MAX;

    use super::*;

    #[test]
    fn the_steps_that_are_read_in_a_second_do_not_grow_with_the_deployment() {
        for steps in [1, 200, SERVICES_MAX] {
            let passes = 1_000_000 / pass_interval(steps).as_micros();
            assert_eq!(passes * steps as u128, 4_000);
        }
    }
}
