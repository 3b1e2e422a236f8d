//! The tasks that an operation on volumes stops, waits for and starts again.

use muster_types::{
    id::NodeId,
    node::Availability,
    service::Service,
    task::{Slot, Task},
    task_state::{DesiredState, TaskState},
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
        let tasks = self
            .stops_next()
            .then(|| self.tasks(state))
            .into_iter()
            .flatten();
        let is_move = matches!(self.spec.kind, OperationKind::Move { .. });
        tasks.filter(move |task| {
            let service = state.service(task.service_id);
            let job = service.filter(|service| service.spec.mode.is_job());
            task.desired == DesiredState::Running
                && job.is_some_and(|job| {
                    // A drain waits for each run, also for one that only reads.
                    volumes::of_task(state, task).any(|one| {
                        self.spec.has_volume(&one.name)
                            && (one.mount.is_exclusive() || is_move && predicates::is_run(job))
                    })
                })
        })
    }

    /// Returns the successors of the stopped tasks, in the slots in which none has been ready yet.
    pub fn starting_tasks<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a Task> {
        self.stopped.iter().flat_map(move |(version, services)| {
            let has_run = |task: &Task| {
                task.fence.0 > version.0
                    && (task.status.running_at.is_some()
                        || task.status.state == TaskState::Complete)
            };
            services
                .iter()
                .flat_map(|id| state.tasks_of_service(*id))
                .filter(move |task| {
                    task.desired <= DesiredState::Running
                        && volumes::of_task(state, task).any(|one| self.spec.has_volume(&one.name))
                        && !state.tasks_of_slot(task.service_id, task.slot).any(has_run)
                })
        })
    }

    /// Returns false if a volume has got other data since the beginning.
    #[must_use]
    pub fn is_current(&self, state: &State) -> bool {
        self.spec
            .volumes
            .iter()
            .zip(&self.markers)
            .all(|(name, marker)| {
                let volume = state.volumes().get(name);
                volume.map(|volume| volume.marker()) == *marker
                    && volume.is_none_or(|volume| {
                        volume.node == self.source
                            || volume.node.is_none() && self.spec.is_restore()
                    })
            })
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
            && volumes::of_task(state, task).any(|one| {
                one.pinning != Pinning::Never && names.iter().any(|name| *name == one.name)
            })
    })
}

/// Returns whether the slot's next task may start at its volume, whatever the node's availability and the constraints
/// say. It may until a drain has moved the volume, and otherwise once after an operation has stopped it there.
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
    let last = placed.map(|task| task.fence.0).max();
    let there = state
        .operations()
        .newest_first()
        .filter(|one| one.source == Some(node));
    there
        .filter_map(|one| one.stopped.as_ref())
        .any(|(version, services)| services.contains(&service.id) && last < Some(version.0))
}

/// Returns whether a restore waits for the task to stop.
pub(crate) fn is_being_restored(state: &State, task: &Task) -> bool {
    let mut active = state.operations().active.iter();
    active.any(|one| {
        one.spec.is_restore()
            && one.holds_volumes()
            && one.tasks(state).any(|own| own.id == task.id)
    })
}
