//! Problems of the log sink. All nodes share each of them, because they mostly share the cause.

use std::collections::BTreeMap;

use muster_types::{
    log_sink::LogLosses,
    problem::{Problem, ProblemCause, SubjectKind},
    show::counted,
};

use super::{LeaderFacts, observed::is_up};
use crate::state::State;

pub(super) fn problems(state: &State, facts: &LeaderFacts<'_>) -> Vec<Problem> {
    let Some(setting) = &state.access().settings.log_sink else {
        return Vec::new();
    };
    let mut failures = BTreeMap::<&str, Vec<String>>::new();
    let mut losers = Vec::new();
    let mut sum = LogLosses::default();
    for node in state.nodes().filter(|node| is_up(facts.liveness, node.id)) {
        let report = facts
            .liveness
            .observation(node.id)
            .map(|seen| &seen.log_sink);
        let failure = match report {
            None if !facts.probers.contains(&node.id) => Some("that needs version 0.3"),
            Some(report) if report.tried == Some(setting.set_at) => report
                .disk_failure
                .as_deref()
                .or(report.send_failure.as_deref()),
            None | Some(_) => Some(""),
        };
        if let Some(failure) = failure {
            failures
                .entry(failure)
                .or_default()
                .push(facts.node_name(node.id));
        }
        if let Some(own) = report
            .map(|report| report.losses)
            .filter(|own| *own != LogLosses::default())
        {
            losers.push(facts.node_name(node.id));
            sum.overflowed = sum.overflowed.saturating_add(own.overflowed);
            sum.rejected = sum.rejected.saturating_add(own.rejected);
            sum.unread_logs = sum.unread_logs.saturating_add(own.unread_logs);
        }
    }
    let failed = failures
        .pop_last()
        .map(|(detail, nodes)| ProblemCause::LogSinkFailed {
            nodes,
            detail: detail.to_owned(),
        });
    let parts = [
        (sum.overflowed, "line", "dropped from a full buffer"),
        (sum.rejected, "line", "rejected by the sink"),
        (
            sum.unread_logs,
            "log",
            "rotated or removed ahead of the node's reading, with an unknown number of lines",
        ),
    ];
    let parts = parts.iter().filter(|(count, ..)| *count > 0);
    let detail = parts
        .map(|(count, noun, fate)| format!("{} {fate}", counted(*count, noun)))
        .collect::<Vec<_>>()
        .join(", ");
    let dropped = (!losers.is_empty()).then_some(ProblemCause::LogsDropped {
        nodes: losers,
        detail,
    });
    failed
        .into_iter()
        .chain(dropped)
        .map(|cause| Problem::new(SubjectKind::Cluster, "", cause))
        .collect()
}
