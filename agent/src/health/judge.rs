//! Decides what a series of probe results means. Pure: times are arguments.
//!
//! Until the first pass, probes run more often than the check specifies, so readiness is
//! noticed at once. Most of their failures do not count. A failure counts only if Docker could have
//! run its probe too. Docker waits for one interval before the first probe, and for one interval
//! after each one finishes. A task that never passes therefore gets at least as much time as it would
//! get from Docker.

use std::time::Duration;

use muster_types::health::HealthCheck;

/// Limits of the delay between probes of a task that has not passed yet. An exec costs the engine some tens of
/// milliseconds.
const EARLY_DELAY_MIN: Duration = Duration::from_millis(50);
const EARLY_DELAY_MAX: Duration = Duration::from_millis(500);

/// Returns the delay between two probes of a container of this age that has not passed yet. The delay grows with the
/// age, so a quick start is noticed at once, and a slow one costs few probes.
pub(super) fn early_delay(interval: Duration, age: Duration) -> Duration {
    interval.min((age / 4).clamp(EARLY_DELAY_MIN, EARLY_DELAY_MAX))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HealthState {
    /// Has not passed yet but still may.
    Starting,
    Healthy,
    /// Was healthy, and has failed this many times in a row since.
    Failing(u32),
    Unhealthy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProbeReading {
    Pass,
    Fail,
}

#[derive(Clone, Debug)]
pub(crate) struct HealthEvaluator {
    interval: Duration,
    retries: u32,
    passed: bool,
    /// Number of failures in a row.
    failures: u32,
    /// Failures of probes that began before this time do not count until the first pass. Measured
    /// from the container's start.
    counts_from: Duration,
}

impl HealthEvaluator {
    pub(crate) fn new(check: &HealthCheck) -> Self {
        Self {
            interval: check.interval,
            retries: check.retries.max(1),
            passed: false,
            failures: 0,
            counts_from: check.start_period.saturating_add(check.interval),
        }
    }

    /// Creates the judge for a container that had passed before this agent started.
    pub(crate) fn resumed(check: &HealthCheck) -> Self {
        Self {
            passed: true,
            ..Self::new(check)
        }
    }

    /// `began` and `finished` are the container's age at the start and the end of the probe.
    pub(crate) fn record(
        &mut self,
        reading: ProbeReading,
        began: Duration,
        finished: Duration,
    ) -> HealthState {
        match reading {
            ProbeReading::Pass => {
                self.passed = true;
                self.failures = 0;
                return HealthState::Healthy;
            }
            ProbeReading::Fail if self.passed => self.failures += 1,
            ProbeReading::Fail if began >= self.counts_from => {
                self.failures += 1;
                self.counts_from = finished.saturating_add(self.interval);
            }
            ProbeReading::Fail => {}
        }
        if self.failures >= self.retries {
            HealthState::Unhealthy
        } else if self.passed {
            HealthState::Failing(self.failures)
        } else {
            HealthState::Starting
        }
    }

    pub(crate) fn has_passed(&self) -> bool {
        self.passed
    }

    /// Returns the delay from the end of one probe to the start of the next, for a container of this age.
    pub(crate) fn delay(&self, age: Duration) -> Duration {
        if self.passed {
            self.interval
        } else {
            early_delay(self.interval, age)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use muster_types::health::Probe;
    use proptest::prelude::*;

    fn check(interval_s: u64, retries: u32, start_period_s: u64) -> HealthCheck {
        HealthCheck {
            probe: Probe::Tcp { port: 80 },
            interval: Duration::from_secs(interval_s),
            timeout: Duration::from_secs(1),
            retries,
            start_period: Duration::from_secs(start_period_s),
        }
    }

    /// Takes readings as `p` and `f`, one after each delay of an old container, and returns the
    /// verdicts as one character each.
    fn verdicts(mut judge: HealthEvaluator, readings: &str) -> String {
        let mut age = Duration::ZERO;
        let mut shown = String::new();
        for reading in readings.chars() {
            let verdict = judge.record(
                if reading == 'p' {
                    ProbeReading::Pass
                } else {
                    ProbeReading::Fail
                },
                age,
                age,
            );
            age += judge.delay(Duration::MAX);
            shown.push(match verdict {
                HealthState::Starting => 's',
                HealthState::Healthy => 'h',
                HealthState::Failing(failures) => char::from_digit(failures, 10).unwrap(),
                HealthState::Unhealthy => 'u',
            });
        }
        shown
    }

    #[test]
    fn table() {
        // With an interval of 1 s, there are two quick probes for each failure that counts.
        assert_eq!(
            verdicts(HealthEvaluator::new(&check(1, 3, 0)), "ffffff"),
            "ssssss"
        );
        assert_eq!(
            verdicts(HealthEvaluator::new(&check(1, 3, 0)), "fffffff"),
            "ssssssu"
        );
        assert_eq!(
            verdicts(HealthEvaluator::new(&check(1, 3, 1)), "fffffffff"),
            "ssssssssu"
        );
        assert_eq!(
            verdicts(HealthEvaluator::new(&check(1, 3, 0)), "fffpffpfff"),
            "sssh12h12u"
        );
        assert_eq!(
            verdicts(HealthEvaluator::new(&check(1, 3, 60)), "ffffpfff"),
            "ssssh12u"
        );
        assert_eq!(
            verdicts(HealthEvaluator::resumed(&check(1, 2, 60)), "ff"),
            "1u"
        );
        assert_eq!(
            verdicts(HealthEvaluator::resumed(&check(1, 0, 0)), "f"),
            "u"
        );
    }

    proptest! {
        /// A task that never passes has as much time as in Docker, however often it is probed and
        /// however long a probe takes. In Docker, the last probe that counts finishes after the start
        /// period and, for each retry, one interval and one probe.
        #[test]
        fn frequent_probes_take_no_time_from_a_task(
            interval in 1u64..10,
            retries in 1u32..5,
            start in 0u64..10,
            step_ms in 1u64..2_000,
            probe_ms in 0u64..20_000,
        ) {
            let check = check(interval, retries, start);
            let probe = Duration::from_millis(probe_ms);
            let mut judge = HealthEvaluator::new(&check);
            let mut began = Duration::ZERO;
            while judge.record(ProbeReading::Fail, began, began + probe) != HealthState::Unhealthy {
                began += Duration::from_millis(step_ms);
            }
            prop_assert!(began + probe >= check.start_period + (check.interval + probe) * retries);
        }
    }
}
