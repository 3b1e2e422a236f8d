//! Adds to each problem the facts that decide which commands would repair it.

use muster_types::{
    problem::{Problem, ProblemCause, StepFacts, SubjectKind, UnmetSetting},
    service::Service,
    stack::RevisionStatus,
    waiting::{FilterFailure, WaitingOn},
};

use super::{LeaderFacts, clients};
use crate::{plan::schedule, state::State, volumes};

pub(super) fn add(state: &State, leader: &LeaderFacts<'_>, problems: &mut [Problem]) {
    for problem in problems {
        let facts = match problem.subject.kind {
            SubjectKind::Node => of_node(state, leader, problem),
            SubjectKind::Stack => of_stack(state, problem),
            SubjectKind::Service => of_service(state, leader, problem),
            SubjectKind::Cluster | SubjectKind::Volume => None,
        };
        problem.facts = facts.unwrap_or_default();
    }
}

fn of_node(state: &State, leader: &LeaderFacts<'_>, problem: &Problem) -> Option<StepFacts> {
    if !problem.cause.is_node_down() {
        return None;
    }
    let mut names = leader.node_names.iter();
    let (id, _) = names.find(|(_, name)| **name == problem.subject.name)?;
    let has_data = !volumes::with_data_on(state, *id).is_empty();
    let is_dispensable = !has_data
        && state.node(*id)?.raft_id.is_none()
        && !state.volumes().unreported().contains(id);
    Some(StepFacts {
        is_dispensable,
        has_data,
        ..StepFacts::default()
    })
}

fn of_stack(state: &State, problem: &Problem) -> Option<StepFacts> {
    let mut revisions = state.stack(&problem.subject.name)?.revisions.iter();
    Some(StepFacts {
        lacks_earlier_version: !revisions
            .any(|revision| revision.status == RevisionStatus::Deployed),
        ..StepFacts::default()
    })
}

fn of_service(state: &State, leader: &LeaderFacts<'_>, problem: &Problem) -> Option<StepFacts> {
    let service = state.service_named(&problem.subject.name)?;
    let waiting = obstacle(state, leader, service, &problem.cause);
    // A rollback does not bring back the service that a route depends on.
    let has_other_cause = matches!(problem.cause, ProblemCause::RouteFailing { .. })
        && (problem.caused_by.is_some() || clients::needs_stopped_service(state, service));
    Some(StepFacts {
        lacks_earlier_version: service.previous.is_none(),
        is_after_update: !has_other_cause && clients::is_after_update(state, service, leader.now),
        unmet_setting: waiting.as_ref().and_then(unmet_setting),
        ..StepFacts::default()
    })
}

/// Returns the planner's reason for the tasks that the problem is about, if no node takes them.
fn obstacle(
    state: &State,
    leader: &LeaderFacts<'_>,
    service: &Service,
    cause: &ProblemCause,
) -> Option<WaitingOn> {
    if matches!(cause, ProblemCause::NoEligibleNode { .. }) {
        return schedule::none_eligible(state, leader.liveness, service);
    }
    let ProblemCause::TasksUnplaced { tasks, .. } = cause else {
        return None;
    };
    let first = tasks.first()?;
    state
        .tasks_of_service(service.id)
        .filter(|task| task.is_active() && task.name() == *first)
        .find_map(|task| task.waiting.clone())
}

/// A node that lacks room meets the constraints, so the user has to give up less for it.
fn unmet_setting(waiting: &WaitingOn) -> Option<UnmetSetting> {
    let WaitingOn::NoSuitableNode { rejections, .. } = waiting else {
        return None;
    };
    let settings = rejections
        .iter()
        .filter_map(|(_, failure)| setting_of(failure));
    settings.min_by_key(|setting| matches!(setting, UnmetSetting::Constraint(_)))
}

fn setting_of(failure: &FilterFailure) -> Option<UnmetSetting> {
    if let FilterFailure::Constraint(constraint) = failure {
        Some(UnmetSetting::Constraint(constraint.to_string()))
    } else if matches!(failure, FilterFailure::Memory { .. }) {
        Some(UnmetSetting::ReservedMemory)
    } else if matches!(failure, FilterFailure::Cpu { .. }) {
        Some(UnmetSetting::ReservedCpu)
    } else if matches!(failure, FilterFailure::MaxReplicas(_)) {
        Some(UnmetSetting::ReplicasPerNode)
    } else {
        None
    }
}
