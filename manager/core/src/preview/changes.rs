//! Compares the first and the last state of a dry run, slot by slot.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

use muster_types::{
    id::{NodeId, ServiceId},
    preview::{TaskChange, TaskEffect},
    task::{Slot, Task},
    waiting::WaitingOn,
};

use super::Simulation;
use crate::volumes::node_name;

pub(super) type SlotChanges = BTreeMap<(ServiceId, Slot), SlotChange>;

#[derive(Debug, PartialEq)]
pub(super) struct SlotChange {
    service: String,
    effect: TaskEffect,
    from: Option<NodeId>,
    to: Option<NodeId>,
}

impl SlotChange {
    /// Returns whether both changes have the same kind of effect. The destination counts only for
    /// a task on one of the `changed` nodes.
    pub(super) fn is_like(&self, other: &Self, changed: &BTreeSet<NodeId>) -> bool {
        if self.from.is_some_and(|node| changed.contains(&node)) {
            self == other
        } else {
            mem::discriminant(&self.effect) == mem::discriminant(&other.effect)
        }
    }
}

pub(super) fn of(simulation: &Simulation) -> SlotChanges {
    let Simulation { first, state, .. } = simulation;
    let mut slots: BTreeSet<_> = simulation.completed.keys().copied().collect();
    for id in &simulation.changed_services {
        let tasks = first
            .tasks_of_service(*id)
            .chain(state.tasks_of_service(*id));
        slots.extend(tasks.map(|task| (*id, task.slot)));
    }
    let change = |(id, slot)| Some(((id, slot), of_slot(simulation, id, slot)?));
    slots.into_iter().filter_map(change).collect()
}

fn of_slot(simulation: &Simulation, id: ServiceId, slot: Slot) -> Option<SlotChange> {
    let Simulation { first, state, .. } = simulation;
    let is_placed = |task: &&Task| {
        task.is_active()
            && task.node_id.is_some()
            && !crate::services::predicates::is_replaced(first, task, &BTreeSet::new())
    };
    let age = |task: &&Task| (task.created_at, task.id);
    let change = |task: &Task, effect, from: Option<&Task>, to: Option<&Task>| SlotChange {
        service: task.service_name.clone(),
        effect,
        from: from.and_then(|task| task.node_id),
        to: to.and_then(|task| task.node_id),
    };
    let before = || first.tasks_of_slot(id, slot).filter(is_placed);
    let waits = state
        .tasks_of_slot(id, slot)
        .filter_map(|task| Some((task, new_wait(simulation, task)?)));
    if let Some((task, on)) = waits.max_by_key(|(task, _)| age(task)) {
        let from = before().min_by_key(age);
        return Some(change(task, TaskEffect::Wait(on.clone()), from, None));
    }
    let after = || {
        let completed = simulation.completed.get(&(id, slot));
        let placed = state.tasks_of_slot(id, slot).filter(is_placed);
        placed.chain(completed)
    };
    let stopped = before()
        .filter(|old| after().all(|task| task.id != old.id))
        .min_by_key(age);
    let is_new = |task: &Task| before().all(|old| old.id != task.id);
    let next = after()
        .max_by_key(age)
        .filter(|task| is_new(task) || stopped.is_some_and(|old| age(&old) < age(task)));
    let (task, effect) = match (stopped, next) {
        (None, None) => return None,
        (None, Some(next)) => (next, TaskEffect::Start),
        // The slot only loses a successor that has never started.
        (Some(old), None)
            if !crate::services::predicates::has_started(old) && after().next().is_some() =>
        {
            return None;
        }
        (Some(old), None) => (old, TaskEffect::Stop),
        (Some(old), Some(next))
            if old.node_id != next.node_id
                && next.template.can_keep_container_of(&old.template) =>
        {
            (next, TaskEffect::Move)
        }
        (Some(_), Some(next)) => (next, TaskEffect::Replace),
    };
    Some(change(task, effect, stopped, next))
}

/// Returns what the task waits for, unless it has waited for the same reason from the start.
fn new_wait<'t>(simulation: &Simulation, task: &'t Task) -> Option<&'t WaitingOn> {
    let on = task.waiting.as_ref().filter(|_| task.is_active())?;
    let earlier = simulation.first.task(task.id);
    let earlier = earlier.and_then(|task| task.waiting.as_ref());
    let is_old = earlier.is_some_and(|earlier| earlier.reason() == on.reason());
    // A complete simulation would have ended these waits.
    let is_passing = simulation.is_partial && (on.is_transient() || *on == WaitingOn::Turn);
    (!is_old && !is_passing).then_some(on)
}

/// Returns the changes with names in place of ids, in order of service name and slot.
pub(super) fn named(simulation: &Simulation, changes: SlotChanges) -> Vec<TaskChange> {
    let Simulation { first, state, .. } = simulation;
    let mut names: BTreeMap<NodeId, String> = BTreeMap::new();
    let mut name_of = |id: NodeId| {
        let known = if state.node(id).is_some() {
            state
        } else {
            first
        };
        let name = names.entry(id).or_insert_with(|| node_name(known, id));
        name.clone()
    };
    let named = |((_, slot), change): ((ServiceId, Slot), SlotChange)| TaskChange {
        name: match slot {
            Slot::Number(number) => format!("{}.{number}", change.service),
            Slot::Node(node) => format!("{}.{}", change.service, name_of(node)),
        },
        service: change.service,
        slot,
        effect: change.effect,
        from: change.from.map(&mut name_of),
        to: change.to.map(&mut name_of),
    };
    let mut tasks: Vec<TaskChange> = changes.into_iter().map(named).collect();
    tasks.sort_by(|a, b| (&a.service, a.slot).cmp(&(&b.service, b.slot)));
    tasks
}
