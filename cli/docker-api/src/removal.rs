//! Removal of objects whose last tasks are still stopping.
//!
//! `docker stack rm` removes services first, and their networks, secrets and configs immediately after
//! that. Docker Swarm has let go of them by then.

use std::time::Duration;

use muster_proto::rejection::RejectionReason;
use tokio::time::{Instant, sleep};
use tonic::Status;

/// Maximum time to wait for tasks that are stopping. Clients in Python wait for a response for 60 s.
const STOPPED_WITHIN: Duration = Duration::from_secs(45);
/// Delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Repeats the removal until the last tasks have stopped.
pub(crate) async fn when_tasks_have_stopped<T, F>(
    mut remove: impl FnMut() -> F,
) -> Result<(), Status>
where
    F: Future<Output = Result<T, Status>>,
{
    let deadline = Instant::now() + STOPPED_WITHIN;
    loop {
        match remove().await {
            Ok(_) => return Ok(()),
            Err(status)
                if RejectionReason::of(&status) == Some(RejectionReason::TasksStopping)
                    && Instant::now() < deadline =>
            {
                sleep(RETRY_DELAY).await;
            }
            Err(status) => return Err(status),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stopping() -> Status {
        let mut rejected = Status::failed_precondition("a task has not stopped yet");
        RejectionReason::TasksStopping.mark(&mut rejected);
        rejected
    }

    #[tokio::test(start_paused = true)]
    async fn only_tasks_that_stop_are_waited_for() {
        let mut responses = vec![Ok(()), Err(stopping()), Err(stopping())];
        let removed =
            when_tasks_have_stopped(|| std::future::ready(responses.pop().expect("a response")))
                .await;
        assert!(removed.is_ok() && responses.is_empty(), "{removed:?}");

        let mut attempts = 0;
        let rejected = when_tasks_have_stopped(|| {
            attempts += 1;
            std::future::ready(Err::<(), _>(Status::failed_precondition(
                "a service uses it",
            )))
        });
        assert!(rejected.await.is_err());
        assert_eq!(attempts, 1);

        let rejected =
            when_tasks_have_stopped(|| std::future::ready(Err::<(), _>(stopping()))).await;
        assert!(rejected.is_err(), "the wait times out");
    }
}
