//! The container of each task of this node, and whether it runs.
//!
//! Only a task's actor adds and removes its entry. Other parts of the agent find containers here without knowing the
//! actors.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use muster_types::{
    assignment::Assignment,
    id::TaskId,
    lock::MutexExt,
    restart::RestartCondition,
    task::TaskStatus,
    task_state::{DesiredState, TaskState},
    time::Timestamp,
};
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use super::{machine::Phase, order::TaskOrder};
use crate::executor::ContainerId;

/// Containers of this node's tasks, for readers of logs and for monitoring.
#[derive(Debug, Default)]
pub(crate) struct ContainerDirectory {
    containers: Mutex<BTreeMap<TaskId, DirectoryEntry>>,
    /// Wakes its one reader when a container has started.
    pub(crate) started: Notify,
    pub(crate) sink_readers: crate::log_sink::SinkReaders,
}

#[derive(Debug)]
struct DirectoryEntry {
    container: ContainerId,
    runs: bool,
    /// It is about to start, or has not been found since the daemon started.
    may_run: bool,
    interruption: Option<Interruption>,
    orders: Option<watch::Receiver<TaskOrder>>,
    /// Cancelled when a clean-up has removed the container.
    removed: CancellationToken,
}

/// The end of a task that has run, and may get a successor.
#[derive(Clone, Copy, Debug)]
struct Interruption {
    at: Timestamp,
    /// No earlier than the start of the daemon, because the host may have been off since.
    noticed: Instant,
    /// That of the restart policy, if it applies.
    delay: Duration,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ContainerCounts {
    pub running: usize,
    /// Containers that have exited and are kept for their logs, and those that have not started yet.
    pub stopped: usize,
}

impl DirectoryEntry {
    fn assignment(&self) -> Option<Arc<Assignment>> {
        Some(self.orders.as_ref()?.borrow().assignment.clone())
    }
}

impl ContainerDirectory {
    pub(crate) fn running(&self) -> Vec<(Arc<Assignment>, ContainerId)> {
        self.matching(|entry| entry.runs)
    }

    pub(crate) fn may_run(&self) -> Vec<(Arc<Assignment>, ContainerId)> {
        self.matching(|entry| entry.runs || entry.may_run)
    }

    /// Returns the tasks of other services that have stopped later than any in the slot of `next`, and whose successor
    /// does not run yet and is overdue by less than `patience`.
    pub(crate) fn interrupted(
        &self,
        next: &Assignment,
        patience: Duration,
    ) -> Vec<(Arc<Assignment>, ContainerId)> {
        let slot = |task: &Assignment| (task.service_id, task.slot);
        let containers = self.locked();
        let all = containers.values().filter_map(|entry| {
            let end = entry.interruption?;
            Some((entry.assignment()?, &entry.container, end))
        });
        let own = all.clone().filter(|(task, ..)| slot(task) == slot(next));
        let last = own.map(|(.., end)| end.at).max();
        let running = containers.values().filter(|entry| entry.runs);
        let filled = running.filter_map(|entry| Some(slot(&*entry.assignment()?)));
        let filled: BTreeSet<_> = filled.into_iter().collect();
        all.filter(|(task, _, end)| {
            task.service_id != next.service_id
                && task.desired != DesiredState::Remove
                && last < Some(end.at)
                && end.noticed.elapsed().saturating_sub(end.delay) < patience
                && !filled.contains(&slot(task))
        })
        .map(|(task, container, _)| (task, container.clone()))
        .collect()
    }

    /// Holds until the task's next step.
    pub(crate) fn note_start(&self, task: TaskId) {
        if let Some(entry) = self.locked().get_mut(&task) {
            entry.may_run = true;
        }
    }

    /// Includes the containers that have exited.
    pub(crate) fn all(&self) -> Vec<(Arc<Assignment>, ContainerId)> {
        self.matching(|_| true)
    }

    /// Includes the tasks that are about to start, and those that have finished.
    pub(crate) fn has_confined_task(&self) -> bool {
        let containers = self.locked();
        let mut assignments = containers.values().filter_map(DirectoryEntry::assignment);
        assignments.any(|assignment| assignment.is_confined)
    }

    /// Includes the containers that are about to start.
    pub(crate) fn any(&self, is_wanted: impl Fn(&ContainerId) -> bool) -> bool {
        self.locked()
            .values()
            .any(|entry| is_wanted(&entry.container))
    }

    fn matching(
        &self,
        is_wanted: fn(&&DirectoryEntry) -> bool,
    ) -> Vec<(Arc<Assignment>, ContainerId)> {
        self.locked()
            .values()
            .filter(is_wanted)
            .filter_map(|entry| Some((entry.assignment()?, entry.container.clone())))
            .collect()
    }

    fn locked(&self) -> MutexGuard<'_, BTreeMap<TaskId, DirectoryEntry>> {
        self.containers.locked()
    }

    pub(crate) fn get(&self, task: TaskId) -> Option<ContainerId> {
        let containers = self.locked();
        containers.get(&task).map(|entry| entry.container.clone())
    }

    pub(super) fn set(&self, task: TaskId, container: Option<ContainerId>) {
        let mut containers = self.locked();
        match container {
            Some(container)
                if containers
                    .get(&task)
                    .is_some_and(|entry| entry.container == container) => {}
            Some(container) => {
                let (runs, orders) = containers
                    .get(&task)
                    .map(|entry| (entry.runs, entry.orders.clone()))
                    .unwrap_or_default();
                let entry = DirectoryEntry {
                    orders,
                    container,
                    runs,
                    may_run: false,
                    interruption: None,
                    removed: CancellationToken::new(),
                };
                containers.insert(task, entry);
            }
            None => _ = containers.remove(&task),
        }
    }

    /// Notifies the task's actor that a clean-up has removed its container.
    pub(crate) fn note_removal(&self, task: TaskId) {
        if let Some(entry) = self.locked().get(&task) {
            entry.removed.cancel();
        }
    }

    /// Resolves after [`ContainerDirectory::note_removal`]. Pending for a task without a container.
    pub(super) fn removal(&self, task: TaskId) -> impl Future<Output = ()> + Send + use<> {
        let removed = self.locked().get(&task).map(|entry| entry.removed.clone());
        removed.unwrap_or_default().cancelled_owned()
    }

    pub(super) fn set_phase(
        &self,
        orders: &watch::Receiver<TaskOrder>,
        phase: Phase,
        status: &TaskStatus,
    ) {
        let task = orders.borrow().assignment.clone();
        let runs = phase.has_process();
        let restart = &task.template.spec.restart;
        let is_restarted = restart.condition != RestartCondition::None
            && status.state.failed_by_itself(restart.condition);
        let is_interrupted = (status.running_at.is_some() || status.exit_code.is_some())
            && (status.state == TaskState::Shutdown || is_restarted);
        if let Some(entry) = self.locked().get_mut(&task.task_id) {
            if is_interrupted {
                entry.interruption.get_or_insert_with(|| Interruption {
                    at: status.at,
                    noticed: Instant::now(),
                    delay: restart.delay.filter(|_| is_restarted).unwrap_or_default(),
                });
            }
            if runs && !entry.runs {
                self.started.notify_one();
            }
            entry.runs = runs;
            entry.orders = Some(orders.clone());
            entry.may_run = phase == Phase::Unknown;
        }
    }

    pub(crate) fn counts(&self) -> ContainerCounts {
        let containers = self.locked();
        let running = containers.values().filter(|entry| entry.runs).count();
        ContainerCounts {
            running,
            stopped: containers.len() - running,
        }
    }
}
