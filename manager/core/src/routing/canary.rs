//! Splits requests between a service's versions, and judges the canaries by them.

mod evidence;
mod verdict;

use std::time::Duration;

use muster_types::{
    canary::{AnalysisState, CanaryAnalysis, Percent},
    rollout::{PauseReason, Rollout, RolloutState},
    route::{
        report::{SplitCounts, VersionCounts},
        table::TrafficSplit,
    },
    service::Service,
    time::Timestamp,
};

use crate::{
    command::RoutingCommand,
    services::predicates::{is_over, waits_for_canaries},
    state::State,
};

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
        let (mut stable, mut canary) = <(VersionCounts, VersionCounts)>::default();
        for one in counts
            .iter()
            .filter(|one| (one.service, one.rollout) == (service.id, rollout.started_at))
        {
            stable.add(&one.stable);
            canary.add(&one.canary);
        }
        let is_up = state.tasks_of_service(service.id).any(|task| {
            task.template_version == rollout.target
                && crate::services::predicates::serving(task).is_some()
        });
        let elapsed = if let Some(AnalysisState::Running { since }) = rollout.analysis {
            now.since(since)
        } else {
            Duration::ZERO
        };
        let mut verdict = verdict::judge(&analysis, &stable, &canary, elapsed)?;
        if let AnalysisState::Passed(figures) = &verdict
            && !is_up
        {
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
