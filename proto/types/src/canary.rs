//! Canary analysis: the requests through a service's routes decide about the promotion of its canaries.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

/// In hundredths of a percent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Percent(pub u32);

impl Percent {
    pub const ALL: Self = Self(10_000);
}

impl fmt::Display for Percent {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}%", f64::from(self.0) / 100.0)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanaryAnalysis {
    /// Share of the requests that the canaries get.
    pub weight: Percent,
    pub max_errors: Percent,
    /// Maximum increase of the mean latency over that of the old version.
    pub max_slowdown: Percent,
    pub duration: Duration,
}

impl Default for CanaryAnalysis {
    fn default() -> Self {
        Self {
            weight: Percent(1_000),
            max_errors: Percent(100),
            max_slowdown: Percent::ALL,
            duration: Duration::from_mins(5),
        }
    }
}

impl fmt::Display for CanaryAnalysis {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let duration = crate::show::duration(self.duration);
        write!(
            out,
            "{} of the requests for {duration}, with at most {} errors and {} slowdown",
            self.weight, self.max_errors, self.max_slowdown
        )
    }
}

/// A verdict has the figures that led to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AnalysisState {
    Running {
        since: Timestamp,
    },
    Passed(String),
    Failed(String),
    /// The requests support neither a promotion nor a rollback.
    Inconclusive(String),
}
