//! Makes room for a slot's next task that fits no node while the old task holds resources.

use muster_types::{
    id::TaskId,
    rollout::UpdateOrder,
    task::Task,
    waiting::{FilterFailure, VolumeObstacle, WaitingOn},
};

use super::{disruption::disruption, pass::PlanPass, rollout, schedule::Placer};

/// Stops the slot's old tasks if the new one could take their place. Otherwise they continue to
/// serve. This is necessary because updates start the new task first by default, and full nodes
/// have no room for it. Called once it is known that `id` gets no node in this pass. Fails if the
/// disruption budget keeps the old tasks.
pub(super) fn make_room(
    pass: &mut PlanPass<'_, '_>,
    placer: &mut Placer<'_>,
    id: TaskId,
    waiting: &WaitingOn,
) -> Result<(), WaitingOn> {
    let Some(task) = pass.draft.task(id).filter(|_| lacks_room(waiting)).cloned() else {
        return Ok(());
    };
    let Some(service) = pass.draft.service(task.service_id).cloned() else {
        return Ok(());
    };
    let may_stop_first = match rollout::order(&service) {
        UpdateOrder::Auto | UpdateOrder::StopFirst => true,
        UpdateOrder::StartFirst => false,
    };
    if !may_stop_first || pass.draft.is_full() {
        return Ok(());
    }
    let pinned = pass
        .draft
        .pins()
        .locate(&service, &task.template, task.slot);
    let only = pinned.ok().flatten().map(|(_, node)| node);
    let slot = pass.draft.state().tasks_of_slot(task.service_id, task.slot);
    let in_the_way: Vec<TaskId> = slot
        .filter_map(|row| pass.draft.task(row.id))
        .filter(|row| row.id != id && row.is_active() && disruption(pass, &service, row).is_none())
        .filter(|row| frees_address(pass, row, waiting))
        .filter(|row| only.is_none() || row.node_id == only)
        .filter(|row| placer.would_do_without(&pass.draft, &service, &task.template, row))
        .map(|row| row.id)
        .collect();
    let state = pass.draft.state();
    pass.spend_budget(&service, in_the_way.iter().filter_map(|id| state.task(*id)))?;
    for id in in_the_way {
        pass.draft.retire(id);
    }
    Ok(())
}

/// Returns false if the next task waits for an address that the old one does not have.
fn frees_address(pass: &PlanPass<'_, '_>, old: &Task, waiting: &WaitingOn) -> bool {
    let WaitingOn::NoAddress { network, .. } = waiting else {
        return true;
    };
    let network = pass.draft.state().network_named(network);
    network.is_some_and(|network| old.addresses.iter().any(|at| at.network_id == network.id))
}

fn lacks_room(waiting: &WaitingOn) -> bool {
    match waiting {
        WaitingOn::NoSuitableNode { rejections, .. } => rejections
            .iter()
            .any(|(_, rejection)| is_about_room(rejection)),
        WaitingOn::NoAddress { .. } => true,
        WaitingOn::Volume { obstacle, .. } => {
            matches!(&**obstacle, VolumeObstacle::Node { rejection, .. } if is_about_room(rejection))
        }
        WaitingOn::NoNodes
        | WaitingOn::RestartDelay { .. }
        | WaitingOn::Predecessor
        | WaitingOn::Isolation { .. }
        | WaitingOn::Budget(_)
        | WaitingOn::Turn
        | WaitingOn::Outage { .. }
        | WaitingOn::RestartsUsedUp { .. } => false,
    }
}

fn is_about_room(rejection: &FilterFailure) -> bool {
    match rejection {
        FilterFailure::Cpu { .. }
        | FilterFailure::Memory { .. }
        | FilterFailure::DevicesTaken(_)
        | FilterFailure::HostPort(_)
        | FilterFailure::MaxReplicas(_) => true,
        FilterFailure::NodeDown
        | FilterFailure::NodeUnknown
        | FilterFailure::NodePaused
        | FilterFailure::NodeDrained
        | FilterFailure::EngineUnavailable(_)
        | FilterFailure::Constraint(_)
        | FilterFailure::Platform(_)
        | FilterFailure::NetworksUnavailable(_)
        | FilterFailure::Device(_)
        | FilterFailure::Path(_)
        | FilterFailure::NetworkOwner(_)
        | FilterFailure::TooOld => false,
    }
}
