//! Each slot of a job and each due time runs once. A second task may follow only after a fault of
//! its host or of a manager, because the managers cannot know whether that has finished. One task
//! never runs twice.

use std::collections::{BTreeMap, BTreeSet};

use crate::lab::MANAGERS;
use crate::run::{
    faults::{clock_jump, wrong_clock},
    operations::{DRAIN, JOB_SLOTS, REBOOT},
    record::{Execution, Record, Span, SpanKind},
    services::SCHEDULE,
};

/// A run must have started if the cluster has converged at one of these seconds after its due time.
const START: std::ops::Range<f64> = 10.0..50.0;

pub(super) fn check(record: &Record) -> Vec<String> {
    let mut violations = Vec::new();
    let mut tasks = BTreeSet::new();
    let of = |job: &str| -> Vec<_> {
        record
            .executions
            .values()
            .filter(|execution| execution.job == job)
            .collect()
    };
    for Execution { task, job, .. } in record.executions.values() {
        if !tasks.insert(task) {
            violations.push(format!("task {task} of {job} ran twice"));
        }
    }
    for job in &record.jobs {
        let mut slots = BTreeMap::<_, Vec<_>>::new();
        for execution in of(job) {
            slots.entry(&execution.slot).or_default().push(execution);
        }
        if slots.len() != JOB_SLOTS {
            violations.push(format!(
                "{job} is complete after {} of {JOB_SLOTS} slots",
                slots.len()
            ));
        }
        for (slot, _) in slots
            .iter()
            .filter(|(_, executions)| is_repeated(record, executions))
        {
            violations.push(format!("slot {slot} of {job} ran twice"));
        }
    }
    let (Some(first), Some(last)) = (record.converged.first(), record.converged.last()) else {
        return violations;
    };
    let first_due = ((record.origin + first) / 60.0).ceil() * 60.0 - record.origin;
    let could_start = |due: f64| {
        due < first_due
            || record
                .converged
                .iter()
                .any(|at| (due + START.start..due + START.end).contains(at))
    };
    for due in (0..)
        .map(|minute| first_due + f64::from(minute) * 60.0)
        .take_while(|due| due + 60.0 < *last)
    {
        // Other times are due on a clock that is wrong. After an outage, one run stands for all that were missed.
        let has_jump = record.spans.iter().any(|span| {
            [clock_jump::FAULT.name, wrong_clock::FAULT.name].contains(&span.name)
                && span.overlaps(due - 60.0, due + 60.0)
        });
        if has_jump || !could_start(due) || !could_start(due - 60.0) {
            continue;
        }
        let mut executions = of(SCHEDULE);
        executions.retain(|execution| (due..due + 60.0).contains(&execution.at));
        if executions.is_empty() || is_repeated(record, &executions) {
            violations.push(format!(
                "the due time at {due:.0} s had {} runs",
                executions.len()
            ));
        }
    }
    violations
}

fn is_repeated(record: &Record, executions: &[&Execution]) -> bool {
    // A fault counts from the last convergence before the execution.
    let is_disturbed = |execution: &Execution| {
        let from = record
            .converged
            .iter()
            .rfind(|at| **at < execution.at)
            .copied()
            .unwrap_or(0.0);
        let to = executions
            .iter()
            .map(|execution| execution.at)
            .fold(0.0, f64::max);
        // A manager with a bad link can let the lease of any node expire.
        let affects = |span: &Span| {
            span.host.is_some_and(|host| {
                if span.kind == SpanKind::Fault {
                    host == execution.host || host < MANAGERS
                } else {
                    host == execution.host && [DRAIN.name, REBOOT.name].contains(&span.name)
                }
            })
        };
        record
            .spans
            .iter()
            .any(|span| affects(span) && span.overlaps(from, to))
    };
    executions
        .iter()
        .filter(|execution| !is_disturbed(execution))
        .count()
        > 1
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs are due at 60 and 120 s. Execution N is on host N.
    fn record(times: &[f64]) -> Record {
        let execution = |(host, at): (usize, &f64)| {
            (
                host.to_string(),
                Execution {
                    at: *at,
                    job: SCHEDULE.into(),
                    slot: "1".into(),
                    task: host.to_string(),
                    host,
                },
            )
        };
        Record {
            converged: vec![10.0, 70.0, 130.0, 190.0],
            executions: times.iter().enumerate().map(execution).collect(),
            ..Record::default()
        }
    }

    #[test]
    fn a_skipped_due_time_is_found() {
        assert_eq!(check(&record(&[61.0, 121.0])), [""; 0]);
        assert_eq!(
            check(&record(&[61.0])),
            ["the due time at 120 s had 0 runs"]
        );
    }

    #[test]
    fn a_fault_of_another_worker_excuses_no_repeated_run() {
        let mut record = record(&[61.0, 65.0, 121.0]);
        record.spans.push(Span {
            kind: SpanKind::Fault,
            name: "partition",
            host: Some(4),
            began: 61.5,
            ended: 68.0,
        });
        assert_eq!(check(&record), ["the due time at 60 s had 2 runs"]);
        record.spans[0].host = Some(0);
        assert_eq!(check(&record), [""; 0]);
    }
}
