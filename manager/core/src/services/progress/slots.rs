//! Determines the phase of each slot of a service.

use std::{cell::LazyCell, collections::BTreeSet, ops::Deref};

use muster_types::{
    progress::{SlotPhase, SlotProgress},
    restart::RestartCondition,
    service::{Mode, Service},
    task::{Slot, Task},
    task_state::{DesiredState, TaskState},
};

use super::{
    Down,
    task::{is_blocked, is_followed, is_lost, is_serving, waits_to_restart},
};
use crate::state::State;

/// One slot and the tasks that determine its phase.
#[derive(Clone, Debug)]
pub(crate) struct SlotTasks<'a> {
    pub(crate) slot: Slot,
    pub(crate) phase: SlotPhase,
    pub(crate) task: Option<&'a Task>,
    pub(crate) last_failure: Option<&'a Task>,
    pub(super) serves_otherwise: bool,
}

/// Returns the slots of a global service, one for each node that fits. A slot whose task has failed counts.
#[must_use]
pub fn global_slots(state: &State, service: &Service) -> BTreeSet<Slot> {
    let tasks = state.tasks_of_service(service.id);
    let wanted = tasks.filter(|task| {
        task.is_active() || task.desired <= DesiredState::Running && task.status.state.is_failure()
    });
    wanted.map(|task| task.slot).collect()
}

impl SlotTasks<'_> {
    /// Returns whether the slot has reached its goal.
    pub(super) fn is_served(&self) -> bool {
        matches!(self.phase, SlotPhase::Running | SlotPhase::Complete)
    }

    /// Returns whether a task is on its way, or will be after its restart delay.
    pub(super) fn is_underway(&self) -> bool {
        matches!(self.phase, SlotPhase::Underway | SlotPhase::Restarting)
    }

    pub(super) fn keeps_version_before(&self) -> bool {
        self.phase == SlotPhase::Missing && self.serves_otherwise
    }

    pub(super) fn progress(&self) -> SlotProgress {
        SlotProgress {
            slot: self.slot,
            phase: self.phase,
            task: self.task.map(|task| task.id),
            last_failure: self.last_failure.map(|task| task.id),
            serves_otherwise: self.serves_otherwise,
        }
    }
}

/// Selects the tasks that count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VersionFilter {
    /// Only tasks of the present template.
    Present,
    Any,
}

/// Returns the slots in order. A replicated service has one for each replica, and a replicated job
/// for each completion. A global service has one for each node that is up and has tasks of the
/// service.
pub(crate) fn of<'a>(
    service: &Service,
    tasks: &[&'a Task],
    down: &Down,
    versions: VersionFilter,
) -> Vec<SlotTasks<'a>> {
    if service.is_dormant() {
        return Vec::new();
    }

    let wanted = || {
        tasks.iter().filter(|task| {
            task.desired <= DesiredState::Running
                && service.run.as_ref().is_none_or(|run| run.has(task))
        })
    };
    let completed = || service.run.iter().flat_map(|run| run.completed.iter());
    let slots: BTreeSet<Slot> = match service.spec.mode {
        Mode::Replicated { replicas } => {
            // A service that was scaled down may keep the slots 1 and 3. Missing slots get the
            // lowest free numbers. Slots that do not serve are the first that the planner removes.
            let taken: BTreeSet<Slot> = wanted().map(|task| task.slot).collect();
            let serving = wanted().filter(|task| is_serving(task, down));
            let serving: BTreeSet<Slot> = serving.map(|task| task.slot).collect();
            let free = (1..=u32::MAX)
                .map(Slot::Number)
                .filter(|slot| !taken.contains(slot));
            let slots = serving
                .iter()
                .chain(taken.difference(&serving))
                .copied()
                .chain(free)
                .take(usize::try_from(replicas).unwrap_or(usize::MAX));
            slots.collect()
        }
        Mode::ReplicatedJob { completions, .. } => {
            let begun: BTreeSet<Slot> = wanted().map(|task| task.slot).collect();
            let done: BTreeSet<Slot> = completed().copied().collect();
            let free = (1..=u32::MAX)
                .map(Slot::Number)
                .filter(|slot| !begun.contains(slot) && !done.contains(slot));
            let slots = done.iter().chain(begun.difference(&done)).copied();
            let slots = slots
                .chain(free)
                .take(usize::try_from(completions).unwrap_or(usize::MAX));
            slots.collect()
        }
        Mode::Global | Mode::GlobalJob => {
            let present = wanted().filter(|task| !is_lost(task, down));
            let slots = present.map(|task| task.slot).chain(completed().copied());
            slots.collect()
        }
    };
    let (mut counted, others): (Vec<&Task>, Vec<&Task>) = tasks
        .iter()
        .partition(|task| counts(service, task, versions));
    counted.sort_unstable_by_key(|task| (task.slot, std::cmp::Reverse((task.created_at, task.id))));
    let serving = others.into_iter().filter(|task| is_serving(task, down));
    let otherwise: BTreeSet<Slot> = serving.map(|task| task.slot).collect();
    let by_slot = LazyCell::new(|| {
        let mut sorted = tasks.to_vec();
        sorted.sort_unstable_by_key(|task| task.slot);
        sorted
    });
    slots
        .into_iter()
        .map(|slot| {
            let rest = &counted[counted.partition_point(|task| task.slot < slot)..];
            let own = &rest[..rest.partition_point(|task| task.slot == slot)];
            slot_of(slot, own, otherwise.contains(&slot), down)
        })
        .map(|slot| with_unready_exit(slot, &by_slot))
        .map(|slot| of_run(service, slot))
        .collect()
}

/// Corrects the phase of a slot whose task has failed with code 0. `tasks` are in order of slot.
fn with_unready_exit<'a>(
    mut slot: SlotTasks<'a>,
    tasks: &impl Deref<Target = Vec<&'a Task>>,
) -> SlotTasks<'a> {
    let of_slot = || {
        let rest = &tasks[tasks.partition_point(|task| task.slot < slot.slot)..];
        rest.iter()
            .copied()
            .take_while(|task| task.slot == slot.slot)
    };
    if slot.phase == SlotPhase::Complete
        && slot
            .task
            .is_some_and(|task| crate::services::predicates::exited_unready(task, of_slot))
    {
        slot.phase = SlotPhase::GivenUp;
    }
    slot
}

/// Corrects the phase for a job, whose slots have reached their goal when a task has succeeded.
fn of_run<'a>(service: &Service, slot: SlotTasks<'a>) -> SlotTasks<'a> {
    let Some(run) = service.run.as_ref() else {
        return slot;
    };
    let phase = if run.completed.contains(&slot.slot) {
        SlotPhase::Complete
    } else if slot.phase == SlotPhase::Running {
        SlotPhase::Underway
    } else {
        slot.phase
    };
    SlotTasks { phase, ..slot }
}

fn counts(service: &Service, task: &Task, versions: VersionFilter) -> bool {
    if let Some(run) = service.run.as_ref() {
        return run.has(task);
    }
    match versions {
        VersionFilter::Present => task.template_version == service.template_version,
        VersionFilter::Any => true,
    }
}

/// Returns whether no task follows one that exited successfully. Under the condition `any`, the
/// planner is about to create the next task, unless it has noted a reason not to.
fn stays_complete(task: &Task) -> bool {
    let condition = task.template.spec.restart.condition;
    task.status.state == TaskState::Complete
        && (condition != RestartCondition::Any || task.waiting.is_some())
}

/// `tasks` has the newest first.
fn slot_of<'a>(
    slot: Slot,
    tasks: &[&'a Task],
    serves_otherwise: bool,
    down: &Down,
) -> SlotTasks<'a> {
    let is_over = |state: TaskState| state.is_failure() || state == TaskState::Complete;
    let first = |is: &dyn Fn(&Task) -> bool| tasks.iter().copied().find(|task| is(task));
    let last_failure = first(&|task| is_over(task.status.state));
    let serving = first(&|task| is_serving(task, down));
    let active = first(&Task::is_active);
    let underway = |task: &Task| {
        if waits_to_restart(task) {
            SlotPhase::Restarting
        } else {
            SlotPhase::Underway
        }
    };
    let (phase, task) = match (serving, active) {
        (Some(task), _) => (SlotPhase::Running, Some(task)),
        (None, Some(task)) if is_blocked(task, down) => (SlotPhase::Blocked, Some(task)),
        (None, Some(task)) => (underway(task), Some(task)),
        (None, None) => match tasks.first().copied() {
            Some(task) if is_followed(task) => (SlotPhase::Restarting, Some(task)),
            Some(task) if task.status.state.is_failure() => (SlotPhase::GivenUp, Some(task)),
            Some(task) if stays_complete(task) => (SlotPhase::Complete, Some(task)),
            Some(task) if task.status.state == TaskState::Complete => {
                (SlotPhase::Underway, Some(task))
            }
            Some(_) | None => (SlotPhase::Missing, None),
        },
    };
    SlotTasks {
        slot,
        phase,
        task,
        last_failure,
        serves_otherwise,
    }
}

pub(super) fn count(slots: &[SlotTasks<'_>], phase: SlotPhase) -> usize {
    slots.iter().filter(|slot| slot.phase == phase).count()
}
