//! A sequential test of whether an event is more likely in one sample than in another.
//!
//! An ordinary test that is repeated each second rejects equal samples sooner or later. This one uses an e-process:
//! the likelihood of the counts under a uniform prior for each rate, divided by that under the best common rate. If
//! the rates are equal, a martingale with mean 1 bounds it. By Ville's inequality, it then ever reaches `1 / alpha`
//! with a probability of at most `alpha`. It depends only on the counts, so a new leader needs no history.

use std::f64::consts::TAU;

/// The log-likelihood ratio at two standard deviations.
const SUSPICION: f64 = 2.0;

#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    events: f64,
    others: f64,
}

impl Sample {
    /// Nodes read their counters one by one, so there can be more events than trials.
    pub(super) fn new(events: u64, trials: u64) -> Self {
        Self {
            events: events as f64,
            others: trials.saturating_sub(events) as f64,
        }
    }

    pub(super) fn rate(self) -> f64 {
        self.events / (self.events + self.others).max(1.0)
    }

    /// May be asked after each trial.
    pub(super) fn exceeds(self, other: Self, alpha: f64) -> bool {
        self.rate() > other.rate()
            && self.ln_mixture() + other.ln_mixture() - self.and(other).ln_best() >= -alpha.ln()
    }

    pub(super) fn exceeds_rate(self, rate: f64, alpha: f64) -> bool {
        self.rate() > rate && self.ln_mixture() - self.ln_likelihood(rate) >= -alpha.ln()
    }

    /// A G-test for a single look, which is wrong for about 1 in 40 equal samples.
    pub(super) fn may_exceed(self, other: Self) -> bool {
        self.rate() > other.rate()
            && self.ln_best() + other.ln_best() - self.and(other).ln_best() >= SUSPICION
    }

    fn and(self, other: Self) -> Self {
        Self {
            events: self.events + other.events,
            others: self.others + other.others,
        }
    }

    fn ln_likelihood(self, rate: f64) -> f64 {
        let part = |count: f64, rate: f64| if count > 0.0 { count * rate.ln() } else { 0.0 };
        part(self.events, rate) + part(self.others, 1.0 - rate)
    }

    fn ln_best(self) -> f64 {
        self.ln_likelihood(self.rate())
    }

    fn ln_mixture(self) -> f64 {
        ln_factorial(self.events) + ln_factorial(self.others)
            - ln_factorial(self.events + self.others + 1.0)
    }
}

/// Stirling's series, with an error below 0.001.
fn ln_factorial(n: f64) -> f64 {
    if n < 2.0 {
        0.0
    } else {
        n * n.ln() - n + (TAU * n).ln() / 2.0 + 1.0 / (12.0 * n)
    }
}
