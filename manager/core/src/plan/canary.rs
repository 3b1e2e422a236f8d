//! Canaries: the slots that an update replaces before it is promoted. This module finds out which
//! slots they are and how they do. It only computes, and [`super::update`] acts on the result.

use muster_types::{
    rollout::{Rollout, UpdateConfig},
    service::{Mode, Service},
    task::{Slot, Task},
    time::Timestamp,
};

use super::{
    monitor::window_end,
    slot_state::{ClassifiedSlot, SlotState},
};
use crate::services::predicates::waits_for_canaries;

/// Returns how many slots an update may still begin before its canaries are promoted. None means no
/// limit.
pub(super) fn left(
    service: &Service,
    rollout: &Rollout,
    slots: &[ClassifiedSlot<'_, '_>],
) -> Option<usize> {
    if !waits_for_canaries(service) {
        return None;
    }
    let canary = usize::try_from(service.spec.update.canary).unwrap_or(usize::MAX);
    // A slot whose task fits no node counts as begun, because the task may start at any time.
    let begun = slots
        .iter()
        .filter(|slot| slot.state == SlotState::Unplaceable || is_one(rollout, slot));
    Some(canary.saturating_sub(begun.count()))
}

/// Returns whether every slot within reach is a canary, because the service requests at least as
/// many canaries as it has slots. They still wait for their promotion, although no slot follows it.
/// False if the version also runs in slots from before the rollout, because it is not new there.
pub(super) fn are_all(
    service: &Service,
    rollout: &Rollout,
    slots: &[ClassifiedSlot<'_, '_>],
) -> bool {
    let is_reached = |slot: &&ClassifiedSlot<'_, '_>| {
        slot.state != SlotState::Unavailable && slot.state != SlotState::Unplaceable
    };
    let mut reached = slots.iter().filter(is_reached).peekable();
    waits_for_canaries(service)
        && reached.peek().is_some()
        && reached.all(|slot| is_one(rollout, slot))
}

/// Returns how many replicas the service had before an update that waits for its canaries. No slot
/// is removed before the promotion, because a rollback may bring the old number back.
pub(super) fn replicas_kept(service: &Service) -> u32 {
    match service
        .previous
        .as_deref()
        .filter(|_| waits_for_canaries(service))
        .map(|previous| previous.spec.mode)
    {
        Some(Mode::Replicated { replicas }) => replicas,
        Some(Mode::Global | Mode::ReplicatedJob { .. } | Mode::GlobalJob) | None => 0,
    }
}

/// Returns whether the rollout made this task and the task has run or terminated. Before that, the slot
/// is moving, which is enough to recognise it as a canary.
pub(super) fn has_shown_itself(rollout: &Rollout, task: &Task) -> bool {
    let made_by_it =
        task.template_version == rollout.target && task.created_at >= rollout.started_at;
    made_by_it && (task.status.running_at.is_some() || task.status.state.is_final())
}

/// Returns whether the slot is a canary: the rollout made its task or is still making it. A slot
/// that ran the version before the rollout began does not test anything.
fn is_one(rollout: &Rollout, slot: &ClassifiedSlot<'_, '_>) -> bool {
    match slot.state {
        SlotState::Starting => true,
        SlotState::Filled { .. } | SlotState::Finished => {
            rollout.canaries.contains(&slot.view.slot)
        }
        SlotState::Outdated | SlotState::Unavailable | SlotState::Unplaceable => false,
    }
}

/// Returns whether all canaries have failed. There is then nothing to promote, however many
/// failures are allowed.
pub(super) fn none_works(rollout: &Rollout, slots: &[ClassifiedSlot<'_, '_>]) -> bool {
    let canaries = || slots.iter().filter(|slot| is_one(rollout, slot));
    let failed = |slot: &ClassifiedSlot<'_, '_>| {
        slot.state == SlotState::Starting && rollout.failed.contains(&slot.view.slot)
    };
    canaries().next().is_some() && canaries().all(failed)
}

/// Returns the canaries that run or have finished, and those that failed.
pub(super) fn sorted(
    rollout: &Rollout,
    slots: &[ClassifiedSlot<'_, '_>],
) -> (Vec<Slot>, Vec<Slot>) {
    let canaries = slots.iter().filter(|slot| is_one(rollout, slot));
    let (failed, working): (Vec<_>, Vec<_>) =
        canaries.partition(|slot| slot.state == SlotState::Starting);
    let numbers =
        |of: Vec<&ClassifiedSlot<'_, '_>>| of.into_iter().map(|slot| slot.view.slot).collect();
    (numbers(working), numbers(failed))
}

/// Returns the end of the last canary's monitor window. None if a canary is not ready. A canary
/// that ran before the update was resumed must have passed its window too.
pub(super) fn watched_until(
    config: &UpdateConfig,
    rollout: &Rollout,
    slots: &[ClassifiedSlot<'_, '_>],
) -> Option<Timestamp> {
    let canaries = || slots.iter().filter(|slot| is_one(rollout, slot));
    let on_its_way = |slot: &ClassifiedSlot<'_, '_>| {
        slot.state == SlotState::Starting && !rollout.failed.contains(&slot.view.slot)
    };
    // Without any canary, no node takes the task that should become one.
    if canaries().next().is_none() || canaries().any(on_its_way) {
        return None;
    }
    let ends = canaries().filter_map(|slot| window_end(config, slot.state));
    // Canaries that have finished need no window.
    Some(ends.max().unwrap_or_default())
}
