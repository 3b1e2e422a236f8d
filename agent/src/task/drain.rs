//! Decides when a task that is out of rotation gets its stop signal. It waits for connections that are in
//! use, but not for idle ones: pools and proxies keep those open for ever.

use std::time::Duration;

use muster_network::activity::{self, Activity};
use tokio::time::{Instant, sleep};

use crate::executor::{ContainerId, Executor};

/// Maximum wait for connections. Longer requests have to finish in the stop grace period.
pub(crate) const DRAIN_MAX: Duration = Duration::from_secs(10);
/// A connection is idle after this time without data, unless it waits for a response.
const IDLE_AFTER: Duration = Duration::from_secs(2);
/// Age at which a request counts as one that needs no response. Proxies usually give up after this time.
const REQUEST_AGE_MAX: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the limit of the wait. A task that is to be killed quickly does not wait longer either.
pub(super) fn limit(grace: Duration) -> Duration {
    grace.min(DRAIN_MAX)
}

/// Returns once no connection to the container is in use. Never returns if this host cannot check that.
///
/// `is_last` says that no other task could take the clients. They do not leave then, so only their present
/// requests are waited for.
pub(super) async fn until_idle(executor: &dyn Executor, container: &ContainerId, is_last: bool) {
    let began = Instant::now();
    if let Ok(process) = executor.process(container).await {
        while let Ok(connections) = activity::of_container(process).await {
            let elapsed = is_last.then(|| began.elapsed());
            if !connections
                .iter()
                .any(|connection| is_in_use(connection, elapsed))
            {
                return;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
    std::future::pending().await
}

/// A connection that has had a request and a response within `ignored_within` does not count.
fn is_in_use(connection: &Activity, ignored_within: Option<Duration>) -> bool {
    let Activity {
        since_received,
        since_sent,
        awaits_response,
        has_sent_last: _,
        has_queued_data,
    } = *connection;
    if ignored_within.is_some_and(|span| since_received.max(since_sent) < span) {
        return false;
    }
    has_queued_data
        || since_received.min(since_sent) < IDLE_AFTER
        || awaits_response && since_received < REQUEST_AGE_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connection(received_ms: u64, sent_ms: u64) -> Activity {
        Activity {
            since_received: Duration::from_millis(received_ms),
            since_sent: Duration::from_millis(sent_ms),
            awaits_response: received_ms < sent_ms,
            has_sent_last: sent_ms < received_ms,
            has_queued_data: false,
        }
    }

    #[test]
    fn requests_and_transfers_count_and_idle_connections_do_not() {
        assert!(!is_in_use(&connection(5_000, 4_900), None));
        assert!(is_in_use(&connection(5_000, 9_000), None));
        assert!(is_in_use(&connection(9_000, 500), None));
        assert!(!is_in_use(&connection(70_000, 90_000), None));
    }

    #[test]
    fn the_last_task_does_not_wait_for_clients_that_keep_sending_requests() {
        let elapsed = Some(Duration::from_millis(200));
        assert!(is_in_use(&connection(20, 10), None));
        assert!(!is_in_use(&connection(20, 10), elapsed));
        assert!(is_in_use(&connection(900, 10), elapsed), "a download");
        assert!(is_in_use(&connection(10, 900), elapsed), "an upload");
    }
}
