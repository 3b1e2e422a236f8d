//! Classification of the slots of a service. Each plan classifies a slot once, for all stages that
//! give it tasks. A moving rollout classifies the slots before, to judge its progress, which may
//! change the service.
//!
//! A slot has two independent states: how far it is on its way to the template of its service
//! ([`SlotState`]), and whether it is between two nodes ([`Migration`]). A rollout changes the
//! first, a drain or a rebalance the second.

use std::time::Duration;

use muster_types::{
    node::Availability,
    restart::RestartPolicy,
    service::Service,
    task::{Slot, Task},
    task_state::{DesiredState, TaskState},
    time::Timestamp,
    waiting::{FilterFailure, WaitingOn},
};

use super::{
    disruption::Disruption,
    pass::PlanPass,
    restart::{self, AfterExit, NoRestartReason},
    schedule, unplaceable,
    view::{ClassifiedTask, SlotView, Slots},
};

/// A slot with its two states.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClassifiedSlot<'v, 'a> {
    pub(super) view: &'v SlotView<'a>,
    pub(super) state: SlotState,
    /// None unless a task of the slot leaves its node and another one follows elsewhere.
    pub(super) migration: Option<Migration>,
}

/// Progress of a slot towards the current template of its service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SlotState {
    /// Has another version. The rollout has not reached the slot.
    Outdated,
    /// Has a task of the current version, or gets one now, that is not ready.
    Starting,
    /// Runs the current version, perhaps on a node that it has to leave.
    Filled {
        since: Timestamp,
        /// Delay with which the node may report the task's exit.
        lag: Duration,
    },
    /// Exited as intended, and stays so.
    Finished,
    /// A global slot whose node is down or takes no new task, or a slot in an outage of most nodes.
    /// Nothing can be done there, and a rollout does not wait.
    Unavailable,
    /// No node takes its task, not even in the previous version. A rollout does not wait.
    Unplaceable,
}

/// Migration of a slot to another node, because its node is drained or has too many tasks. It lasts
/// until a successor runs elsewhere, even if the successor failed and is tried again, or the old
/// task still serves. A successor that does not work therefore stops a drain at its first slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Migration {
    /// The successor has no node yet. The old task serves until it has one.
    WithoutNode,
    Started,
}

impl SlotState {
    pub(super) fn running_since(self) -> Option<Timestamp> {
        match self {
            SlotState::Filled { since, .. } => Some(since),
            SlotState::Outdated
            | SlotState::Starting
            | SlotState::Finished
            | SlotState::Unavailable
            | SlotState::Unplaceable => None,
        }
    }
}

/// Classifies the slots, in their order. If the new version fits no node in one slot, it also fits
/// none in the other slots without a place.
pub(super) fn classify<'v, 'a>(
    pass: &PlanPass<'_, '_>,
    service: &Service,
    slots: &'v Slots<'a>,
) -> Vec<ClassifiedSlot<'v, 'a>> {
    let classified = slots.values().map(|view| ClassifiedSlot {
        view,
        state: state_of(pass, service, view),
        migration: migration_of(pass, service, view),
    });
    let mut slots: Vec<_> = classified.collect();
    if slots
        .iter()
        .any(|slot| slot.state == SlotState::Unplaceable)
    {
        for slot in &mut slots {
            if slot.state == SlotState::Outdated
                && !unplaceable::has_place(pass, service, slot.view)
            {
                slot.state = SlotState::Unplaceable;
            }
        }
    }
    slots
}

fn state_of(pass: &PlanPass<'_, '_>, service: &Service, view: &SlotView<'_>) -> SlotState {
    if let Slot::Node(node) = view.slot
        && pass.is_down(Some(node))
    {
        return SlotState::Unavailable;
    }
    let of_target = || {
        view.current()
            .filter(|task| task.template_version == service.template_version)
    };
    // A rollout goes on only while its tasks stay ready.
    let rollout = service
        .rollout
        .as_deref()
        .filter(|rollout| rollout.state.is_moving());
    let holds_up = |task: &Task| {
        task.status.checks.is_unready
            && rollout.is_some_and(|rollout| task.created_at >= rollout.started_at)
    };
    let running = |wanted: Option<Disruption>| {
        let running = of_target()
            .filter(|task| !holds_up(task))
            .filter(|task| task.status.state == TaskState::Running && task.disruption == wanted);
        running
            .map(|task| (task.status.running_at.unwrap_or(task.status.at), task))
            .min_by_key(|(since, _)| *since)
    };
    if let Some((since, task)) = running(None).or_else(|| running(Some(Disruption::Migration))) {
        return SlotState::Filled {
            since,
            lag: lag(view, &task, since),
        };
    }
    let in_outage = view
        .current()
        .filter(|task| task.disruption == Some(Disruption::Outage));
    match in_outage
        .filter_map(|task| pass.outage.waiting(task.node_id?))
        .next()
    {
        // It is about to become clear whether the task is replaced.
        Some(WaitingOn::Outage { until: Some(_) }) => return SlotState::Starting,
        Some(_) => return SlotState::Unavailable,
        None if takes_nothing_new(pass, service, view) => return SlotState::Unavailable,
        None => {}
    }
    match of_target().last() {
        Some(last) if has_finished(&last) && !exited_unready(view, &last) => SlotState::Finished,
        Some(_) if unplaceable::reason(pass, service, view).is_some() => SlotState::Unplaceable,
        Some(_) => SlotState::Starting,
        None if view.exists() || crate::services::predicates::waits_for_canaries(service) => {
            SlotState::Outdated
        }
        None => SlotState::Starting,
    }
}

/// Returns the delay of reports about `running`. If the slot was in a crash loop on this node when
/// the task became ready, the node reports on it only from time to time.
fn lag(view: &SlotView<'_>, running: &Task, since: Timestamp) -> Duration {
    let there = view
        .rows
        .iter()
        .filter(|task| task.node_id == running.node_id);
    match there.filter_map(|task| failed_at(task)).max() {
        Some(last) if last + RestartPolicy::LOOP_MEMORY > since => {
            RestartPolicy::LOOP_REPORT_INTERVAL
        }
        Some(_) | None => Duration::ZERO,
    }
}

/// Returns the time of the last failure without a stable run that the row records. It may be the
/// failure of a predecessor whose row is gone.
fn failed_at(task: &Task) -> Option<Timestamp> {
    let by_itself = task
        .status
        .state
        .failed_by_itself(task.template.spec.restart.condition);
    if by_itself && !restart::ran_stably(&task.status) {
        Some(task.status.at)
    } else {
        Some(task.created_at).filter(|_| task.restarts.failures > 0)
    }
}

/// Returns whether a global slot's node is paused or without its engine. The slot keeps what it
/// has. A paused node also finishes what it has begun.
fn takes_nothing_new(pass: &PlanPass<'_, '_>, service: &Service, view: &SlotView<'_>) -> bool {
    let Slot::Node(node) = view.slot else {
        return false;
    };
    let Some(node) = pass.draft.node(node) else {
        return false;
    };
    let begun = || {
        view.current()
            .any(|task| task.template_version == service.template_version && task.holds_resources())
    };
    match schedule::eligible(pass.draft.state(), pass.liveness, service, node) {
        Err(
            FilterFailure::EngineUnavailable(_)
            | FilterFailure::NetworksUnavailable(_)
            | FilterFailure::Device(_)
            | FilterFailure::TooOld,
        ) => true,
        Err(FilterFailure::NodePaused) => !begun(),
        Ok(())
        | Err(
            FilterFailure::NodeDown
            | FilterFailure::NodeUnknown
            | FilterFailure::NodeDrained
            | FilterFailure::Constraint(_)
            | FilterFailure::Platform(_)
            | FilterFailure::Cpu { .. }
            | FilterFailure::Memory { .. }
            | FilterFailure::DevicesTaken(_)
            | FilterFailure::Path(_)
            | FilterFailure::NetworkOwner(_)
            | FilterFailure::HostPort(_)
            | FilterFailure::MaxReplicas(_),
        ) => false,
    }
}

pub(super) fn has_finished(task: &Task) -> bool {
    task.status.state == TaskState::Complete
        && restart::after_exit(task, task.status.at) == AfterExit::Stay(NoRestartReason::Condition)
}

/// Returns whether the task became ready and then finished. It has replaced its predecessors, even if its node has
/// reported both at once.
pub(super) fn has_run_to_completion(task: &Task) -> bool {
    task.status.running_at.is_some() && has_finished(task)
}

pub(super) fn exited_unready(view: &SlotView<'_>, task: &Task) -> bool {
    crate::services::predicates::exited_unready(task, || view.rows.iter().map(|row| row.task))
}

/// Returns the migration of the slot. A successor for the task that leaves is wanted, and none has
/// run yet. A successor that was called off is history and does not count.
fn migration_of(
    pass: &PlanPass<'_, '_>,
    service: &Service,
    view: &SlotView<'_>,
) -> Option<Migration> {
    if service.spec.mode.is_global() {
        return None;
    }
    let serves =
        |task: &ClassifiedTask<'_>| task.is_active() && task.status.state == TaskState::Running;
    let serving = view.rows.iter().rposition(serves);
    // A task that has to leave nothing behind belongs to a slot that was not wanted for a while, or
    // to no turn any more.
    let ran = |task: &ClassifiedTask<'_>| {
        task.status.running_at.is_some() && task.desired != DesiredState::Remove
    };
    let left = serving.or_else(|| view.rows.iter().rposition(ran))?;
    let newest = view
        .rows
        .iter()
        .skip(left + 1)
        .rfind(|task| task.desired <= DesiredState::Running)?;
    let left = view.rows.get(left)?;
    // A task that exited by itself is restarted, wherever it was.
    if left.status.state.is_final() && left.status.state != TaskState::Shutdown {
        return None;
    }
    let availability = left
        .node_id
        .and_then(|node| pass.draft.node(node))
        .map(|node| node.spec.availability);
    let leaves = match availability {
        // A node that is down has lost its tasks, which are replaced.
        Some(Availability::Drain) => !pass.is_down(left.node_id),
        Some(Availability::Active | Availability::Pause) | None => {
            pass.destination(left).is_some()
                || crate::volumes::homes::is_called_home(pass.draft.state(), service, left)
                    && !pass.is_down(left.node_id)
        }
    };
    // The task was marked for shutdown for this successor. The later state of its node does not matter,
    // with one exception. If the node was removed before another node took the successor, the task
    // was lost like any other.
    let is_member = availability.is_some();
    let has_left = serving.is_none()
        && left.desired == DesiredState::Shutdown
        && left.template_version == newest.template_version
        && !pass.is_down(left.node_id)
        && (is_member || newest.node_id.is_some());
    if !leaves && !has_left {
        return None;
    }
    if serving.is_some() && newest.is_active() && newest.node_id.is_none() {
        Some(Migration::WithoutNode)
    } else {
        Some(Migration::Started)
    }
}
