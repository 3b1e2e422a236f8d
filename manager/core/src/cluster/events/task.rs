//! Events of tasks: each step that users care about, and why a task had to stop or was replaced.
//!
//! Plans do not carry reasons. The state has all that the planner decided by, except for the leader's
//! knowledge of nodes that are down. That is the only reason left for a task that needs a replacement
//! although everything else is in order.

use muster_types::{
    event::{Action, Event, EventSubject, RelatedObject, TaskEventReason},
    node::{Availability, Node},
    task::{Slot, Task},
    task_state::{DesiredState, TaskState},
    waiting::{FilterFailure, VolumeObstacle, WaitingOn, WaitingReason},
};

use super::hostname;
use crate::{state::State, volumes::node_name};

/// `before` is None for a new row, and `after` is None for a removed one. `state` is the state after the
/// change.
pub(crate) fn of_task(
    state: &State,
    before: Option<&Task>,
    after: Option<&Task>,
    events: &mut Vec<Event>,
) {
    let Some(task) = after else {
        let unended = before.filter(|task| !task.status.state.is_final());
        events.extend(unended.map(|task| event(state, task, Action::Remove)));
        return;
    };
    match before {
        None => events.push(created(state, task)),
        Some(before) if before.node_id.is_none() && task.node_id.is_some() => {
            events.push(event(state, task, Action::Assign));
        }
        Some(_) => {}
    }
    let waited = before.and_then(blocked);
    let waits = blocked(task);
    if let Some(waiting) = waits
        && !waited.is_some_and(|waited| is_same_wait(waited, waiting))
    {
        let mut waits = event(state, task, Action::Wait);
        waits.details = describe_wait(state, waiting);
        events.push(waits);
    }
    let is_stop_requested = |task: &Task| task.desired > DesiredState::Running;
    let was_stop_requested = before.is_some_and(is_stop_requested);
    if is_stop_requested(task) && !was_stop_requested && !task.status.state.is_final() {
        let mut stops = event(state, task, Action::Stop);
        stops.reason = why(state, task).or_else(|| nothing_against(state, task));
        events.push(stops);
    }
    if before.map(|before| before.status.state) != Some(task.status.state) {
        events.extend(entered(state, task));
    }
}

/// The usual advice for lost data is a restore or a reset, which would lose more than a standby copy. Only the leader
/// knows whether that copy is usable, so the event leaves the advice to `muster status`.
fn describe_wait(state: &State, waiting: &WaitingOn) -> String {
    if let WaitingOn::Volume { name, obstacle } = waiting
        && is_data_lost(obstacle)
        && let Some(standby) = state.standbys().of_volume(name)
    {
        return format!(
            "{}; it has a standby on node {}, and `muster status` shows the next step",
            obstacle.fault(name),
            node_name(state, standby.node)
        );
    }
    waiting.to_string()
}

fn is_data_lost(obstacle: &VolumeObstacle) -> bool {
    matches!(
        obstacle,
        VolumeObstacle::Node {
            rejection: FilterFailure::NodeDown,
            ..
        } | VolumeObstacle::NodeRemoved { .. }
            | VolumeObstacle::Missing { .. }
    )
}

fn is_same_wait(before: &WaitingOn, after: &WaitingOn) -> bool {
    before.reason() == after.reason()
        && (after.reason() != WaitingReason::Volume || before == after)
}

/// Returns the reason why the task cannot run before somebody does something. Other waits are a part of
/// normal operation.
fn blocked(task: &Task) -> Option<&WaitingOn> {
    let waiting = task.waiting.as_ref()?;
    match waiting.reason() {
        WaitingReason::NoSuitableNode
        | WaitingReason::NoNodes
        | WaitingReason::NoAddress
        | WaitingReason::Volume
        | WaitingReason::Budget
        | WaitingReason::RestartsUsedUp
        | WaitingReason::Outage => Some(waiting),
        WaitingReason::RestartDelay
        | WaitingReason::Predecessor
        | WaitingReason::Isolation
        | WaitingReason::Turn => None,
    }
}

pub(super) fn event(state: &State, task: &Task, action: Action) -> Event {
    let mut event = Event::new(EventSubject::Task(task.id), action, task.name());
    event.service = Some(RelatedObject {
        id: task.service_id,
        name: task.service_name.clone(),
    });
    event.node = task.node_id.map(|id| RelatedObject {
        id,
        name: match state.node(id) {
            Some(node) => hostname(node).to_owned(),
            None => task.node_hostname.clone().unwrap_or_default(),
        },
    });
    match state.service(task.service_id) {
        Some(service) => event.labelled(&service.spec.all_labels()),
        None => event,
    }
}

/// Returns the event for the state that the task has entered, if it is of interest.
fn entered(state: &State, task: &Task) -> Option<Event> {
    let action = match task.status.state {
        TaskState::New
        | TaskState::Pending
        | TaskState::Assigned
        | TaskState::Accepted
        | TaskState::Preparing
        | TaskState::Ready
        | TaskState::Starting => return None,
        TaskState::Running => return Some(event(state, task, Action::Start)),
        TaskState::Complete => Action::Complete,
        TaskState::Shutdown => Action::Shutdown,
        TaskState::Failed => Action::Fail,
        TaskState::Rejected => Action::Reject,
        TaskState::Orphaned => Action::Orphan,
    };
    let mut terminated = event(state, task, action);
    if let Some(code) = task.status.exit_code {
        terminated = terminated.with("exitCode", code);
    }
    terminated.details = task.status.error.clone().unwrap_or_default();
    Some(terminated)
}

fn created(state: &State, task: &Task) -> Event {
    let image = &task.template.spec.container.image;
    let mut created = event(state, task, Action::Create).with("image", image);
    let earlier = state
        .tasks_of_slot(task.service_id, task.slot)
        .filter(|other| other.id != task.id && other.node_id.is_some())
        .max_by_key(|other| {
            (
                other.desired <= DesiredState::Running,
                other.created_at,
                other.id,
            )
        });
    // The slot was empty if its last task was stopped on request.
    let is_replaced =
        |old: &&Task| old.desired <= DesiredState::Running || !old.status.state.is_final();
    if let Some(old) = earlier.filter(is_replaced) {
        let is_same_version = old.template_version == task.template_version;
        // A task that is replaced during a rollout can keep its version.
        let is_wrong = |reason: &TaskEventReason| {
            is_same_version
                && matches!(
                    reason,
                    TaskEventReason::NewVersion | TaskEventReason::RolledBack
                )
        };
        let reason = why(state, old).filter(|reason| !is_wrong(reason));
        created.reason = Some(reason.unwrap_or(TaskEventReason::NodeDown));
        created = created.with("replaces", old.id);
    }
    created
}

/// Returns why the task cannot stay. None if nothing in the state speaks against it.
fn why(state: &State, task: &Task) -> Option<TaskEventReason> {
    match task.status.state {
        TaskState::Complete | TaskState::Shutdown => return Some(TaskEventReason::Ended),
        TaskState::Failed | TaskState::Rejected => return Some(TaskEventReason::Failed),
        TaskState::Orphaned => return Some(TaskEventReason::NodeRemoved),
        TaskState::New
        | TaskState::Pending
        | TaskState::Assigned
        | TaskState::Accepted
        | TaskState::Preparing
        | TaskState::Ready
        | TaskState::Starting
        | TaskState::Running => {}
    }
    let Some(service) = state.service(task.service_id) else {
        return Some(TaskEventReason::ServiceRemoved);
    };
    if task.moves_to.is_some() {
        return Some(TaskEventReason::Rebalanced);
    }
    let node = task.node_id.and_then(|node| state.node(node));
    if node.is_some_and(|node| node.spec.availability == Availability::Drain) {
        return Some(TaskEventReason::NodeDrained);
    }
    if task.template_version != service.template_version {
        let rollout = service.rollout.as_ref();
        let is_rollback = rollout.is_some_and(|rollout| rollout.state.is_rollback());
        return Some(if is_rollback {
            TaskEventReason::RolledBack
        } else {
            TaskEventReason::NewVersion
        });
    }
    let is_down = |node: &Node| node.last_seen.is_some();
    node.is_some_and(is_down)
        .then_some(TaskEventReason::NodeDown)
}

/// Returns why a task had to stop that could have stayed. None if its node no longer suits the service.
fn nothing_against(state: &State, task: &Task) -> Option<TaskEventReason> {
    let mut others = state.tasks_of_slot(task.service_id, task.slot);
    if others.any(|other| other.id != task.id && other.is_active()) {
        return Some(TaskEventReason::Superseded);
    }
    match task.slot {
        Slot::Number(_) => Some(TaskEventReason::ScaledDown),
        Slot::Node(_) => None,
    }
}
