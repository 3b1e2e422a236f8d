//! The in-flight budget limits how many slots of a service may be between two tasks at once. Its size
//! is the parallelism of updates, and a turn is one unit of it. Rollouts, drains and rebalances share
//! the budget, and a rollout takes its turns first.

use std::collections::BTreeSet;

use muster_types::{
    service::Service,
    task::Slot,
    task_state::{DesiredState, TaskState},
};

use super::{
    canary, goal, monitor,
    pass::PlanPass,
    rollout,
    slot_state::{ClassifiedSlot, Migration, SlotState},
    unplaceable,
    view::{SlotView, serves},
};
use crate::services::members;

/// Slots that are between two tasks, and the turns that are left.
#[derive(Clone, Debug)]
pub(super) struct TurnBudget {
    /// Slots whose task the rollout replaces in this pass.
    replaced: BTreeSet<Slot>,
    left: usize,
    /// Slots that are between two tasks, or that rest after the rollout replaced them. Their next
    /// task uses the turn that they already have.
    held: BTreeSet<Slot>,
    /// Slots whose successor has no node and whose turn went to the rollout or to another slot.
    given_away: BTreeSet<Slot>,
}

impl TurnBudget {
    pub(super) fn of(
        pass: &mut PlanPass<'_, '_>,
        service: &Service,
        slots: &[ClassifiedSlot<'_, '_>],
    ) -> Self {
        // Also needed if the rollout starts no slot: a drain may wait for the turn of a resting
        // slot.
        wake_for_delays(pass, service, slots);
        let mut budget = Self {
            replaced: next_slots(pass, service, slots),
            left: usize::MAX,
            held: BTreeSet::new(),
            given_away: BTreeSet::new(),
        };
        if let Some(limit) = limit(service) {
            budget.share(pass, service, slots, limit);
        }
        budget
    }

    fn share(
        &mut self,
        pass: &PlanPass<'_, '_>,
        service: &Service,
        slots: &[ClassifiedSlot<'_, '_>],
        limit: usize,
    ) {
        let mut taken = 0;
        let mut without_node = Vec::new();
        let mut under_way = Vec::new();
        for slot in slots {
            let number = slot.view.slot;
            let is_migrating = slot.migration == Some(Migration::Started);
            if is_migrating {
                self.held.insert(number);
            }
            if self.replaced.contains(&number) || slot.is_under_way(pass, service) {
                taken += 1;
                let rests = slot.state.running_since().is_some();
                under_way.extend(Some((rests, number)).filter(|_| !is_migrating));
                continue;
            }
            match slot.migration {
                Some(Migration::Started) => taken += 1,
                Some(Migration::WithoutNode) => without_node.push(number),
                None => taken += usize::from(slot.view.has_unseen_node(pass)),
            }
        }
        // After the loss of a node, or with a longer delay, there may be more slots than turns.
        // Resting slots can wait.
        under_way.sort_unstable();
        let own = limit.saturating_sub(self.held.len());
        self.held
            .extend(under_way.into_iter().map(|(_, slot)| slot).take(own));
        let left = limit.saturating_sub(taken);
        self.given_away = without_node.iter().skip(left).copied().collect();
        // The turn that is reserved for a task without a node is also valid for another task of the
        // slot.
        self.held.extend(without_node.iter().take(left));
        self.left = left.saturating_sub(without_node.len());
    }

    /// Returns whether the rollout replaces the slot's task in this pass.
    pub(super) fn replaces(&self, slot: Slot) -> bool {
        self.replaced.contains(&slot)
    }

    /// Returns whether the slot's successor found no node and its turn went to another slot.
    /// Placing the successor later would exceed the limit.
    pub(super) fn gave_away(&self, slot: Slot) -> bool {
        self.given_away.contains(&slot)
    }

    pub(super) fn has_turn_for(&self, slot: Slot) -> bool {
        self.left > 0 || self.held.contains(&slot)
    }

    pub(super) fn take(&mut self, slot: Slot) {
        if self.held.insert(slot) {
            self.left = self.left.saturating_sub(1);
        }
    }
}

/// Returns the number of turns. None means no limit.
fn limit(service: &Service) -> Option<usize> {
    match rollout::config(service).parallelism {
        0 => None,
        parallelism => Some(usize::try_from(parallelism).unwrap_or(usize::MAX)),
    }
}

/// Returns the slots that the rollout replaces in this pass. A slot takes one of `parallelism`
/// turns from its start until `delay` after its new task is ready. A slot with an allowed failure
/// gives up its turn.
fn next_slots(
    pass: &PlanPass<'_, '_>,
    service: &Service,
    slots: &[ClassifiedSlot<'_, '_>],
) -> BTreeSet<Slot> {
    let is_outdated = |slot: &&ClassifiedSlot<'_, '_>| slot.state == SlotState::Outdated;
    let is_paused = service.rollout.as_deref().is_some_and(rollout::is_paused);
    // The tasks of a scheduled run finish with the version that they have.
    if is_paused || service.schedule().is_some() || !slots.iter().any(|slot| is_outdated(&slot)) {
        return BTreeSet::new();
    }
    let is_over = service
        .rollout
        .as_deref()
        .is_none_or(crate::services::predicates::is_over);
    let taken = slots.iter().filter(|slot| {
        slot.takes_turn(pass, service) || slot.leaves(service) || slot.view.has_unseen_node(pass)
    });
    // Slots that wait for the disruption budget lend their turns to those that use it up.
    let is_waiting = slots
        .iter()
        .any(|slot| slot.view.exceeded_budget().is_some());
    // So does a slot without any task that runs or could, because the budget protects the others.
    let has_budget = members::max_unavailable(pass.draft.state(), service).is_some();
    let lends_turn = |slot: &ClassifiedSlot<'_, '_>| {
        slot.view.exceeded_budget().is_some()
            || has_budget && slot.state == SlotState::Unplaceable && !slot.has_serving(pass)
    };
    let taken = taken.filter(|slot| !lends_turn(slot)).count();
    let mut outdated: Vec<(ReplacementPriority, Slot)> = slots
        .iter()
        .filter(|slot| is_outdated(slot) && !slot.view.has_unseen_node(pass))
        // After the rollout, new tasks get the new version anyway.
        .filter(|slot| !is_over || goal::goal(pass, service, slot.view) != service.template_version)
        .filter_map(|slot| Some((slot.priority(pass, service)?, slot.view.slot)))
        .collect();
    outdated.sort_unstable();
    let is_first =
        |(priority, _): &(ReplacementPriority, Slot)| *priority == ReplacementPriority::Primary;
    let is_primary_due = taken == 0 && outdated.first().is_some_and(is_first);
    outdated.retain(|(priority, _)| match priority {
        ReplacementPriority::HasTurn
        | ReplacementPriority::Idle
        | ReplacementPriority::WithoutNode => true,
        ReplacementPriority::Serving | ReplacementPriority::Leaving => !is_waiting,
        ReplacementPriority::Primary => !is_waiting && is_primary_due,
    });
    let canaries = service
        .rollout
        .as_deref()
        .and_then(|rollout| canary::left(service, rollout, slots));
    // Slots that already have a turn need no other.
    let held = outdated
        .iter()
        .filter(|(priority, _)| *priority == ReplacementPriority::HasTurn)
        .count();
    // Members may need each other to become ready, and none of them has anything to lose.
    let is_ready = |slot: &ClassifiedSlot<'_, '_>| {
        slot.view
            .current()
            .any(|task| serves(pass, &task) && task.status.is_ready())
    };
    let is_down = service.spec.task.container.checks.ready.is_some() && !slots.iter().any(is_ready);
    let limit = limit(service).filter(|_| !is_down).unwrap_or(usize::MAX);
    let most = held
        .saturating_add(limit.saturating_sub(taken))
        .min(canaries.unwrap_or(usize::MAX));
    outdated
        .into_iter()
        .take(most)
        .map(|(_, slot)| slot)
        .collect()
}

/// Order in which outdated slots are replaced. Slots without a serving task come first, because
/// there is nothing to lose. Slots without room come last, because the others need not wait for
/// them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ReplacementPriority {
    /// It leaves a drained node. The successor does not work, or no task serves in the meantime.
    /// The new version may fix this.
    HasTurn,
    Idle,
    Serving,
    /// It begins when the slots before it are done, so the service fails over only once.
    Primary,
    /// The serving task has to leave its node and may find no other.
    Leaving,
    WithoutNode,
}

impl ClassifiedSlot<'_, '_> {
    fn failed(&self, service: &Service) -> bool {
        let rollout = service.rollout.as_deref();
        rollout.is_some_and(|rollout| rollout.failed.contains(&self.view.slot))
    }

    fn has_serving(&self, pass: &PlanPass<'_, '_>) -> bool {
        self.view.current().any(|task| serves(pass, &task))
    }

    /// Returns whether the slot's migration takes a turn. A successor without a node takes none: the
    /// old task serves, and the rollout's version may be the one that finds room. A slot in which
    /// the rollout failed takes none either.
    fn leaves(&self, service: &Service) -> bool {
        self.migration == Some(Migration::Started) && !self.failed(service)
    }

    /// Returns None if the slot migrates and its next task is on its way. The migration has to complete
    /// first.
    fn priority(&self, pass: &PlanPass<'_, '_>, service: &Service) -> Option<ReplacementPriority> {
        let serving = self.has_serving(pass);
        let last = self.view.current().last();
        if self.leaves(service) {
            let terminated = last.is_some_and(|task| task.status.state.is_final());
            return (terminated || !serving).then_some(ReplacementPriority::HasTurn);
        }
        let ready = self
            .view
            .current()
            .find(|task| serves(pass, task) && task.status.is_ready());
        Some(if let Some(task) = ready {
            if !unplaceable::has_place(pass, service, self.view) {
                ReplacementPriority::Leaving
            } else if members::is_primary(pass.draft.state(), &task) {
                ReplacementPriority::Primary
            } else {
                ReplacementPriority::Serving
            }
        } else if self.view.current().any(|task| task.node_id.is_some())
            || was_given_up(pass, self.view)
        {
            ReplacementPriority::Idle
        } else {
            ReplacementPriority::WithoutNode
        })
    }

    /// Returns whether the rollout has begun with this slot and is not done with it. A paused
    /// rollout has left slots as they were, except those that return to the version that serves
    /// there. A finished one still replaces the slots that it missed.
    fn is_under_way(&self, pass: &PlanPass<'_, '_>, service: &Service) -> bool {
        let is_on = match service
            .rollout
            .as_deref()
            .map(crate::services::predicates::is_over)
        {
            Some(false) => true,
            Some(true) => {
                self.state == SlotState::Starting
                    && unplaceable::has_place(pass, service, self.view)
            }
            None => false,
        };
        is_on
            && goal::goal(pass, service, self.view) == service.template_version
            && self.takes_turn(pass, service)
    }

    fn takes_turn(&self, pass: &PlanPass<'_, '_>, service: &Service) -> bool {
        let rollout = service.rollout.as_deref();
        match self.state {
            // After the rollout, an empty slot is filled like any new one, unless its task was
            // instructed to stop to make room.
            SlotState::Starting => {
                !self.failed(service)
                    && (!rollout.is_none_or(crate::services::predicates::is_over)
                        || self.has_serving(pass)
                        || was_given_up(pass, self.view))
            }
            SlotState::Filled { since, .. } => {
                rollout.is_some_and(|rollout| since >= rollout.started_at)
                    && (monitor::watches_first_batch(service)
                        || monitor::rests_until(service, self.state)
                            .is_some_and(|at| at > pass.now))
            }
            // Once a node takes the slot's task, it starts beside the serving one. If the old task
            // made room for it, there is a gap until then. A slot that leaves a drained node lets
            // others go first.
            SlotState::Unplaceable => {
                !self.failed(service)
                    && self.view.has(service.template_version)
                    && (self.has_serving(pass) || was_given_up(pass, self.view))
                    && self.migration != Some(Migration::WithoutNode)
            }
            SlotState::Outdated | SlotState::Finished | SlotState::Unavailable => false,
        }
    }
}

/// Returns whether the last task that ran was marked for shutdown to make room. Such a slot comes
/// before any other that would have to give up its task. A task whose node left the cluster was not
/// given up for a successor.
fn was_given_up(pass: &PlanPass<'_, '_>, view: &SlotView<'_>) -> bool {
    let last = view
        .rows
        .iter()
        .rfind(|task| task.status.running_at.is_some());
    last.is_some_and(|task| {
        let by_itself = task.status.state.is_final() && task.status.state != TaskState::Shutdown;
        let is_member = task
            .node_id
            .is_some_and(|node| pass.draft.node(node).is_some());
        task.desired == DesiredState::Shutdown && !by_itself && is_member
    })
}

fn wake_for_delays(
    pass: &mut PlanPass<'_, '_>,
    service: &Service,
    slots: &[ClassifiedSlot<'_, '_>],
) {
    let ends = slots
        .iter()
        .filter_map(|slot| monitor::rests_until(service, slot.state));
    let next = ends.filter(|end| *end > pass.now).min();
    if let Some(end) = next {
        pass.wake_at(service.id, end);
    }
}
