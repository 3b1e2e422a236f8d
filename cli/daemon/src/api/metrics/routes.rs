//! Metrics about routes. Each node reports its requests, and the leader the certificates.

use muster_core::{routing::certificates, state::State};
use muster_types::{
    route::{report::RouteReport, table::RouteTable},
    time::Timestamp,
};

use super::exposition::Exposition;

/// Maximum number of routes and of certificates with time series: the busiest, and the first to expire.
const SERIES_MAX: usize = 1_000;

pub(super) fn write_requests(out: &mut Exposition, report: &RouteReport) {
    let mut routes: Vec<_> = report.routes.iter().collect();
    routes.sort_by_key(|(_, counts)| std::cmp::Reverse(counts.requests()));
    routes.truncate(SERIES_MAX);
    let mut requests = out.counter(
        "muster_route_requests_total",
        "Requests to a route at this node, by the class of their status.",
    );
    for (name, counts) in &routes {
        for (class, count) in ["1xx", "2xx", "3xx", "4xx", "5xx"]
            .into_iter()
            .zip(counts.statuses)
        {
            requests.add(&[("route", name), ("status", class)], count);
        }
    }
    let mut errors = out.counter(
        "muster_route_errors_total",
        "Responses with a status of 5xx, a gRPC server error or a broken body.",
    );
    for (name, counts) in &routes {
        errors.add(&[("route", name)], counts.errors);
    }
    let mut waits = out.histogram(
        "muster_route_response_seconds",
        "Time from the head of a request to the head of its response.",
    );
    for (name, counts) in &routes {
        waits.add_timings(&[("route", name)], &counts.waits);
    }
}

pub(super) fn write_certificates(
    out: &mut Exposition,
    state: &State,
    table: &RouteTable,
    now: Timestamp,
) {
    let needs = certificates::needs(state.routing(), table).into_iter();
    let mut hosts: Vec<_> = needs
        .map(|(host, need)| (need.expires_at().unwrap_or(now), host))
        .collect();
    hosts.sort_unstable();
    let mut remaining = out.gauge(
        "muster_route_certificate_remaining_seconds",
        "Time until the certificate of a host expires. Zero without one.",
    );
    for (expires_at, host) in hosts.into_iter().take(SERIES_MAX) {
        remaining.add(&[("host", host)], expires_at.since(now));
    }
}
