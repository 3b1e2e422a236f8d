//! The health check of one running container. It runs the probes and reports what they mean for the
//! task.
//!
//! The task's actor requests one finding after another and acts on it. [`judge`] decides which
//! failures count.
//!
//! [`judge`]: super::judge

use std::{
    net::IpAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use muster_types::health::HealthCheck;
use tokio::time::{Instant, sleep_until};

use super::{
    judge::{HealthEvaluator, ProbeReading},
    probe::{ProbeTarget, probe},
};
use crate::{
    executor::{
        ContainerId, Executor,
        inventory::{HealthDetails, HealthStatus},
    },
    health::{judge::HealthState, probe::ProbeResult},
    volumes::Freezes,
};

/// After this long without a response, another probe starts if the task is not ready yet. A probe
/// that has hung since before the app was up would otherwise hide its readiness until the check's
/// timeout.
const HANGS_AFTER: Duration = Duration::from_secs(5);
/// Maximum number of probes of one task that run at the same time. Each may be a process in the
/// container, within its memory limit.
const PROBES_MAX: u32 = 3;

/// Time after the first failure in which nothing is reported. Most apps fail their first probes
/// while they start, which is not worth a report.
const QUIET: Duration = Duration::from_secs(1);
/// Time until the next report of a task that is not ready. It doubles each time, because every
/// report is an entry in the managers' log and a check's output may change with every probe.
const REPORT_INTERVAL_FIRST: Duration = Duration::from_secs(5);

/// Finding of the health check.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum HealthFinding {
    /// The task has not been ready yet. Holds the reason if it is time to report it.
    Starting(Option<String>),
    /// The engine could not run the probe. Holds the engine's error.
    NotRun(String),
    Healthy,
    /// A task that was ready is failing. Holds the number of failures in a row and the output of
    /// the last one.
    Failing(u32, String),
    /// Holds the output of the last probe.
    Unhealthy(String),
}

/// Result of the check before a checkup begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PriorHealth {
    NeverPassed,
    /// The container had passed before this agent started.
    Passed,
}

struct CompletedProbe {
    began: Instant,
    response: ProbeResult,
}

pub(crate) struct HealthMonitor {
    executor: Arc<dyn Executor>,
    container: ContainerId,
    address: Option<IpAddr>,
    check: Arc<HealthCheck>,
    judge: HealthEvaluator,
    /// Start of the container's process.
    started: Instant,
    running: FuturesUnordered<BoxFuture<'static, CompletedProbe>>,
    /// Start of the last probe.
    last: Instant,
    /// Start of the next probe. `None` means after one of the running probes has finished.
    next: Option<Instant>,
    reports: ReportThrottle,
    freezes: Freezes,
}

impl HealthMonitor {
    pub(crate) fn new(
        executor: Arc<dyn Executor>,
        container: ContainerId,
        address: Option<IpAddr>,
        check: HealthCheck,
        started: Instant,
        before: PriorHealth,
        freezes: Freezes,
    ) -> Self {
        let judge = match before {
            PriorHealth::NeverPassed => HealthEvaluator::new(&check),
            PriorHealth::Passed => HealthEvaluator::resumed(&check),
        };
        let now = Instant::now();
        let checkup = Self {
            executor,
            container,
            address,
            check: Arc::new(check),
            judge,
            started,
            running: FuturesUnordered::new(),
            last: now,
            next: Some(now),
            reports: ReportThrottle::default(),
            freezes,
        };
        checkup.publish(
            if before == PriorHealth::Passed {
                HealthState::Healthy
            } else {
                HealthState::Starting
            },
            None,
        );
        checkup
    }

    /// Shows the state to clients of the engine. `output` is that of the last probe.
    fn publish(&self, state: HealthState, output: Option<&str>) {
        let Some(inventory) = self.executor.inventory() else {
            return;
        };
        let (status, failures) = match state {
            HealthState::Starting => (HealthStatus::Starting, 0),
            HealthState::Healthy => (HealthStatus::Healthy, 0),
            HealthState::Failing(failures) => (HealthStatus::Healthy, failures),
            HealthState::Unhealthy => (HealthStatus::Unhealthy, self.check.retries),
        };
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let health = HealthDetails {
            check: (*self.check).clone(),
            status,
            failures,
            output: output.unwrap_or_default().to_owned(),
            probed_ms: output.and(u64::try_from(now.as_millis()).ok()),
        };
        inventory.set_health(&self.container, health);
    }

    pub(crate) fn retries(&self) -> u32 {
        self.check.retries
    }

    /// Returns with the next finding. Cancel-safe.
    pub(crate) async fn finding(&mut self) -> HealthFinding {
        loop {
            tokio::select! {
                biased;
                Some(probed) = self.running.next() => {
                    if let Some(finding) = self.record(probed) {
                        return finding;
                    }
                }
                () = due(self.next) => {
                    let since = self.last;
                    let silence = since.elapsed();
                    let hangs = !self.running.is_empty() && silence >= HANGS_AFTER;
                    self.start();
                    if hangs {
                        let why = format!("the health check has not responded for {} s", silence.as_secs());
                        return HealthFinding::Starting(self.reports.due(since, Instant::now()).then_some(why));
                    }
                }
            }
        }
    }

    fn start(&mut self) {
        let executor = self.executor.clone();
        let container = self.container.clone();
        let check = self.check.clone();
        let address = self.address;
        let began = Instant::now();
        let probe = async move {
            let response = probe(
                &*executor,
                ProbeTarget {
                    container: &container,
                    address,
                },
                &check,
            )
            .await;
            CompletedProbe { began, response }
        };
        self.running.push(probe.boxed());
        self.last = began;
        let may_overlap = !self.judge.has_passed()
            && self.check.timeout > HANGS_AFTER
            && self.running.len() < PROBES_MAX as usize;
        self.next = may_overlap.then(|| began + HANGS_AFTER.max(self.check.timeout / PROBES_MAX));
    }

    /// Evaluates the response to a probe. A probe that the engine could not run counts
    /// neither way, so a task that is ready stays ready.
    fn record(
        &mut self,
        CompletedProbe { began, response }: CompletedProbe,
    ) -> Option<HealthFinding> {
        let now = Instant::now();
        let (reading, output) = match response {
            ProbeResult::Pass => (Some(ProbeReading::Pass), String::new()),
            // A backup has kept the container from responding.
            ProbeResult::Fail(_) | ProbeResult::Unknown(_)
                if self.freezes.since(&self.container, began) =>
            {
                (None, String::new())
            }
            ProbeResult::Fail(output) => (Some(ProbeReading::Fail), output),
            ProbeResult::Unknown(why) => {
                self.next = Some(now + self.judge.delay(now - self.started));
                return Some(HealthFinding::NotRun(why));
            }
        };
        let verdict = reading.map(|reading| {
            self.judge
                .record(reading, began - self.started, now - self.started)
        });
        if verdict == Some(HealthState::Healthy) {
            // The results of the other probes are older or will bring no news.
            self.running.clear();
        }
        self.next = Some(now + self.judge.delay(now - self.started));
        self.publish(verdict?, Some(&output));
        Some(match verdict? {
            HealthState::Starting => {
                HealthFinding::Starting(self.reports.due(began, now).then_some(output))
            }
            HealthState::Healthy => HealthFinding::Healthy,
            HealthState::Failing(failures) => HealthFinding::Failing(failures, output),
            HealthState::Unhealthy => HealthFinding::Unhealthy(output),
        })
    }
}

/// Waits until `at`. Pending while nothing is due.
async fn due(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => std::future::pending().await,
    }
}

/// Decides when failures of a task that is not ready yet are reported.
#[derive(Debug, Default)]
struct ReportThrottle {
    first_failure: Option<Instant>,
    last: Option<(Instant, Duration)>,
}

impl ReportThrottle {
    /// Returns whether to report the failure of a probe that began at `began`. If so, the caller
    /// must report it.
    fn due(&mut self, began: Instant, now: Instant) -> bool {
        let first_failure = *self.first_failure.get_or_insert(began);
        let delay = match self.last {
            Some((at, delay)) if now < at + delay => return false,
            Some((_, delay)) => delay * 2,
            None if now < first_failure + QUIET => return false,
            None => REPORT_INTERVAL_FIRST,
        };
        self.last = Some((now, delay));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_check_is_reported_soon_and_then_less_and_less() {
        let mut reports = ReportThrottle::default();
        let begin = Instant::now();
        let at = |half_seconds: u32| begin + Duration::from_millis(500) * half_seconds;
        let reported: Vec<u32> = (0..200)
            .filter(|now| reports.due(at(*now), at(*now)))
            .collect();
        assert_eq!(reported, [2, 12, 32, 72, 152]);
    }
}
