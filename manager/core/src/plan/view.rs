//! Tasks of one slot, and questions about them.

use std::{collections::BTreeMap, ops::Deref};

use muster_types::{
    budget::BudgetExceeded,
    id::ServiceId,
    node::NodeState,
    service::Service,
    task::{Slot, Task},
    task_state::{DesiredState, TaskState},
    time::Timestamp,
    version::TemplateVersion,
    waiting::WaitingOn,
};

use super::{
    dirty::PlanScope,
    disruption::{Disruption, disruption},
    pass::PlanPass,
};
use crate::{services::members, state::State};

/// A task, classified. It can be used like the task itself.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClassifiedTask<'a> {
    pub(super) task: &'a Task,
    /// None if the task can stay where it is.
    pub(super) disruption: Option<Disruption>,
}

#[derive(Clone, Debug)]
pub(super) struct SlotView<'a> {
    pub(super) slot: Slot,
    /// Oldest first.
    pub(super) rows: Vec<ClassifiedTask<'a>>,
}

impl Deref for ClassifiedTask<'_> {
    type Target = Task;

    fn deref(&self) -> &Task {
        self.task
    }
}

pub(super) type Slots<'a> = BTreeMap<Slot, SlotView<'a>>;

impl<'a> SlotView<'a> {
    pub(super) fn empty(slot: Slot) -> Self {
        Self {
            slot,
            rows: Vec::new(),
        }
    }

    /// Returns the tasks that should run. This includes a task that exited by itself and was not
    /// replaced yet. A slot exists while it has such a task.
    pub(super) fn current(&self) -> impl Iterator<Item = ClassifiedTask<'a>> + '_ {
        self.rows
            .iter()
            .copied()
            .filter(|task| task.desired <= DesiredState::Running)
    }

    pub(super) fn exists(&self) -> bool {
        self.current().next().is_some()
    }

    /// Returns whether a task of the slot is on a node that a new leader has not seen yet. It
    /// is unknown whether that task runs, for at most one lease.
    pub(super) fn has_unseen_node(&self, pass: &PlanPass<'_, '_>) -> bool {
        self.current().any(|task| {
            task.holds_resources()
                && task
                    .node_id
                    .is_some_and(|node| pass.liveness.of(node) == NodeState::Unknown)
        })
    }

    /// Returns the end of the outage that holds back a task of the slot, if it is known. Everything
    /// about the slot may change then.
    pub(super) fn outage_end(&self, pass: &PlanPass<'_, '_>) -> Option<Timestamp> {
        let waiting = self
            .current()
            .find_map(|task| pass.outage.waiting(task.node_id?));
        match waiting {
            Some(WaitingOn::Outage { until }) => until,
            Some(_) | None => None,
        }
    }

    /// Returns the reason if the slot's ready task has to stop, and may not.
    pub(super) fn exceeded_budget(&self) -> Option<&'a BudgetExceeded> {
        self.current()
            .find_map(|row| members::exceeded_budget(row.task))
    }

    pub(super) fn has(&self, version: TemplateVersion) -> bool {
        self.current().any(|task| task.template_version == version)
    }
}

/// Returns the tasks of a part of a service, in order of slot and id.
pub(super) fn rows_of<'a>(state: &'a State, service: ServiceId, part: &PlanScope) -> Vec<&'a Task> {
    match part {
        PlanScope::Whole => state.tasks_of_service(service).collect(),
        PlanScope::Slots(slots) => {
            let rows = |slot: &Slot| state.tasks_of_slot(service, *slot);
            slots.iter().flat_map(rows).collect()
        }
    }
}

/// Returns the slots of the service that have a task. `rows` must be in order of slot.
pub(super) fn slots_of<'a>(
    pass: &PlanPass<'_, '_>,
    service: &Service,
    rows: &[&'a Task],
) -> Slots<'a> {
    let slots = rows.chunk_by(|one, other| one.slot == other.slot);
    let view = |rows: &[&'a Task]| {
        let classified = rows.iter().map(|task| ClassifiedTask {
            task,
            disruption: disruption(pass, service, task),
        });
        let mut rows: Vec<_> = classified.collect();
        rows.sort_by_key(|task| (task.created_at, task.id));
        let slot = rows.first()?.slot;
        Some((slot, SlotView { slot, rows }))
    };
    slots.filter_map(view).collect()
}

/// Returns whether the task serves, as far as the managers can know.
pub(super) fn serves(pass: &PlanPass<'_, '_>, task: &Task) -> bool {
    task.status.state == TaskState::Running && !pass.is_down(task.node_id)
}

/// Returns whether the task waited for a decision that is being made now.
pub(super) fn waited_for_the_planner(task: &Task) -> bool {
    match &task.waiting {
        Some(WaitingOn::Turn | WaitingOn::Budget(_) | WaitingOn::Outage { .. }) => true,
        None
        | Some(
            WaitingOn::NoSuitableNode { .. }
            | WaitingOn::NoNodes
            | WaitingOn::RestartDelay { .. }
            | WaitingOn::Predecessor
            | WaitingOn::RestartsUsedUp { .. }
            | WaitingOn::Isolation { .. }
            | WaitingOn::NoAddress { .. }
            | WaitingOn::Volume { .. },
        ) => false,
    }
}
