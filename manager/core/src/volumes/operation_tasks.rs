//! The tasks that an operation on volumes stops, waits for and starts again.
//!
//! The operation's driver, the planner and `apply` derive these tasks from the state, so they agree on them. An
//! operation records only the services whose tasks it has stopped, and the version of the state at that time.

use muster_types::{
    id::NodeId,
    node::Availability,
    service::Service,
    task::{Slot, Task},
    task_state::{DesiredState, TaskState},
    version::Version,
    volume::Pinning,
};

use crate::{
    services::predicates,
    state::{OperationKind, OperationStep, State, VolumeOperation},
    volumes,
};

impl VolumeOperation {
    /// Returns the tasks that may still use the volumes at their source.
    pub fn tasks<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a Task> {
        self.source
            .into_iter()
            .flat_map(|node| tasks_with(state, node, &self.spec.volumes))
    }

    /// Returns whether the next step stops the tasks.
    pub(crate) fn stops_next(&self) -> bool {
        self.spec
            .steps()
            .windows(2)
            .any(|pair| pair == [self.step, OperationStep::Stop])
    }

    /// Returns the tasks of jobs and single runs that have to finish before the next step, which stops the tasks.
    pub fn jobs_to_finish<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a Task> {
        let tasks = self.stops_next().then(|| self.tasks(state));
        tasks
            .into_iter()
            .flatten()
            .filter(move |task| self.must_finish_first(state, task))
    }

    /// Returns whether the task belongs to a job that the operation must not interrupt.
    fn must_finish_first(&self, state: &State, task: &Task) -> bool {
        let Some(service) = state.service(task.service_id) else {
            return false;
        };
        if !service.spec.mode.is_job() || task.desired != DesiredState::Running {
            return false;
        }
        // A move waits for each single run, even for one that only reads.
        let is_move = matches!(self.spec.kind, OperationKind::Move { .. });
        let awaits_reader = is_move && predicates::is_run(service);
        volumes::of_task(state, task).any(|mounted| {
            self.spec.has_volume(&mounted.name) && (mounted.mount.is_exclusive() || awaits_reader)
        })
    }

    /// Returns the successors of the stopped tasks, in the slots in which none has been ready yet.
    pub fn starting_tasks<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a Task> {
        self.stopped.iter().flat_map(move |(version, services)| {
            services
                .iter()
                .flat_map(|id| state.tasks_of_service(*id))
                .filter(move |task| self.is_starting(state, task, *version))
        })
    }

    /// Returns whether the task should run with one of the volumes, and no task of its slot has run since the stop.
    fn is_starting(&self, state: &State, task: &Task, stopped_at: Version) -> bool {
        let has_run = |successor: &Task| {
            successor.fence.0 > stopped_at.0
                && (successor.status.running_at.is_some()
                    || successor.status.state == TaskState::Complete)
        };
        task.desired <= DesiredState::Running
            && volumes::of_task(state, task).any(|mounted| self.spec.has_volume(&mounted.name))
            && !state.tasks_of_slot(task.service_id, task.slot).any(has_run)
    }

    /// Returns false if the data or the node of a volume has been replaced since the operation began.
    #[must_use]
    pub fn is_current(&self, state: &State) -> bool {
        for (name, marker) in self.spec.volumes.iter().zip(&self.markers) {
            let volume = state.volumes().get(name);
            let has_same_data = volume.map(|volume| volume.marker()) == *marker;
            let has_same_node = volume.is_none_or(|volume| {
                volume.node == self.source || volume.node.is_none() && self.spec.is_restore()
            });
            if !has_same_data || !has_same_node {
                return false;
            }
        }
        true
    }
}

/// Returns the tasks that have not terminated, and that one of the volumes keeps on the node.
pub(crate) fn tasks_with<'a>(
    state: &'a State,
    node: NodeId,
    names: &'a [String],
) -> impl Iterator<Item = &'a Task> {
    state.tasks_of_node(node).filter(move |task| {
        task.holds_resources()
            && volumes::of_task(state, task).any(|mounted| {
                mounted.pinning != Pinning::Never && names.iter().any(|name| *name == mounted.name)
            })
    })
}

/// Returns whether the slot's next task may start on its volume's node, despite that node's availability and the
/// service's constraints.
///
/// On a drained node it may while the drain still moves volumes away. On any other node it may once, after an
/// operation has stopped the slot's task there.
pub(crate) fn may_stay(state: &State, service: &Service, slot: Slot, node: NodeId) -> bool {
    if state
        .node(node)
        .is_some_and(|node| node.spec.availability == Availability::Drain)
    {
        return state.operations().evacuates(node);
    }
    let placed = state
        .tasks_of_slot(service.id, slot)
        .filter(|task| task.node_id.is_some());
    let latest_fence = placed.map(|task| task.fence.0).max();
    let operations_on_node = state
        .operations()
        .newest_first()
        .filter(|operation| operation.source == Some(node));
    operations_on_node
        .filter_map(|operation| operation.stopped.as_ref())
        .any(|(version, services)| services.contains(&service.id) && latest_fence < Some(version.0))
}

/// Returns whether a restore waits for the task to stop.
pub(crate) fn is_being_restored(state: &State, task: &Task) -> bool {
    let mut active = state.operations().active.iter();
    active.any(|operation| {
        operation.spec.is_restore()
            && operation.holds_volumes()
            && operation.tasks(state).any(|user| user.id == task.id)
    })
}
