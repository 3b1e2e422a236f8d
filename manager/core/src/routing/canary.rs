//! Splits requests between a service's versions, and judges the canaries by them.

use std::time::Duration;

use muster_types::{
    canary::{AnalysisState, CanaryAnalysis, Percent},
    rollout::{PauseReason, Rollout, RolloutState},
    route::{
        report::{RequestCounts, SplitCounts},
        table::TrafficSplit,
    },
    service::Service,
    time::Timestamp,
};

use crate::{
    command::RoutingCommand,
    rows::{is_over, waits_for_canaries},
    state::State,
};

/// Fewer requests do not show an error rate of one percent.
const REQUESTS_MIN: u64 = 200;
/// A smaller difference of latencies can come from the tasks' hosts.
const SLOWDOWN_MIN: Duration = Duration::from_millis(20);

/// Canaries that have failed get no requests while they are replaced.
pub(crate) fn split(state: &State, service: &Service) -> Option<TrafficSplit> {
    let rollout = service
        .rollout
        .as_deref()
        .filter(|rollout| !is_over(rollout))?;
    let weight = if matches!(rollout.analysis, Some(AnalysisState::Failed(_))) {
        Percent(0)
    } else {
        service
            .spec
            .update
            .analysis
            .filter(|_| waits_for_canaries(service))?
            .weight
    };
    let canaries = state.tasks_of_service(service.id).filter(|task| {
        task.is_active() && (task.template_version == rollout.target) != rollout.state.is_rollback()
    });
    Some(TrafficSplit {
        rollout: rollout.started_at,
        weight,
        canaries: canaries.map(|task| task.id).collect(),
    })
}

pub(crate) fn awaiting_verdict(service: &Service) -> Option<(CanaryAnalysis, &Rollout)> {
    let (analysis, rollout) = service
        .spec
        .update
        .analysis
        .zip(service.rollout.as_deref())?;
    let is_open = match rollout.analysis {
        None | Some(AnalysisState::Running { .. }) => rollout.state == RolloutState::Updating,
        // The canaries keep their share of the requests, so they can still fail.
        Some(AnalysisState::Inconclusive(_)) => rollout.hold == Some(PauseReason::Canary),
        Some(AnalysisState::Passed(_) | AnalysisState::Failed(_)) => false,
    };
    (is_open && waits_for_canaries(service)).then_some((analysis, rollout))
}

/// Returns the verdicts that the counts of all nodes allow.
#[must_use]
pub fn verdicts(state: &State, counts: &[SplitCounts], now: Timestamp) -> Vec<RoutingCommand> {
    let judge = |service: &Service| {
        let (analysis, rollout) = awaiting_verdict(service)?;
        let (mut stable, mut canary) = <(RequestCounts, RequestCounts)>::default();
        for one in counts
            .iter()
            .filter(|one| (one.service, one.rollout) == (service.id, rollout.started_at))
        {
            stable.add(&one.stable);
            canary.add(&one.canary);
        }
        let is_up = state.tasks_of_service(service.id).any(|task| {
            task.template_version == rollout.target && crate::rows::serving(task).is_some()
        });
        let is_due = matches!(
            rollout.analysis,
            Some(AnalysisState::Running { since }) if since + analysis.duration <= now
        );
        let mut verdict = verdict(&analysis, &stable, &canary, is_due)?;
        if let (AnalysisState::Passed(figures), false) = (&verdict, is_up) {
            verdict =
                AnalysisState::Inconclusive(format!("no canary is ready any more: {figures}"));
        }
        Some(RoutingCommand::JudgeCanaries {
            service: service.id,
            rollout: rollout.started_at,
            verdict,
        })
    };
    state.services().filter_map(judge).collect()
}

/// Errors count as soon as there are enough requests. Latency counts only at the end, because new tasks warm up.
fn verdict(
    analysis: &CanaryAnalysis,
    stable: &RequestCounts,
    canary: &RequestCounts,
    is_due: bool,
) -> Option<AnalysisState> {
    let share = |percent: Percent| f64::from(percent.0) / f64::from(Percent::ALL.0);
    let errors = |counts: &RequestCounts| counts.errors as f64 / counts.requests().max(1) as f64;
    let latency =
        |counts: &RequestCounts| counts.waits.sum.as_secs_f64() / counts.requests().max(1) as f64;
    let shown = |counts: &RequestCounts| {
        format!(
            "{} of {} requests ({:.1}%) at a mean latency of {:.1} ms",
            counts.errors,
            counts.requests(),
            errors(counts) * 100.0,
            latency(counts) * 1e3
        )
    };
    let figures = format!(
        "the canaries failed {}, the old version {}",
        shown(canary),
        shown(stable)
    );
    if canary.requests() < REQUESTS_MIN {
        return is_due.then(|| {
            AnalysisState::Inconclusive(format!(
                "too few requests for a verdict, which needs {REQUESTS_MIN}: {figures}"
            ))
        });
    }
    if errors(canary) > share(analysis.max_errors).max(errors(stable)) {
        return Some(AnalysisState::Failed(format!(
            "more than {} errors: {figures}",
            analysis.max_errors
        )));
    }
    let allowed = (latency(stable) * share(analysis.max_slowdown)).max(SLOWDOWN_MIN.as_secs_f64());
    is_due.then(|| {
        if stable.requests() > 0 && latency(canary) > latency(stable) + allowed {
            AnalysisState::Failed(format!(
                "more than {} slower: {figures}",
                analysis.max_slowdown
            ))
        } else {
            AnalysisState::Passed(figures)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::{AnalysisState::*, *};

    #[test]
    fn a_canary_fails_only_if_it_is_worse_than_the_limit_and_the_old_version() {
        let counts = |(requests, errors, millis): (u64, u64, u64)| {
            let mut counts = RequestCounts {
                statuses: [0, requests, 0, 0, 0],
                errors,
                ..RequestCounts::default()
            };
            counts.waits.sum = Duration::from_millis(millis * requests);
            counts
        };
        let judged = |stable, canary, is_due| {
            verdict(
                &CanaryAnalysis::default(),
                &counts(stable),
                &counts(canary),
                is_due,
            )
        };
        assert!(matches!(
            judged((900, 0, 1), (200, 3, 1), false),
            Some(Failed(_))
        ));
        assert!(matches!(
            judged((900, 0, 1), (200, 2, 9), true),
            Some(Passed(_))
        ));
        assert!(matches!(
            judged((900, 90, 1), (200, 10, 1), true),
            Some(Passed(_))
        ));
        assert!(matches!(
            judged((900, 0, 30), (200, 0, 61), true),
            Some(Failed(_))
        ));
        assert!(matches!(
            judged((900, 0, 1), (199, 0, 1), true),
            Some(Inconclusive(_))
        ));
        assert_eq!(judged((900, 0, 30), (200, 0, 61), false), None);
    }
}
