//! Finds the tasks of a drained node that fit no other node, with the reasons. The operator who
//! drains the node is notified at once and need not wait for the planner.
//!
//! Called by the RPC that drains a node. The tasks are noted before the drain, because the planner
//! stops some of them at once. They are then checked against the state in which the node is
//! drained. The scheduler gets the same queries as from the planner, and a task that finds a
//! node takes its room there. This module changes nothing, and no decision depends on its result.
//! The planner decides by itself, and nodes may have come or gone by then.

use muster_types::{
    id::{NodeId, ServiceId},
    node::NodeState,
    task::{Slot, Task},
    task_state::TaskState,
    time::Timestamp,
    waiting::WaitingOn,
};

use super::{
    draft::Draft,
    schedule::{Placer, StartCondition},
};
use crate::{cluster::liveness::Liveness, state::State};

/// A task that fits no other node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnplaceableTask {
    pub service: ServiceId,
    pub slot: Slot,
    pub meanwhile: InterimTreatment,
    pub why: WaitingOn,
}

/// Treatment of the task until another node takes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InterimTreatment {
    /// The task runs and stays where it is.
    Stays,
    /// The task did not run yet and is stopped.
    Waits,
}

/// Returns the tasks that a drain of the node moves, in order of service and slot.
#[must_use]
pub fn movable(state: &State, node: NodeId) -> Vec<Task> {
    let moved = |task: &&Task| task.is_active() && is_replicated(state, task);
    let mut movable: Vec<Task> = state.tasks_of_node(node).filter(moved).cloned().collect();
    movable.sort_by_key(|task| (task.service_id, task.slot, task.id));
    movable
}

/// Returns the tasks that fit no other node, out of those that were [`movable`]. Returns none for a
/// node that is down, because its tasks are replaced anyway.
#[must_use]
pub fn unplaceable_tasks(
    state: &State,
    liveness: &Liveness,
    now: Timestamp,
    node: NodeId,
    movable: &[Task],
) -> Vec<UnplaceableTask> {
    if liveness.of(node) == NodeState::Down {
        return Vec::new();
    }
    let draft = Draft::new(state, now);
    let mut placer = Placer::new(state, liveness, now);
    let mut unplaceable = Vec::new();
    // These tasks move with their volumes, or wait as requested.
    let follows_volume = |task: &Task| {
        state.operations().drains.contains_key(&node) && crate::volumes::is_pinned(state, task)
    };
    for task in movable
        .iter()
        .filter(|task| !is_elsewhere(state, task) && !follows_volume(task))
    {
        let Some(service) = state.service(task.service_id) else {
            continue;
        };
        // The drain waits for a run, which needs no other node.
        if state.node(node).is_some_and(|node| {
            crate::services::predicates::awaited_until(service, task, node).is_some()
        }) {
            continue;
        }
        let meanwhile = if task.status.state == TaskState::Running {
            InterimTreatment::Stays
        } else {
            InterimTreatment::Waits
        };
        match placer.place(
            &draft,
            service,
            &task.template,
            task.slot,
            StartCondition::AtOnce,
        ) {
            Ok(to) => placer.relocate(task, to),
            // A leaving task holds the room, which becomes free by itself.
            Err(WaitingOn::Predecessor) => {}
            Err(why) => unplaceable.push(UnplaceableTask {
                service: service.id,
                slot: task.slot,
                meanwhile,
                why,
            }),
        }
    }
    unplaceable
}

/// Returns whether the task's service is replicated. A task of a global service stops with the
/// drain.
fn is_replicated(state: &State, task: &Task) -> bool {
    state
        .service(task.service_id)
        .is_some_and(|service| !service.spec.mode.is_global())
}

/// Returns whether the task's slot has another task on another node.
fn is_elsewhere(state: &State, task: &Task) -> bool {
    let is_there = |other: &Task| {
        other.is_active() && other.node_id.is_some_and(|at| Some(at) != task.node_id)
    };
    state
        .tasks_of_slot(task.service_id, task.slot)
        .any(is_there)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use muster_types::{
        node::{Availability, Node},
        service::Service,
        task::TaskStatus,
        task_state::DesiredState,
        waiting::FilterFailure,
    };

    use super::*;
    use crate::plan::schedule::fixture::{self, NOW, cluster};

    /// Each node has 4 GiB.
    const GIB: u64 = 1 << 30;

    fn drained() -> Node {
        let mut node = fixture::node(1);
        node.spec.availability = Availability::Drain;
        node
    }

    fn reserving(memory_bytes: u64) -> Service {
        let mut service = fixture::service(1);
        Arc::make_mut(&mut service.template)
            .spec
            .resources
            .reservations
            .memory_bytes = memory_bytes;
        service
    }

    fn found(nodes: Vec<Node>, service: Service, tasks: Vec<Task>) -> Vec<(Slot, WaitingOn)> {
        let (mut state, liveness) = cluster(nodes, tasks);
        state.services.insert(service.id, service.into());
        let movable = movable(&state, NodeId::from_bits(1));
        let found = unplaceable_tasks(&state, &liveness, NOW, NodeId::from_bits(1), &movable);
        found
            .into_iter()
            .map(|task| (task.slot, task.why))
            .collect()
    }

    #[test]
    fn a_starting_task_waits_whether_or_not_the_planner_has_stopped_it() {
        let from = drained();
        let web = reserving(GIB);
        let mut starting = fixture::task(2, &web, 2, &from);
        starting.status = TaskStatus::new(TaskState::Starting, NOW, "starts");
        let tasks = vec![fixture::task(1, &web, 1, &from), starting.clone()];
        let (mut before, liveness) = cluster([from.clone()], tasks.clone());
        let mut stopped = Task {
            desired: DesiredState::Shutdown,
            ..starting
        };
        stopped.status = TaskStatus::new(TaskState::Shutdown, NOW, "stopped");
        let next = Task {
            node_id: None,
            ..fixture::task(3, &web, 2, &from)
        };
        let (mut after, _) = cluster([from], [tasks[0].clone(), stopped, next]);
        for state in [&mut before, &mut after] {
            state.services.insert(web.id, web.clone().into());
        }
        let movable = movable(&before, NodeId::from_bits(1));
        let at_once = unplaceable_tasks(&before, &liveness, NOW, NodeId::from_bits(1), &movable);
        let later = unplaceable_tasks(&after, &liveness, NOW, NodeId::from_bits(1), &movable);
        let meanwhile: Vec<InterimTreatment> = at_once.iter().map(|task| task.meanwhile).collect();
        assert_eq!(
            meanwhile,
            [InterimTreatment::Stays, InterimTreatment::Waits]
        );
        assert_eq!(later, at_once);
    }

    #[test]
    fn room_for_one_task_is_not_offered_to_the_next() {
        let from = drained();
        let to = fixture::node(2);
        let web = reserving(3 * GIB);
        let tasks = vec![
            fixture::task(1, &web, 1, &from),
            fixture::task(2, &web, 2, &from),
        ];
        let rejections = vec![
            (1, FilterFailure::NodeDrained),
            (
                1,
                FilterFailure::Memory {
                    requested: 3 * GIB,
                    free_max: GIB,
                },
            ),
        ];
        let why = WaitingOn::NoSuitableNode {
            nodes: 2,
            rejections,
        };
        assert_eq!(found(vec![from, to], web, tasks), [(Slot::Number(2), why)]);
    }

    #[test]
    fn the_last_node_keeps_its_tasks_except_those_that_stop_anyway() {
        let from = drained();
        let web = reserving(GIB);
        let mut stopping = fixture::task(2, &web, 2, &from);
        stopping.desired = DesiredState::Shutdown;
        let tasks = vec![fixture::task(1, &web, 1, &from), stopping];
        let why = WaitingOn::NoSuitableNode {
            nodes: 1,
            rejections: vec![(1, FilterFailure::NodeDrained)],
        };
        assert_eq!(
            found(vec![from.clone()], web, tasks),
            [(Slot::Number(1), why)]
        );

        let mut global = reserving(GIB);
        global.spec.mode = muster_types::service::Mode::Global;
        let mut task = fixture::task(1, &global, 1, &from);
        task.slot = Slot::Node(from.id);
        assert_eq!(found(vec![from], global, vec![task]), []);
    }

    #[test]
    fn a_slot_that_has_its_next_task_elsewhere_is_moving() {
        let from = drained();
        let to = fixture::node(2);
        let web = reserving(3 * GIB);
        let tasks = vec![
            fixture::task(1, &web, 1, &from),
            fixture::task(2, &web, 1, &to),
        ];
        assert_eq!(found(vec![from, to], web, tasks), []);
    }
}
