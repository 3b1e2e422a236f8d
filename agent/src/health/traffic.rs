//! The readiness check and the primary check of one running container.

use futures_util::{Stream, stream};
use muster_types::health::HealthCheck;
use tokio::time::{Instant, sleep_until};

use super::probe::{ProbeResult, ProbeTarget, probe};
use crate::{executor::Executor, volumes::Freezes};

/// Yields the changes of the verdict, beginning with the first one. One pass counts at once, and a failure after
/// `retries` in a row. The error has the output of the last probe.
pub(crate) fn verdicts(
    executor: &dyn Executor,
    freezes: &Freezes,
    target: ProbeTarget<'_>,
    check: &HealthCheck,
) -> impl Stream<Item = Result<(), String>> + Send {
    stream::unfold(
        (None, Instant::now()),
        move |(passes, mut next)| async move {
            let mut failures = 0_u32;
            loop {
                sleep_until(next).await;
                let began = Instant::now();
                let result = probe(executor, target, check).await;
                next = Instant::now() + check.interval;
                let verdict = match result {
                    ProbeResult::Pass => Ok(()),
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
                    return Some((verdict, (Some(has_passed), next)));
                }
            }
        },
    )
}
