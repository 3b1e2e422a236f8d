//! Counts the requests of a route, or of one version of a service.

use std::{
    net::IpAddr,
    pin::pin,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use hyper::StatusCode;
use muster_types::{
    route::report::{LATENCY_CLASSES, RequestCounts, VersionCounts},
    timings::Timings,
};
use tokio::time::timeout;

/// Time after which an open request counts against its version.
const OVERDUE: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct RequestCounters {
    statuses: [AtomicU64; 5],
    errors: AtomicU64,
    error_runs: AtomicU64,
    served_others: AtomicU64,
    unforwarded: AtomicU64,
    /// The [`client_key`] of the latest error.
    failed_client: AtomicU64,
    waits: Timings,
}

/// A host with IPv6 has a whole /64, and changes its address within it. No key is zero.
fn client_key(client: Option<IpAddr>) -> u64 {
    let bits = match client.map(|address| address.to_canonical()) {
        Some(IpAddr::V4(address)) => u64::from(address.to_bits()),
        Some(IpAddr::V6(address)) => (address.to_bits() >> 64) as u64,
        None => 0,
    };
    bits.saturating_add(1)
}

impl RequestCounters {
    pub(super) fn add_response(&self, status: StatusCode, wait: Duration) {
        self.statuses[usize::from(status.as_u16() / 100).clamp(1, 5) - 1].fetch_add(1, Relaxed);
        self.waits.add(wait);
    }

    pub(super) fn add_error(&self) {
        self.errors.fetch_add(1, Relaxed);
    }

    pub(super) fn add_failed_client(&self, client: Option<IpAddr>) {
        let key = client_key(client);
        if self.failed_client.swap(key, Relaxed) != key {
            self.error_runs.fetch_add(1, Relaxed);
        }
    }

    pub(super) fn add_served_client(&self, client: Option<IpAddr>) {
        if self.failed_client.load(Relaxed) != client_key(client) {
            self.served_others.fetch_add(1, Relaxed);
        }
    }

    pub(super) fn add_unforwarded(&self) {
        self.unforwarded.fetch_add(1, Relaxed);
    }

    pub(super) fn read(&self) -> RequestCounts {
        RequestCounts {
            error_runs: self.error_runs.load(Relaxed),
            served_others: self.served_others.load(Relaxed),
            unforwarded: self.unforwarded.load(Relaxed),
            errors: self.errors.load(Relaxed),
            statuses: self.statuses.each_ref().map(|count| count.load(Relaxed)),
            waits: self.waits.read(),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct VersionCounters {
    pub(super) finished: RequestCounters,
    latencies: [AtomicU64; LATENCY_CLASSES],
    open: AtomicU64,
    unanswered: AtomicU64,
}

/// A client that gives up drops it before the response.
struct OpenRequest<'a> {
    counters: &'a VersionCounters,
    is_counted: bool,
}

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        self.counters.open.fetch_sub(1, Relaxed);
        self.counters
            .unanswered
            .fetch_add(u64::from(!self.is_counted), Relaxed);
    }
}

impl VersionCounters {
    /// Counts a request while it waits for its response.
    pub(super) async fn watch<T>(&self, response: impl Future<Output = T>) -> T {
        self.open.fetch_add(1, Relaxed);
        let mut request = OpenRequest {
            counters: self,
            is_counted: false,
        };
        let mut response = pin!(response);
        let began = tokio::time::Instant::now();
        let in_time = timeout(OVERDUE, &mut response).await;
        request.is_counted = true;
        let response = if let Ok(response) = in_time {
            response
        } else {
            self.unanswered.fetch_add(1, Relaxed);
            response.await
        };
        drop(request);
        self.latencies[VersionCounts::latency_class(began.elapsed())].fetch_add(1, Relaxed);
        response
    }

    pub(super) fn read(&self) -> VersionCounts {
        VersionCounts {
            finished: self.finished.read(),
            latencies: self.latencies.each_ref().map(|count| count.load(Relaxed)),
            open: self.open.load(Relaxed),
            unanswered: self.unanswered.load(Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[test]
    fn the_errors_of_one_client_in_a_row_are_one_run() {
        let counters = RequestCounters::default();
        for prober in ["2001:db8::1", "2001:db8::2", "2001:db8::3"] {
            counters.add_failed_client(prober.parse().ok());
            counters.add_served_client(prober.parse().ok());
            counters.add_served_client("192.0.2.1".parse().ok());
        }
        assert_eq!(counters.read().error_runs, 1);
        assert_eq!(counters.read().served_others, 3);
        counters.add_failed_client("192.0.2.1".parse().ok());
        counters.add_failed_client("::ffff:192.0.2.1".parse().ok());
        assert_eq!(counters.read().error_runs, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_is_unanswered_once_it_is_overdue_and_after_its_client_has_left() {
        for (seconds, meanwhile) in [(1, (1, 0)), (15, (1, 1)), (30, (0, 1))] {
            let counters = VersionCounters::default();
            let mut request = Box::pin(counters.watch(sleep(OVERDUE * 2)));
            let _timed_out = timeout(Duration::from_secs(seconds), &mut request).await;
            assert_eq!(
                (counters.read().open, counters.read().unanswered),
                meanwhile
            );
            drop(request);
            assert_eq!((counters.read().open, counters.read().unanswered), (0, 1));
        }
    }
}
