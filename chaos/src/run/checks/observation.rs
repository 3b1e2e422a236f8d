//! `muster status` does not say that all is well while a client's requests keep failing.

use std::collections::BTreeMap;

use crate::run::{
    clients::requests::Entry,
    faults, operations,
    record::{Record, Request},
};

/// Seconds of failed requests after which `status` has to show a problem.
pub(in crate::run) const FAILING_MAX: f64 = 15.0;
/// Seconds by which a host can be back in the cluster before the run has seen its daemon, and has closed the span.
const RETURN_MAX: f64 = 5.0;

pub(super) fn check(record: &Record) -> Vec<String> {
    let mut clients = BTreeMap::<_, Vec<&Request>>::new();
    for request in &record.requests {
        clients
            .entry((request.entry, request.host))
            .or_default()
            .push(request);
    }
    let series = clients
        .values()
        .flat_map(|all| all.split(|request| request.error.is_none()));
    let violations = series.filter_map(|failed| {
        let first = failed.first()?;
        let last = failed.last()?;
        let (at, _) = record.all_is_well.iter().find(|(began, ended)| {
            let from = began - FAILING_MAX;
            first.began <= from && *ended <= last.began && !is_excused(record, first, from, *ended)
        })?;
        let url = first.entry.exchange().0;
        let host = first.host + 1;
        Some(format!(
            "all is well at {at:.1} s, and {url} at host{host} fails from {:.1} to {:.1} s: {}",
            first.began,
            last.began,
            last.error.as_ref()?
        ))
    });
    violations.collect()
}

/// A host is not meant to serve while it reboots or is no member, nor at a host port while it is drained. The time
/// begins anew when it returns from a fault or an operation. The errors of an application have a threshold of their
/// own, and their fault checks that `status` reports them.
fn is_excused(record: &Record, client: &Request, from: f64, to: f64) -> bool {
    let mut releases = record
        .spans
        .iter()
        .filter(|span| span.name == faults::broken_release::FAULT.name);
    if releases.any(|span| span.overlaps(from, to)) {
        return true;
    }
    let mut spans = record
        .spans
        .iter()
        .filter(|span| span.host == Some(client.host) && span.overlaps(from, to));
    spans.any(|span| {
        span.ended <= to + RETURN_MAX
            || span.name == operations::REBOOT.name
            || span.name == faults::wiped_node::FAULT.name
            // It includes a drain and a reboot.
            || span.name == faults::read_only_disk::FAULT.name
            || span.name == operations::DRAIN.name && client.entry == Entry::HostPort
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::record::{Span, SpanKind};

    #[test]
    fn a_host_is_excused_while_it_reboots_and_as_it_returns() {
        let client = Request {
            entry: Entry::HostPort,
            host: 0,
            began: 0.0,
            seconds: 0.1,
            error: None,
        };
        for (kind, name, ended, expected) in [
            (SpanKind::Planned, operations::REBOOT.name, 40.0, true),
            (SpanKind::Fault, faults::power_loss::FAULT.name, 21.0, true),
            (SpanKind::Fault, faults::power_loss::FAULT.name, 40.0, false),
        ] {
            let record = Record {
                spans: vec![Span {
                    kind,
                    name,
                    host: Some(0),
                    began: 0.0,
                    ended,
                }],
                ..Record::default()
            };
            assert_eq!(
                is_excused(&record, &client, 5.0, 20.0),
                expected,
                "{name} {ended}"
            );
        }
    }

    #[test]
    fn all_is_not_well_from_the_fifteenth_second_of_failures_to_the_last() {
        let violations = |at: f64| {
            let requests = (0..60).map(|second| Request {
                entry: Entry::Route,
                host: 0,
                began: second.into(),
                seconds: 0.1,
                error: (10..40).contains(&second).then(|| "refused".to_owned()),
            });
            check(&Record {
                requests: requests.collect(),
                all_is_well: vec![(at, at + 0.5)],
                ..Record::default()
            })
            .len()
        };
        assert_eq!(
            [5.0, 24.0, 26.0, 38.0, 41.0].map(violations),
            [0, 0, 1, 1, 0]
        );
    }
}
