//! Counts the requests of a route, or of one version of a service.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use hyper::StatusCode;
use muster_types::{route::report::RequestCounts, timings::Timings};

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
