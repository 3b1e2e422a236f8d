//! The readiness check and the primary check of one running container.

use futures_util::{Stream, stream};
use muster_types::health::HealthCheck;
use tokio::time::{Instant, sleep_until};

use super::{
    judge::early_delay,
    probe::{ProbeResult, ProbeTarget, probe},
};
use crate::{executor::Executor, volumes::Freezes};

/// Yields the changes of the verdict, beginning with the first one. One pass counts at once, and a failure after
/// `retries` in a row. The error has the output of the last probe.
///
/// Until the first verdict, extra probes run between the regular ones. Their failures do not count.
pub(crate) fn verdicts(
    executor: &dyn Executor,
    freezes: &Freezes,
    target: ProbeTarget<'_>,
    check: &HealthCheck,
) -> impl Stream<Item = Result<(), String>> + Send {
    stream::unfold(
        (None::<bool>, Instant::now()),
        move |(passes, mut next)| async move {
            let mut failures = 0_u32;
            let first_at = next;
            let mut regular_at = next;
            loop {
                sleep_until(next).await;
                let is_regular = next >= regular_at;
                let began = Instant::now();
                let result = probe(executor, target, check).await;
                let now = Instant::now();
                if is_regular || matches!(result, ProbeResult::Pass) {
                    regular_at = now + check.interval;
                }
                next = regular_at;
                if passes.is_none() {
                    next = next.min(now + early_delay(check.interval, now - first_at));
                }
                let verdict = match result {
                    ProbeResult::Pass => Ok(()),
                    ProbeResult::Fail(_) if !is_regular => continue,
                    ProbeResult::Fail(output) if !freezes.since(target.container, began) => {
                        Err(output)
                    }
                    // A backup or the engine has kept the container from responding.
                    ProbeResult::Fail(_) | ProbeResult::Unknown(_) => continue,
                };
                let has_passed = verdict.is_ok();
                failures = if has_passed {
                    0
                } else {
                    failures.saturating_add(1)
                };
                if passes != Some(has_passed) && (has_passed || failures >= check.retries) {
                    return Some((verdict, (Some(has_passed), regular_at)));
                }
            }
        },
    )
}
