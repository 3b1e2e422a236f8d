//! Carries out the moves of a rebalance. A moving task serves until another task of its slot serves
//! on the chosen node. The tasks and their destinations were chosen when the tasks were marked
//! ([`super::rebalance`]). This stage starts each move in its turn, or cancels it. After a
//! cancelled move, the task stays where it is and its replacement is marked for shutdown.
//!
//! The rest is the same migration as in a drain: [`super::slot`] and [`super::in_flight`].

use muster_types::{
    id::NodeId,
    node::{Availability, NodeState},
    restart::RestartRecord,
    service::Service,
    task::Task,
    task_state::DesiredState,
    waiting::WaitingOn,
};

use super::{
    disruption::disruption,
    in_flight::TurnBudget,
    pass::{NextTask, PlanPass},
    rebalance,
    schedule::{self, StartCondition},
};

/// Cancels the service's moves that have become impossible.
pub(super) fn review(pass: &mut PlanPass<'_, '_>, service: &Service) {
    if !pass.migrating.contains(&service.id) {
        return;
    }
    let state = pass.draft.state();
    for task in state.tasks_of_service(service.id) {
        let Some(to) = pass.destination(task) else {
            continue;
        };
        if pass.draft.is_full() {
            pass.again.insert(service.id);
            return;
        }
        if !is_possible(pass, service, task, to) {
            pass.draft.keep(task.id);
            forget_turn(pass, task);
        }
    }
}

fn is_possible(pass: &PlanPass<'_, '_>, service: &Service, task: &Task, to: NodeId) -> bool {
    let is_there = |node: Option<NodeId>| {
        node.is_some_and(|node| pass.draft.node(node).is_some() && !pass.outage.holds(node))
            && !pass.is_down(node)
    };
    // A task on a drained node goes to any node that takes it.
    let is_drained = |node| {
        pass.draft
            .node(node)
            .is_some_and(|node| node.spec.availability == Availability::Drain)
    };
    let successor = pass
        .draft
        .state()
        .tasks_of_slot(task.service_id, task.slot)
        .filter(|other| other.id != task.id && other.desired <= DesiredState::Running)
        .max_by_key(|other| (other.created_at, other.id));
    rebalance::stays(service, &task.template).is_none()
        && task.template_version == service.template_version
        && !crate::volumes::is_pinned(pass.draft.state(), task)
        && task.node_id != Some(to)
        && is_there(task.node_id)
        && is_there(Some(to))
        && !task.node_id.is_some_and(is_drained)
        && !pass.is_shutting_down(task.node_id)
        && successor.is_none_or(|next| disruption(pass, service, next).is_none())
}

/// Starts a move. `task` serves, no other task of its slot is on its way, and the slot has a turn.
pub(super) fn begin(
    pass: &mut PlanPass<'_, '_>,
    service: &Service,
    task: &Task,
    to: NodeId,
    budget: &mut TurnBudget,
) {
    // A new leader has not seen every node yet. It cancels no move that an earlier leader
    // began.
    if pass.liveness.of(to) == NodeState::Unknown {
        return pass.draft.explain(task.id, Some(WaitingOn::Turn));
    }
    if schedule::accepts(&pass.draft, pass.liveness, service, task, to).is_err() {
        pass.draft.keep(task.id);
        return forget_turn(pass, task);
    }
    budget.take(task.slot);
    forget_turn(pass, task);
    let next = NextTask {
        template: task.template_version,
        start: StartCondition::AtOnce,
        restarts: RestartRecord::default(),
    };
    let id = pass.create(service, task.slot, next);
    pass.draft.place(id, Ok(to));
}

fn forget_turn(pass: &mut PlanPass<'_, '_>, task: &Task) {
    if task.waiting == Some(WaitingOn::Turn) {
        pass.draft.explain(task.id, None);
    }
}
