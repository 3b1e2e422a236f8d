//! Slots that a rollout does not wait for: no node takes their next task, and none would take the
//! previous version either.
//!
//! The reasons are read from the service's own rows, where the scheduler stored them. A plan for
//! this service alone therefore has the same result as a plan for all services.

use muster_types::{
    id::NodeId,
    node::Availability,
    service::Service,
    task::{Task, Template},
    waiting::{FilterFailure, VolumeObstacle, WaitingOn},
};

use super::{
    disruption::Disruption,
    pass::PlanPass,
    view::{ClassifiedTask, SlotView},
};

/// Returns why no node takes the slot's task of the current version. None if the slot has a place,
/// or if the version itself is the cause.
pub(super) fn reason<'a>(
    pass: &PlanPass<'_, '_>,
    service: &Service,
    view: &SlotView<'a>,
) -> Option<&'a WaitingOn> {
    if has_place(pass, service, view) {
        return None;
    }
    let of_target = view
        .current()
        .filter(|task| task.template_version == service.template_version);
    let waiting = of_target.last()?.task.waiting.as_ref()?;
    is_no_fault(service, waiting).then_some(waiting)
}

/// Returns whether a task of the slot may stay on its node, or terminated there and is followed by
/// another. On a paused node, no other version may follow.
pub(super) fn has_place(pass: &PlanPass<'_, '_>, service: &Service, view: &SlotView<'_>) -> bool {
    let is_paused = |node: NodeId| {
        pass.draft
            .node(node)
            .is_some_and(|node| node.spec.availability == Availability::Pause)
    };
    let is_last_there = |task: &Task| {
        task.template_version != service.template_version && task.node_id.is_some_and(is_paused)
    };
    let stays = |task: &ClassifiedTask<'_>| match task.disruption {
        None | Some(Disruption::Terminated) => !is_last_there(task),
        Some(Disruption::Outage) => true,
        Some(Disruption::NodeDown | Disruption::Migration) => false,
    };
    view.current()
        .any(|task| task.node_id.is_some() && stays(&task))
}

/// Returns whether a task of the service is leaving. It may make room for a task without a node.
pub(super) fn may_get_room(pass: &PlanPass<'_, '_>, service: &Service) -> bool {
    let mut rows = pass.draft.state().tasks_of_service(service.id);
    rows.any(|task| task.holds_resources() && !task.is_active() && !pass.is_down(task.node_id))
}

/// Returns whether no node takes the task because of what its version requires, and the previous one did not.
/// The task may be that of the service's `before_update`.
pub(crate) fn is_fault_of_version(service: &Service, task: &Task) -> bool {
    let is_hook = task.service_id != service.id;
    let is_waiting =
        task.is_active() && (is_hook || task.template_version == service.template_version);
    let Some(waiting @ WaitingOn::NoSuitableNode { rejections, .. }) = &task.waiting else {
        return false;
    };
    // A node that a new leader has not seen yet may take it.
    let is_unknown = |(_, why): &(u32, FilterFailure)| *why == FilterFailure::NodeUnknown;
    is_waiting
        && !rejections.iter().any(is_unknown)
        && (is_hook && service.previous.is_none() || !is_no_fault(service, waiting))
}

/// Returns whether the version added a path that every node that the task may run on has been found to lack. The
/// slot's previous task may have stopped by then, so waiting for the progress deadline would be an outage.
pub(super) fn lacks_new_path(service: &Service, task: &Task) -> bool {
    let before = service.previous.as_deref().map(|old| &*old.template);
    let is_new_path = |why: &FilterFailure| {
        matches!(why, FilterFailure::Path(_)) && !would_reject(why, before, &service.template)
    };
    let is_lasting = |why: &FilterFailure| {
        matches!(
            why,
            FilterFailure::Path(_)
                | FilterFailure::Constraint(_)
                | FilterFailure::Platform(_)
                | FilterFailure::NodeDown
                | FilterFailure::NodePaused
                | FilterFailure::NodeDrained
        )
    };
    task.template_version == service.template_version
        && match &task.waiting {
            Some(WaitingOn::NoSuitableNode { rejections, .. }) => {
                let mut reasons = rejections.iter().map(|(_, why)| why);
                reasons.clone().all(is_lasting) && reasons.any(is_new_path)
            }
            Some(WaitingOn::Volume { obstacle, .. }) => {
                matches!(&**obstacle, VolumeObstacle::Node { rejection, .. } if is_new_path(rejection))
            }
            _ => false,
        }
}

fn is_no_fault(service: &Service, waiting: &WaitingOn) -> bool {
    let before = service
        .previous
        .as_deref()
        .map(|previous| &*previous.template);
    match waiting {
        WaitingOn::NoNodes => true,
        WaitingOn::Volume { obstacle, .. } => {
            let has_same_mounts = before.is_none_or(|old| {
                old.spec.container.mounts == service.template.spec.container.mounts
            });
            has_same_mounts
                && match &**obstacle {
                    VolumeObstacle::Node { rejection, .. } => {
                        would_reject(rejection, before, &service.template)
                    }
                    VolumeObstacle::NodeRemoved { .. }
                    | VolumeObstacle::Missing { .. }
                    | VolumeObstacle::Superseded { .. }
                    | VolumeObstacle::Unreported { .. }
                    | VolumeObstacle::OfOriginal
                    | VolumeObstacle::Copies { .. }
                    | VolumeObstacle::Split { .. } => true,
                    // These resolve by themselves.
                    VolumeObstacle::Writer { .. }
                    | VolumeObstacle::Unconfirmed
                    | VolumeObstacle::Held => false,
                }
        }
        WaitingOn::NoSuitableNode { rejections, .. } => rejections
            .iter()
            .all(|(_, rejection)| would_reject(rejection, before, &service.template)),
        WaitingOn::NoAddress { network, .. } => {
            before.is_none_or(|old| old.spec.network_names().any(|name| name == network))
        }
        WaitingOn::RestartDelay { .. }
        | WaitingOn::Predecessor
        | WaitingOn::RestartsUsedUp { .. }
        | WaitingOn::Isolation { .. }
        | WaitingOn::Budget(_)
        | WaitingOn::Turn
        | WaitingOn::Outage { .. } => false,
    }
}

/// Returns whether the nodes would reject the previous template for the same reason. Without a
/// previous template, the current one is the last that is known to have worked, so its requirements
/// are not new.
fn would_reject(rejection: &FilterFailure, before: Option<&Template>, now: &Template) -> bool {
    let rejects = |would: &dyn Fn(&Template) -> bool| before.is_none_or(would);
    match rejection {
        FilterFailure::NodeDown
        | FilterFailure::NodePaused
        | FilterFailure::NodeDrained
        | FilterFailure::EngineUnavailable(_) => true,
        // The node is about to report or to count as down.
        FilterFailure::NodeUnknown => false,
        FilterFailure::Cpu { free_max, .. } => {
            rejects(&|old| old.spec.resources.reservations.nano_cpus > *free_max)
        }
        FilterFailure::Memory { free_max, .. } => {
            rejects(&|old| old.spec.resources.reservations.memory_bytes > *free_max)
        }
        FilterFailure::Constraint(constraint) => {
            rejects(&|old| old.spec.placement.constraints.contains(constraint))
        }
        FilterFailure::Platform(_) => {
            rejects(&|old| old.spec.placement.platforms == now.spec.placement.platforms)
        }
        FilterFailure::HostPort(port) => {
            rejects(&|old| old.host_ports.iter().any(|held| held.published == *port))
        }
        // The cause may be a single network, which the rejection does not name. A new one gets the blame.
        FilterFailure::NetworksUnavailable(_) => rejects(&|old| {
            let was_in = |name| old.spec.network_names().any(|old| old == name);
            now.spec.network_names().all(was_in)
        }),
        FilterFailure::Device(_) | FilterFailure::DevicesTaken(_) => rejects(&|old| {
            old.spec.container.options.privileges == now.spec.container.options.privileges
        }),
        FilterFailure::Path(path) => rejects(&|old| {
            let mut mounts = old.spec.container.mounts.iter();
            mounts.any(|mount| mount.needed_path() == Some(path))
        }),
        FilterFailure::NetworkOwner(owner) => {
            rejects(&|old| old.spec.container.options.network_of.as_ref() == Some(owner))
        }
        // This reason occurs only in stored tasks, and under a leader of version 0.3.
        FilterFailure::TooOld => false,
        FilterFailure::MaxReplicas(max) => rejects(&|old| {
            old.spec
                .placement
                .max_replicas_per_node
                .is_some_and(|old| old <= *max)
        }),
    }
}
