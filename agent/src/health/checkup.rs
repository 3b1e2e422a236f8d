//! The health check of one running container. It runs the probes and reports what they mean for the
//! task.
//!
//! The task's actor asks for one finding after another and acts on it. [`judge`] decides which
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
    judge::{Judge, Reading},
    probe::{Target, probe},
};
use crate::{
    executor::{
        ContainerId, Executor,
        inventory::{HealthDetails, HealthStatus},
    },
    health::{judge::HealthState, probe::ProbeResult},
};

/// After this long without an answer, another probe starts if the task is not ready yet. A probe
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
const REPORT_PAUSE_FIRST: Duration = Duration::from_secs(5);

/// Finding of the health check.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    /// The task has not been ready yet. Holds the reason if it is time to report it.
    Starting(Option<String>),
    Healthy,
    /// A task that was ready is failing. Holds the number of failures in a row and the output of
    /// the last one.
    Failing(u32, String),
    /// Holds the output of the last probe.
    Unhealthy(String),
}

/// Result of the check before a checkup begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Before {
    NeverPassed,
    /// The container had passed before this agent started.
    Passed,
}

struct Probed {
    began: Instant,
    answer: ProbeResult,
}

pub(crate) struct Checkup {
    executor: Arc<dyn Executor>,
    container: ContainerId,
    address: Option<IpAddr>,
    check: Arc<HealthCheck>,
    judge: Judge,
    /// Start of the container's process.
    started: Instant,
    running: FuturesUnordered<BoxFuture<'static, Probed>>,
    /// Start of the last probe.
    last: Instant,
    /// Start of the next probe. `None` means after one of the running probes has ended.
    next: Option<Instant>,
    reports: Reports,
}

impl Checkup {
    pub(crate) fn new(
        executor: Arc<dyn Executor>,
        container: ContainerId,
        address: Option<IpAddr>,
        check: HealthCheck,
        started: Instant,
        before: Before,
    ) -> Self {
        let judge = match before {
            Before::NeverPassed => Judge::new(&check),
            Before::Passed => Judge::resumed(&check),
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
            reports: Reports::default(),
        };
        checkup.publish(
            if before == Before::Passed {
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
    pub(crate) async fn finding(&mut self) -> Finding {
        loop {
            tokio::select! {
                biased;
                Some(probed) = self.running.next() => {
                    if let Some(finding) = self.hear(probed) {
                        return finding;
                    }
                }
                () = due(self.next) => {
                    let (since, silence) = (self.last, self.last.elapsed());
                    let hangs = !self.running.is_empty() && silence >= HANGS_AFTER;
                    self.start();
                    if hangs {
                        let why = format!("the health check has not answered for {} s", silence.as_secs());
                        return Finding::Starting(self.reports.due(since, Instant::now()).then_some(why));
                    }
                }
            }
        }
    }

    fn start(&mut self) {
        let (executor, container, check) = (
            self.executor.clone(),
            self.container.clone(),
            self.check.clone(),
        );
        let (address, began) = (self.address, Instant::now());
        let probe = async move {
            let answer = probe(
                &*executor,
                Target {
                    container: &container,
                    address,
                },
                &check,
            )
            .await;
            Probed { began, answer }
        };
        self.running.push(probe.boxed());
        self.last = began;
        let may_overlap = !self.judge.has_passed()
            && self.check.timeout > HANGS_AFTER
            && self.running.len() < PROBES_MAX as usize;
        self.next = may_overlap.then(|| began + HANGS_AFTER.max(self.check.timeout / PROBES_MAX));
    }

    /// Evaluates the answer to a probe. Returns `None` if a problem of the engine prevented the
    /// probe. The wait for the container's end notices such a problem too.
    fn hear(&mut self, Probed { began, answer }: Probed) -> Option<Finding> {
        let now = Instant::now();
        let (reading, output) = match answer {
            ProbeResult::Pass => (Some(Reading::Pass), String::new()),
            ProbeResult::Fail(output) => (Some(Reading::Fail), output),
            ProbeResult::Unknown(_) => (None, String::new()),
        };
        let verdict = reading.map(|reading| {
            self.judge
                .hear(reading, began - self.started, now - self.started)
        });
        if verdict == Some(HealthState::Healthy) {
            // The results of the other probes are older or will bring no news.
            self.running.clear();
        }
        self.next = Some(now + self.judge.pause());
        self.publish(verdict?, Some(&output));
        Some(match verdict? {
            HealthState::Starting => {
                Finding::Starting(self.reports.due(began, now).then_some(output))
            }
            HealthState::Healthy => Finding::Healthy,
            HealthState::Failing(failures) => Finding::Failing(failures, output),
            HealthState::Unhealthy => Finding::Unhealthy(output),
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
struct Reports {
    first_failure: Option<Instant>,
    last: Option<(Instant, Duration)>,
}

impl Reports {
    /// Returns whether to report the failure of a probe that began at `began`. If so, the caller
    /// must report it.
    fn due(&mut self, began: Instant, now: Instant) -> bool {
        let first_failure = *self.first_failure.get_or_insert(began);
        let pause = match self.last {
            Some((at, pause)) if now < at + pause => return false,
            Some((_, pause)) => pause * 2,
            None if now < first_failure + QUIET => return false,
            None => REPORT_PAUSE_FIRST,
        };
        self.last = Some((now, pause));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_check_is_reported_soon_and_then_less_and_less() {
        let (mut reports, begin) = (Reports::default(), Instant::now());
        let at = |half_seconds: u32| begin + Duration::from_millis(500) * half_seconds;
        let reported: Vec<u32> = (0..200)
            .filter(|now| reports.due(at(*now), at(*now)))
            .collect();
        assert_eq!(reported, [2, 12, 32, 72, 152]);
    }
}
