//! Repeats changes that are rejected for a moment.

use std::time::Duration;

use muster_proto::rejection::RejectionReason;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use crate::{error::Error, out::Out};

/// Maximum number of attempts. A service changes by itself too, for example when a rollout
/// advances.
const ATTEMPTS_MAX: u32 = 10;
/// Maximum time to wait for tasks that are stopping. It is twice the usual stop grace period.
const STOPPED_WITHIN: Duration = Duration::from_secs(20);
/// Delay between two attempts to remove an object.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Makes a change that names the version it read. `attempt` reads the object again each time, so it
/// changes the present one.
pub(crate) async fn when_overtaken<T>(
    mut attempt: impl AsyncFnMut() -> Result<T, Error>,
) -> Result<T, Error> {
    for _ in 1..ATTEMPTS_MAX {
        match attempt().await {
            Err(error) if error.code() == Some(Code::Aborted) => {}
            outcome => return outcome,
        }
    }
    attempt().await
}

/// Removes or replaces an object once its last tasks have stopped. `object` names it in the notice.
pub(crate) async fn when_tasks_have_stopped<T>(
    object: &str,
    out: &mut Out,
    mut remove: impl AsyncFnMut() -> Result<T, Status>,
) -> Result<T, Error> {
    let end = Instant::now() + STOPPED_WITHIN;
    let mut is_reported = false;
    loop {
        let status = match remove().await {
            Ok(response) => return Ok(response),
            Err(status) => status,
        };
        if RejectionReason::of(&status) != Some(RejectionReason::TasksStopping)
            || Instant::now() >= end
        {
            return Err(status.into());
        }
        if !is_reported {
            out.note(format_args!(
                "waiting until the last tasks with {object} have stopped"
            ));
            is_reported = true;
        }
        sleep(RETRY_DELAY).await;
    }
}
