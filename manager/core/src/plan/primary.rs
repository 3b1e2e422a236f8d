//! The primary of a service in a plan. [`crate::services::members`] says which task that is.

use std::time::Duration;

use muster_types::{node::NodeState, rollout::Rollout, service::Service, task::Task};

use super::pass::PlanPass;
use crate::services::members::{claim, claimants, has_primary_check, primary};

/// Supersedes the claims from nodes that are down if there is one from a node that is up. They may be outdated, and
/// count again as the newest when their nodes return. Returns whether a claim changes.
pub(super) fn follow_claims(pass: &mut PlanPass<'_, '_>, service: &Service) -> bool {
    let state = pass.draft.state();
    let all = claimants(state, service.id);
    let is_up = |task: &Task| {
        task.node_id
            .is_some_and(|node| pass.liveness.of(node) == NodeState::Ready)
    };
    let has_successor = all.iter().any(|task| is_up(task));
    let lost = all
        .iter()
        .filter(|task| has_successor && pass.is_down(task.node_id));
    let back = state
        .tasks_of_service(service.id)
        .filter(|task| task.status.checks.is_superseded && task.is_active() && is_up(task));
    let newest = all
        .last()
        .and_then(|task| claim(task))
        .map(|at| at + Duration::from_millis(1))
        .max(Some(pass.now));
    let changes: Vec<_> = lost
        .map(|task| (task.id, None))
        .chain(back.map(|task| (task.id, newest)))
        .collect();
    for &(task, since) in &changes {
        if !pass.draft.is_full() {
            pass.draft.set_claim(task, since);
        }
    }
    !changes.is_empty()
}

/// Returns whether an update has replaced the tasks that got the traffic, and none has taken over.
pub(super) fn is_lost_by(pass: &PlanPass<'_, '_>, service: &Service, rollout: &Rollout) -> bool {
    let state = pass.draft.state();
    let had_traffic = |task: &Task| {
        task.template_version != rollout.target
            && task.status.running_at.is_some()
            && (task.holds_resources() || task.status.at >= rollout.started_at)
            && (task.status.checks.primary_since.is_some() || !has_primary_check(task))
    };
    service.spec.task.container.checks.primary.is_some()
        && service.spec.mode.replicas() != Some(0)
        && !service.spec.is_stopped()
        && !rollout.state.is_rollback()
        && primary(state, service.id).is_none()
        && state.tasks_of_service(service.id).any(had_traffic)
}
