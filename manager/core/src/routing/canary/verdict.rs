//! Compares the requests of two versions. A rollback needs proof, and a promotion the absence of doubt.

#[cfg(test)]
mod tests;

use std::time::Duration;

use muster_types::{
    canary::{AnalysisState, CanaryAnalysis, Percent},
    route::report::{LATENCY_CLASSES, VersionCounts},
};

use super::evidence::Sample;

/// Probability that one of the three comparisons fails a version that is as good as the old one.
const ALPHA: f64 = 0.003;
/// Number of requests for a promotion. With the default settings, one request a second gives the canaries 30.
const REQUESTS_MIN: u64 = 20;
/// Canaries that fail this many requests and serve none need no comparison. With a high weight there is none yet.
const ALL_FAILED_MIN: u64 = 14;
/// If the canaries have this many times the requests of the old version, they have replaced it.
const ALONE_MIN: u64 = 100;
/// An analysis without a verdict continues up to this multiple of its duration.
const EXTENSION: u32 = 2;
/// A smaller difference of latencies can come from the tasks' hosts.
const SLOWDOWN_MIN: Duration = Duration::from_millis(20);

type Measure = fn(&VersionCounts) -> u64;

/// What counts against a version. The first [`FATAL_SIGNS`] can fail it, and the others only prevent its promotion.
const SIGNS: [(&str, Measure); 4] = [
    ("errors", |counts| counts.finished.errors),
    ("requests without a response", |counts| counts.unanswered),
    ("open requests", |counts| counts.open),
    ("responses of 4xx", |counts| counts.finished.statuses[3]),
];
const FATAL_SIGNS: usize = 2;

fn share(percent: Percent) -> f64 {
    f64::from(percent.0) / f64::from(Percent::ALL.0)
}

fn requests(counts: &VersionCounts) -> u64 {
    counts.finished.requests().saturating_add(counts.open)
}

fn latency(counts: &VersionCounts) -> f64 {
    counts.finished.waits.sum.as_secs_f64() / counts.finished.requests().max(1) as f64
}

fn slower_than(class: usize, counts: &VersionCounts) -> Sample {
    let from = |class: usize| {
        counts.latencies[class..]
            .iter()
            .copied()
            .fold(0, u64::saturating_add)
    };
    Sample::new(from(class + 1), from(0))
}

fn shown(counts: &VersionCounts) -> String {
    let errors = counts.finished.errors;
    let requests = requests(counts);
    format!(
        "{errors} of {requests} requests ({:.1}%) at a mean latency of {:.1} ms",
        Sample::new(errors, requests).rate() * 100.0,
        latency(counts) * 1e3
    )
}

/// Latency counts only after the duration, because new tasks warm up.
pub(super) fn judge(
    analysis: &CanaryAnalysis,
    stable: &VersionCounts,
    canary: &VersionCounts,
    elapsed: Duration,
) -> Option<AnalysisState> {
    let figures = || {
        format!(
            "the canaries failed {}, the old version {}",
            shown(canary),
            shown(stable)
        )
    };
    let limit = share(analysis.max_errors);
    let is_alone = requests(stable) == 0;
    let mut doubts = Vec::new();
    for (position, (name, measure)) in SIGNS.into_iter().enumerate() {
        let [old, new] =
            [stable, canary].map(|counts| Sample::new(measure(counts), requests(counts)));
        if new.rate() <= limit {
            continue;
        }
        let is_over_limit = old.rate() <= limit && new.exceeds_rate(limit, ALPHA);
        let is_total = measure(canary) >= canary.finished.requests();
        let is_proven = new.exceeds(old, ALPHA)
            || is_total && measure(canary) >= ALL_FAILED_MIN && old.rate() <= new.rate() / 2.0
            || is_over_limit && requests(canary) / ALONE_MIN > requests(stable);
        let what = || {
            format!(
                "more than {} {name} ({} against {})",
                analysis.max_errors,
                measure(canary),
                measure(stable)
            )
        };
        let is_fatal = position < FATAL_SIGNS;
        if is_fatal && is_proven {
            return Some(AnalysisState::Failed(format!("{}: {}", what(), figures())));
        }
        if elapsed >= analysis.duration
            && (new.may_exceed(old)
                || if is_fatal {
                    is_alone || is_total || is_over_limit
                } else {
                    is_total && old.rate() <= limit
                })
        {
            doubts.push(what());
        }
    }
    if elapsed < analysis.duration {
        return None;
    }
    let allowed = (latency(stable) * share(analysis.max_slowdown)).max(SLOWDOWN_MIN.as_secs_f64());
    if !is_alone && latency(canary) > latency(stable) + allowed {
        // One slow request can double the mean.
        let alpha = ALPHA / LATENCY_CLASSES as f64;
        if (0..LATENCY_CLASSES)
            .any(|class| slower_than(class, canary).exceeds(slower_than(class, stable), alpha))
        {
            return Some(AnalysisState::Failed(format!(
                "more than {} slower: {}",
                analysis.max_slowdown,
                figures()
            )));
        }
        doubts.push("a few slow requests".to_owned());
    }
    let mut doubt =
        (!doubts.is_empty()).then(|| format!("no verdict because of {}", doubts.join(", and ")));
    if canary.finished.requests() < REQUESTS_MIN {
        doubt.get_or_insert_with(|| {
            format!("too few requests for a verdict, which needs {REQUESTS_MIN}")
        });
    }
    match doubt {
        None => Some(AnalysisState::Passed(figures())),
        Some(doubt) => (elapsed >= analysis.duration.saturating_mul(EXTENSION))
            .then(|| AnalysisState::Inconclusive(format!("{doubt}: {}", figures()))),
    }
}
