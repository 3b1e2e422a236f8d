//! Waits for slow hosts, and for a cluster that elects a leader.

use std::{pin::pin, time::Duration};

use tokio::time::{Instant, sleep, timeout};

use crate::{error::Error, out::Out};

/// Interval of the lines that show that a long step continues.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum time without a leader. Managers on overloaded hosts need several elections.
const LEADER_TIMEOUT: Duration = Duration::from_secs(180);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Awaits `work`, which limits its own time. `subject` completes the words "still waiting for".
pub(super) async fn with_progress<T>(
    subject: &str,
    out: &mut Out,
    work: impl Future<Output = T>,
) -> T {
    let started = Instant::now();
    let mut work = pin!(work);
    loop {
        if let Ok(result) = timeout(PROGRESS_INTERVAL, work.as_mut()).await {
            return result;
        }
        let seconds = started.elapsed().as_secs();
        out.note(format_args!("still waiting for {subject} ({seconds}s)"));
    }
}

/// Repeats a request while its error is temporary. The request must be safe to repeat.
pub(super) async fn retry_temporary<T, F>(mut request: impl FnMut() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let deadline = Instant::now() + LEADER_TIMEOUT;
    loop {
        match request().await {
            Err(error) if error.is_passing() && Instant::now() < deadline => {}
            result => return result,
        }
        sleep(RETRY_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use tonic::Status;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_long_step_shows_progress() {
        let (mut out, _, stderr) = Out::captured();
        with_progress("a", &mut out, sleep(PROGRESS_INTERVAL / 2)).await;
        with_progress("b", &mut out, sleep(PROGRESS_INTERVAL * 3 / 2)).await;
        assert_eq!(stderr.text(), "still waiting for b (30s)\n");
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_outlasts_an_election_but_not_a_lost_quorum() {
        let no_leader = || Err::<u8, _>(Error::from(Status::unavailable("no leader")));
        let mut results = vec![Ok(1), no_leader(), no_leader()];
        let result = retry_temporary(|| ready(results.pop().unwrap())).await;
        assert_eq!(result.unwrap(), 1);
        assert!(retry_temporary(|| ready(no_leader())).await.is_err());

        let mut results = vec![Ok(1), Err(Error::Failed("no".to_owned()))];
        let result = retry_temporary(|| ready(results.pop().unwrap())).await;
        assert!(result.is_err());
    }
}
