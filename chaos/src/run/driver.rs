//! The driver of `run` and of its presets. It runs the clients, injects and undoes the faults of a round, waits for
//! convergence, and records the verdict. It does not know what a host is or what the clients do.

use std::{
    fmt::Debug,
    fs,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use anyhow::{Error, Result};

use super::{
    faults::{Fault, Strike},
    page,
    record::{Invariant, Recorder, SpanKind},
};
use crate::lab;

/// A cluster with its workload.
pub(super) trait Scenario: Debug + Sync + 'static {
    type Host: Debug + Sync;

    /// Returns the index and the name of a host.
    fn identify(host: &Self::Host) -> (usize, &str);

    fn recorder(&self) -> &Recorder;

    /// Waits until the cluster has recovered, and checks it.
    fn converge(&self) -> Result<()>;

    /// Returns each log, after the prefix with which a panic in it is reported.
    fn logs(&self) -> Vec<(String, String)>;
}

/// The mean interval in milliseconds, and the step that the client repeats.
pub(super) type Client<'a> = (u64, Box<dyn FnMut() + Send + 'a>);

/// Stops the clients, also after a panic.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs each client in a thread until the rounds are over.
pub(super) fn with_clients(
    clients: Vec<Client<'_>>,
    rounds: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let stopped = &AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = StopOnDrop(stopped);
        for (interval_ms, mut step) in clients {
            scope.spawn(move || {
                while !stopped.load(Ordering::Relaxed) {
                    step();
                    // The jitter keeps the clients from sending at the same moments.
                    thread::sleep(Duration::from_millis(rand::random_range(
                        interval_ms / 2..interval_ms * 3 / 2,
                    )));
                }
            });
        }
        rounds()
    })
}

/// Injects the faults after `lead`, and undoes each after `hold`. Then lets `finish` complete the work that is under
/// way, and waits for convergence. Returns for each fault whether it has happened.
pub(super) fn disturb<S: Scenario>(
    run: &S,
    strikes: &[(&Fault<S>, Strike<'_, S>)],
    lead: Duration,
    hold: impl Fn(&S::Host) -> Result<()> + Sync,
    finish: impl FnOnce() -> Result<()>,
) -> Result<Vec<bool>> {
    let struck = lab::each(strikes, |(fault, strike)| {
        if fault.operation().is_none() {
            thread::sleep(lead);
        }
        fault.apply(strike, || hold(strike.host))
    })?;
    let began = run.recorder().now();
    finish()?;
    run.converge()?;
    run.recorder()
        .span(SpanKind::Recovery, "recovery", None, began);
    Ok(struck)
}

/// Records the error that has stopped a run as a violation.
pub(super) fn record_failure(run: &impl Scenario, error: &Error) {
    let invariant = error
        .downcast_ref()
        .copied()
        .unwrap_or(Invariant::Completion);
    run.recorder().violation(
        invariant,
        format!("{error:#}").trim_start_matches(&format!("{invariant}: ")),
    );
}

/// Checks the logs, and writes the page. Returns whether the run has passed.
pub(super) fn conclude(run: &impl Scenario, seed: u64, summary: &str, page: &Path) -> Result<bool> {
    // A daemon can survive a panic in one of its tasks.
    for (prefix, log) in run.logs() {
        for line in log.lines().filter(|line| line.contains("panicked at")) {
            run.recorder()
                .violation(Invariant::NoPanic, &format!("{prefix}: {line}"));
        }
    }
    let record = run.recorder().record();
    fs::write(page, page::render(&record, seed, summary))?;
    Ok(record.violations.is_empty())
}
