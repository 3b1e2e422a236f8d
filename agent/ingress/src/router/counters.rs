//! Counts the requests of a route, or of one version of a service.

use std::{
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
    waits: Timings,
}

impl RequestCounters {
    pub(super) fn add_response(&self, status: StatusCode, wait: Duration) {
        self.statuses[usize::from(status.as_u16() / 100).clamp(1, 5) - 1].fetch_add(1, Relaxed);
        self.waits.add(wait);
    }

    pub(super) fn add_error(&self) {
        self.errors.fetch_add(1, Relaxed);
    }

    pub(super) fn read(&self) -> RequestCounts {
        RequestCounts {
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
