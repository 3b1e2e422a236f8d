//! Reasons why a task that should run cannot simply stay where it is. The stages decide what
//! follows from each: a restart, a replacement, a migration or a wait. Each task of a slot is
//! classified once, when the slot is read ([`super::view`]).

use muster_types::{node::Availability, service::Service, task::Task, time::Timestamp};

use super::pass::PlanPass;
use crate::{services::predicates, volumes};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disruption {
    /// The task has terminated.
    Terminated,
    /// Its node is down. The task may still run there.
    NodeDown,
    /// Its node went down with many others. The task stays as it is until more is known.
    Outage,
    /// Its node is drained or shutting down, a rebalance or a move of its stack takes the task elsewhere, or the
    /// volumes of its sidecars have moved. It runs and has to leave its node.
    Migration,
}

/// Returns None if the task can stay on its node.
pub(super) fn disruption(
    pass: &PlanPass<'_, '_>,
    service: &Service,
    task: &Task,
) -> Option<Disruption> {
    if task.status.state.is_final() {
        return Some(Disruption::Terminated);
    }
    // A global slot is bound to its node, so its task has no other place.
    if service.spec.mode.is_global() {
        return None;
    }
    if task.node_id.is_some_and(|node| pass.outage.holds(node)) {
        return Some(Disruption::Outage);
    }
    if pass.is_down(task.node_id) {
        return Some(Disruption::NodeDown);
    }
    let node = task.node_id.and_then(|node| pass.draft.node(node));
    let state = pass.draft.state();
    let of_sidecars = pass.draft.pins().locate_sidecars(service, task.slot);
    let of_sidecars = of_sidecars.map(|(_, node)| node).zip(task.node_id);
    let is_drained = node.is_some_and(|node| node.spec.availability == Availability::Drain)
        && !volumes::leaves_with_volume(state, task)
        && !of_sidecars.is_some_and(|(home, own)| home == own && state.operations().evacuates(own))
        && awaited_until(pass, service, task).is_none();
    let is_apart =
        of_sidecars.is_some_and(|(home, own)| home != own) && !volumes::is_pinned(state, task);
    let must_leave = is_drained
        || is_apart
        || pass.is_shutting_down(task.node_id)
        || volumes::homes::is_called_home(state, service, task);
    (must_leave || pass.destination(task).is_some()).then_some(Disruption::Migration)
}

/// Returns until when the drain of its node lets a run go on, if it still does.
pub(super) fn awaited_until(
    pass: &PlanPass<'_, '_>,
    service: &Service,
    task: &Task,
) -> Option<Timestamp> {
    let node = pass.draft.node(task.node_id?)?;
    predicates::awaited_until(service, task, node).filter(|until| *until > pass.now)
}
