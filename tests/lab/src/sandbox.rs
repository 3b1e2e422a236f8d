//! Runs a test in a process of its own, with a timeout. `#[muster_lab::test]` calls this module.
//!
//! As root, that process also has its own network, firewall, mounts, cgroups and disk, and no route out. It cannot see
//! the machine's Docker Engine. Everything that it leaves is removed, however it or the test harness exits.
//!
//! The test's executable runs twice: [`outside`] starts it again for this one test, and [`inside`]
//! runs the test's body.

mod inside;
mod outside;
mod slots;
#[cfg(test)]
mod tests;

use std::{env, time::Duration};

pub use inside::current;
pub(crate) use inside::record_skip;

/// Names the directory for the test's logs. It is set only inside a sandbox.
const LOG_DIR: &str = "MUSTER_SANDBOX_LOGS";
/// Replaces the timeout of each test.
const TIMEOUT_SECONDS: &str = "MUSTER_TEST_TIMEOUT";

// The files in that directory through which a test reports its result.
const FAILED: &str = "failed";
const FINISHED: &str = "finished";
const SKIPPED: &str = "skipped";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContainerEngine {
    Embedded,
    /// The sandbox has a Docker Engine at the usual socket.
    Docker,
}

/// The timers of the clusters that a test creates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timers {
    Production,
    /// A daemon that stalls on a busy machine loses neither its leadership nor its tasks.
    Relaxed {
        lease_seconds: u64,
    },
}

impl Timers {
    pub const RELAXED: Self = Self::Relaxed { lease_seconds: 60 };
}

#[derive(Debug)]
pub struct TestSpec {
    /// The test's name, after that of its crate.
    pub path: &'static str,
    /// The engine of real containers.
    pub engine: Option<ContainerEngine>,
    pub timers: Timers,
    /// No other sandbox runs beside this one.
    pub alone: bool,
    pub minutes: u64,
    pub body: fn(),
}

impl TestSpec {
    /// The default timeout. It leaves room for a wait to reach its own deadline, which gives the better message.
    pub const MINUTES: u64 = 5;

    fn name(&self) -> &'static str {
        self.path.split_once("::").expect("a path in a crate").1
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(match env::var(TIMEOUT_SECONDS) {
            Ok(seconds) => seconds
                .parse()
                .expect("MUSTER_TEST_TIMEOUT is a number of seconds"),
            Err(_) => self.minutes * 60,
        })
    }
}

#[track_caller]
pub fn run(test: &'static TestSpec) {
    match env::var_os(LOG_DIR) {
        Some(logs) => inside::run(test, logs.into()),
        None => outside::run(test),
    }
}
