//! Queries the scheduler for every task that waits for a node, across all services, because one
//! service may take room that another gives back.

use std::{cmp::Reverse, collections::BTreeMap};

use muster_types::{
    id::{NodeId, TaskId},
    task::Task,
    waiting::{VolumeObstacle, WaitingOn},
};

use super::{
    pass::PlanPass,
    room,
    schedule::{Placer, StartCondition},
};

/// Places the waiting tasks. A task whose predecessor made room for it comes first. Otherwise
/// another task could take that room, and the slot would have given up its task for nothing. The
/// rest follow in order of age. Reasons are recorded at the end, when it is known what all other
/// tasks took and gave up. Earlier reasons would have to be corrected by the next plan.
pub(super) fn place_waiting(pass: &mut PlanPass<'_, '_>) {
    let place_in_line = |task: &Task| {
        let was_made_room = task.waiting.as_ref().is_some_and(|waiting| {
            let is_held = matches!(
                waiting,
                WaitingOn::Volume { obstacle, .. } if **obstacle == VolumeObstacle::Held
            );
            is_held || *waiting == WaitingOn::Predecessor
        });
        (
            Reverse(was_made_room),
            task.created_at,
            task.service_id,
            task.slot,
            task.id,
        )
    };
    let without_node = pass
        .draft
        .tasks_without_node()
        .filter(|task| !pass.put_off.contains(&task.service_id));
    let mut waiting: Vec<_> = without_node.map(place_in_line).collect();
    waiting.sort_unstable();
    let fresh = Placer::new(pass.draft.state(), pass.liveness, pass.now);
    let mut placer = std::mem::replace(&mut pass.placer, fresh);
    pass.draft
        .tasks_without_node()
        .for_each(|task| placer.keep_room_at_held_volume(task));
    let mut left_over: Vec<TaskId> = Vec::new();
    for (.., id) in waiting {
        if !fits(pass, id) {
            continue;
        }
        match query_scheduler(pass, &mut placer, id) {
            Some(Ok(node)) => {
                pass.draft.place(id, Ok(node));
                if lacks_address(pass, id).is_some() {
                    left_over.push(id);
                }
            }
            Some(Err(_)) => left_over.push(id),
            None => {}
        }
    }
    // The scheduler is fast if it is queried for one service after the other.
    left_over.sort_by_key(|id| (pass.draft.task(*id).map(|task| task.service_id), *id));
    let mut over_budget = BTreeMap::new();
    for id in &left_over {
        let waiting = match query_scheduler(pass, &mut placer, *id) {
            Some(Err(waiting)) => Some(waiting),
            Some(Ok(_)) => lacks_address(pass, *id),
            None => None,
        };
        if let Some(waiting) = waiting
            && let Err(budget) = room::make_room(pass, &mut placer, *id, &waiting)
        {
            over_budget.insert(*id, budget);
        }
    }
    for id in left_over {
        if fits(pass, id)
            && let Some(decision) = query_scheduler(pass, &mut placer, id)
        {
            pass.draft.place(
                id,
                decision.map_err(|why| over_budget.remove(&id).unwrap_or(why)),
            );
        }
    }
    // A task with a node is assumed to wait for a predecessor that stops. Any other reason is
    // recorded.
    for (id, waiting) in std::mem::take(&mut pass.held) {
        if pass
            .draft
            .task(id)
            .is_some_and(|task| task.node_id.is_some())
        {
            pass.draft.explain(id, Some(waiting));
        }
    }
}

/// Returns the reason of a task that has a node in sight, but no address in one of its networks.
fn lacks_address(pass: &PlanPass<'_, '_>, id: TaskId) -> Option<WaitingOn> {
    let waiting = pass.draft.task(id)?.waiting.clone()?;
    match waiting {
        WaitingOn::NoAddress { .. } => Some(waiting),
        WaitingOn::NoSuitableNode { .. }
        | WaitingOn::NoNodes
        | WaitingOn::RestartDelay { .. }
        | WaitingOn::Predecessor
        | WaitingOn::RestartsUsedUp { .. }
        | WaitingOn::Isolation { .. }
        | WaitingOn::Budget(_)
        | WaitingOn::Turn
        | WaitingOn::Volume { .. }
        | WaitingOn::Outage { .. } => None,
    }
}

/// Returns whether the plan has room for the placement. A task that this plan creates already has
/// its action.
fn fits(pass: &mut PlanPass<'_, '_>, id: TaskId) -> bool {
    let fits = !pass.draft.is_full() || pass.draft.creates(id);
    if !fits && let Some(task) = pass.draft.task(id) {
        pass.again.insert(task.service_id);
    }
    fits
}

fn query_scheduler(
    pass: &PlanPass<'_, '_>,
    placer: &mut Placer<'_>,
    id: TaskId,
) -> Option<Result<NodeId, WaitingOn>> {
    let task = pass.draft.task(id)?;
    let service = pass.draft.service(task.service_id)?;
    let start = StartCondition::of(task);
    Some(placer.place(&pass.draft, service, &task.template, task.slot, start))
}
