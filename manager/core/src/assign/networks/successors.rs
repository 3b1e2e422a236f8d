//! Distinguishes a planned replacement from a loss. Clients in a network wait during the first, and get an error at
//! once after the second.

use std::collections::BTreeSet;

use muster_types::{
    id::{NodeId, ServiceId},
    task::Task,
    task_state::{DesiredState, TaskState},
};

use crate::state::State;

/// Returns whether a slot of the service is between a task that was ordered to stop and a successor that has not run
/// yet. A successor that finds no node since its predecessor's node went down is not about to run.
pub(super) fn is_awaited(state: &State, service: ServiceId, down: &BTreeSet<NodeId>) -> bool {
    let mut candidates = state
        .tasks_of_service(service)
        .filter(|task| is_candidate(task) && !is_on_any(task, down));
    candidates.any(|successor| {
        let predecessor = state
            .tasks_of_slot(service, successor.slot)
            .filter(|task| task.status.running_at.is_some())
            .max_by_key(|task| (task.created_at, task.id));
        predecessor.is_some_and(|task| {
            let is_stranded = successor.node_id.is_none() && is_on_any(task, down);
            stops_by_order(task, down) && !is_stranded
        })
    })
}

/// Returns whether clients in a network may wait for this task. One that has failed at its start counts until the
/// planner replaces it, so the wait lasts through a restart or a rollback.
pub(crate) fn is_candidate(task: &Task) -> bool {
    task.desired <= DesiredState::Running
        && task.status.running_at.is_none()
        && !task.template.spec.networks.is_empty()
}

/// The planner also marks failed and lost tasks for shutdown, so the desired state alone does not show this.
fn stops_by_order(task: &Task, down: &BTreeSet<NodeId>) -> bool {
    let state = task.status.state;
    let is_stopping = state == TaskState::Running && !is_on_any(task, down);
    task.desired == DesiredState::Shutdown && (is_stopping || state == TaskState::Shutdown)
}

fn is_on_any(task: &Task, nodes: &BTreeSet<NodeId>) -> bool {
    task.node_id.is_some_and(|node| nodes.contains(&node))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use muster_types::network::NetworkAttachment;

    use super::*;
    use crate::plan::schedule::fixture::{self, NOW};

    /// Returns a task of slot 1, on the node with the same number.
    fn task(number: u128, desired: DesiredState, state: TaskState) -> Task {
        let mut task = fixture::task(number, &fixture::service(1), 1, &fixture::node(number));
        Arc::make_mut(&mut task.template).spec.networks = vec![NetworkAttachment {
            network: "app".to_owned(),
            aliases: Vec::new(),
        }];
        task.desired = desired;
        task.status.state = state;
        task
    }

    /// Returns a task that has run, and is marked for shutdown.
    fn old(number: u128, state: TaskState) -> Task {
        let mut task = task(number, DesiredState::Shutdown, state);
        task.status.running_at = Some(NOW);
        task
    }

    fn starting(number: u128) -> Task {
        task(number, DesiredState::Running, TaskState::Starting)
    }

    fn awaits(tasks: &[Task], down: &[u128]) -> bool {
        let (state, _) = fixture::cluster([1, 2, 3].map(fixture::node), tasks.to_vec());
        let down = down.iter().copied().map(NodeId::from_bits).collect();
        is_awaited(&state, fixture::service(1).id, &down)
    }

    #[test]
    fn clients_wait_from_the_order_to_stop_until_the_successor_runs() {
        let prepared = task(2, DesiredState::Ready, TaskState::Ready);
        let mut serving = old(1, TaskState::Running);
        serving.desired = DesiredState::Running;
        assert!(!awaits(&[serving, prepared.clone()], &[]));
        assert!(awaits(&[old(1, TaskState::Running), prepared], &[]));
        assert!(awaits(&[old(1, TaskState::Shutdown), starting(2)], &[]));
        assert!(awaits(&[old(1, TaskState::Shutdown), starting(2)], &[1]));
        let mut running = old(2, TaskState::Running);
        running.desired = DesiredState::Running;
        assert!(!awaits(&[old(1, TaskState::Shutdown), running], &[]));
    }

    #[test]
    fn clients_wait_through_a_successor_that_fails_at_its_start() {
        let stopped = old(1, TaskState::Shutdown);
        let mut failed = task(2, DesiredState::Running, TaskState::Failed);
        assert!(awaits(&[stopped.clone(), failed.clone()], &[]));
        failed.desired = DesiredState::Shutdown;
        assert!(awaits(&[stopped, failed, starting(3)], &[]));
    }

    #[test]
    fn clients_do_not_wait_after_a_crash_or_the_loss_of_a_node() {
        for state in [TaskState::Failed, TaskState::Complete, TaskState::Orphaned] {
            let tasks = [old(1, TaskState::Shutdown), old(2, state), starting(3)];
            assert!(!awaits(&tasks, &[]), "{state:?}");
        }
        assert!(!awaits(&[old(1, TaskState::Running), starting(2)], &[1]));
        assert!(!awaits(&[old(1, TaskState::Shutdown), starting(2)], &[2]));
    }

    #[test]
    fn clients_stop_waiting_when_the_node_with_the_data_is_lost_during_a_release() {
        let mut lost = task(2, DesiredState::Shutdown, TaskState::Starting);
        lost.node_id = Some(NodeId::from_bits(1));
        let mut unplaced = task(3, DesiredState::Running, TaskState::Pending);
        unplaced.node_id = None;
        let tasks = [old(1, TaskState::Shutdown), lost, unplaced];
        assert!(awaits(&tasks, &[]));
        assert!(!awaits(&tasks, &[1]));
    }

    #[test]
    fn clients_do_not_wait_for_a_first_task_or_without_a_successor() {
        assert!(!awaits(&[starting(1)], &[]));
        assert!(!awaits(&[old(1, TaskState::Running)], &[]));
    }
}
