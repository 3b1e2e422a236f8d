//! The invariants of a run. The observer and the database's client check two more as they go.

pub(super) mod convergence;
mod executions;
pub(super) mod leftovers;
mod linearizability;
pub(super) mod observation;
pub(super) mod prediction;
pub(super) mod rows;
pub(super) mod usage;

use super::{
    Run, Selection,
    clients::requests::Entry,
    operations,
    record::{CallEffect, Invariant, Record, SpanKind},
};

fn report(run: &Run, invariant: Invariant, check: impl FnOnce(&Record) -> Vec<String>) {
    let messages = check(&run.recorder.record());
    for message in messages {
        run.recorder.violation(invariant, &message);
    }
}

/// Checks what was recorded, also for a run that has stopped early.
pub(super) fn histories(run: &Run, is_soak: bool) {
    report(run, Invariant::Linearizability, |record| {
        linearizability::check(&record.calls)
            .err()
            .into_iter()
            .collect()
    });
    report(run, Invariant::ExactlyOnce, executions::check);
    report(run, Invariant::Observation, observation::check);
    if is_soak {
        report(run, Invariant::FlatUsage, usage::check);
    }
}

/// No request has failed during the last planned operation, except at a host that has nothing to serve it with.
pub(super) fn availability(run: &Run) {
    report(run, Invariant::Availability, |record| {
        let Some(span) = record.spans(SpanKind::Planned).last() else {
            return Vec::new();
        };
        let spares_database = ["deploy", "scale", "job", "restart"].contains(&span.name);
        let writes = record
            .failed_writes
            .iter()
            .filter(|(began, _)| spares_database && span.overlaps(*began, *began))
            .map(|(began, error)| format!("{}: the write at {began:.1} s: {error}", span.name));
        let requests = record.requests.iter().filter(|request| {
            let is_closed = span.name == operations::REBOOT.name
                || span.name == operations::DRAIN.name && request.entry == Entry::HostPort;
            span.overlaps(request.began, request.began)
                && !(is_closed && span.host == Some(request.host))
        });
        requests
            .filter_map(|request| {
                let error = request.error.as_ref()?;
                let url = request.entry.exchange().0;
                let host = request.host + 1;
                Some(format!(
                    "{}: {url} at host{host}, sent at {:.1} s, failed after {:.1} s: {error}",
                    span.name, request.began, request.seconds
                ))
            })
            .chain(writes)
            .collect()
    });
}

/// A run proves nothing about what did not happen in it.
pub(super) fn coverage(run: &Run, selection: &Selection) {
    report(run, Invariant::Coverage, |record| {
        uncovered(record, selection)
    });
}

fn uncovered(record: &Record, selection: &Selection) -> Vec<String> {
    let has = |kind, name| (name, record.spans(kind).any(|span| span.name == name));
    let has_swap = record.calls.iter().any(|call| {
        matches!(
            call.effect,
            CallEffect::Swap {
                applied: Some(true),
                ..
            }
        )
    });
    let has_run = record
        .executions
        .values()
        .any(|execution| execution.job == super::services::SCHEDULE);
    let is_due = matches!(record.converged[..], [first, .., last] if last - first > 150.0);
    let faults = selection
        .faults
        .iter()
        .map(|fault| has(SpanKind::Fault, fault.name));
    faults
        .chain(
            selection
                .operations
                .iter()
                .map(|operation| has(SpanKind::Planned, operation.name)),
        )
        .chain([
            ("a write to the database", !record.rows.is_empty()),
            ("a write through the API", has_swap),
            ("a scheduled run", has_run || !is_due),
        ])
        .filter(|(_, has_happened)| !has_happened)
        .map(|(name, _)| format!("{name} never happened"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::{faults, record::Span};

    #[test]
    fn what_never_happened_fails_the_run() {
        let selection = Selection {
            faults: vec![&faults::power_loss::FAULT],
            operations: vec![&operations::DRAIN],
            upgrade: false,
        };
        let drain = Span {
            kind: SpanKind::Planned,
            name: "drain",
            host: None,
            began: 0.0,
            ended: 1.0,
        };
        let record = Record {
            spans: vec![drain],
            rows: vec![1],
            ..Record::default()
        };
        assert_eq!(
            uncovered(&record, &selection),
            [
                "power-loss never happened",
                "a write through the API never happened"
            ]
        );
    }
}
