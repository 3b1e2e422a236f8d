//! Health checks of services. The agent runs them, independent of the executor.

use std::time::Duration;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Probe {
    /// Runs in the container. Exit code 0 passes. With `shell`, `argv` has one element that the
    /// container's shell runs, like Docker's CMD-SHELL.
    Command { argv: Vec<String>, shell: bool },
    /// Sends a `GET` to the container's address. A status of 200 to 399 passes.
    Http { port: u16, path: String },
    /// Passes if a connection opens.
    Tcp { port: u16 },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HealthCheck {
    pub probe: Probe,
    /// Delay between the end of one probe and the start of the next. Until the first pass, probes
    /// may run more often.
    pub interval: Duration,
    pub timeout: Duration,
    /// Number of failures in a row that make a task unhealthy.
    pub retries: u32,
    /// Failures within this time after the start do not count. The first pass ends the period.
    pub start_period: Duration,
}

/// Replaces parts of a health check's timing. `None` keeps a part unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HealthTiming {
    pub interval: Option<Duration>,
    pub timeout: Option<Duration>,
    pub retries: Option<u32>,
    pub start_period: Option<Duration>,
}

impl HealthTiming {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn apply(self, check: &mut HealthCheck) {
        check.interval = self.interval.unwrap_or(check.interval);
        check.timeout = self.timeout.unwrap_or(check.timeout);
        check.retries = self.retries.unwrap_or(check.retries);
        check.start_period = self.start_period.unwrap_or(check.start_period);
    }
}

impl Probe {
    /// Parses the `Test` of a Docker HEALTHCHECK, which begins with `CMD` or `CMD-SHELL`. Returns
    /// `None` for `NONE`, for an empty test and for kinds that later engines may add.
    #[must_use]
    pub fn from_test(test: &[String]) -> Option<Self> {
        let (kind, argv) = test.split_first()?;
        let shell = match kind.as_str() {
            "CMD-SHELL" => true,
            "CMD" => false,
            _ => return None,
        };
        (!argv.is_empty()).then(|| Probe::Command {
            argv: argv.to_vec(),
            shell,
        })
    }
}

impl HealthCheck {
    /// Default timing of a service's own check. With Docker's defaults (30 s, 30 s, 3), a rollout
    /// would wait half a minute for the first probe of each task.
    pub const INTERVAL: Duration = Duration::from_secs(5);
    pub const TIMEOUT: Duration = Duration::from_secs(5);
    pub const RETRIES: u32 = 3;
    pub const START_PERIOD: Duration = Duration::ZERO;

    /// Creates a service's own check with the default timing.
    #[must_use]
    pub fn new(probe: Probe) -> Self {
        Self {
            probe,
            interval: Self::INTERVAL,
            timeout: Self::TIMEOUT,
            retries: Self::RETRIES,
            start_period: Self::START_PERIOD,
        }
    }
}

/// Source of a service's health check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum HealthPolicy {
    /// Uses the image's HEALTHCHECK, if there is one.
    #[default]
    FromImage,
    /// Runs no health check, even if the image has one.
    Disabled,
    Check(HealthCheck),
}
