//! Decides the commands that take a stack to one node: for `muster stack move`, and for a deployment that finds tasks
//! away from the home. A deployment also moves tasks off a full home, if services with volumes need their room.
//!
//! A move first takes the volumes along, with one operation for each node that has some. Then it lists the other tasks,
//! and the planner migrates them. The steps are in the stack's row, so any leader continues them.
//!
//! Invariants:
//! - A deployment moves no data.
//! - A move that fails leaves every volume and task usable where it is.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_types::{
    home::{MoveCause, MoveStep, MovedTask, StackMove},
    id::{NodeId, OperationId},
    node::{Availability, NodeState},
    stack::Stack,
    task::Task,
    task_state::{DesiredState, TaskState},
    waiting::{FilterFailure, VolumeObstacle},
};

use super::moves::{self, VolumeGroup};
use crate::{
    cluster::liveness::ClusterView,
    command::{HomeCommand, StackCommand},
    formats::LOG_FORMAT,
    plan::{
        IdSource,
        schedule::home::{self, obstacles},
    },
    rejection::OperationError,
    services::{members, progress},
    state::{OperationKind, OperationSpec, State},
    volumes::{
        homes::{self, Application},
        node_name,
        operation_tasks::tasks_with,
    },
};

/// Maximum wait for another operation on the volumes, such as a backup.
const BUSY_TIMEOUT: Duration = Duration::from_hours(1);
/// Maximum time for the tasks to run on the new node, which may have to pull their images.
const TASKS_TIMEOUT: Duration = Duration::from_mins(10);
/// Failures in a row after which a deployment leaves a task where it serves.
const FAILURES_MAX: u32 = 5;
/// Maximum number of moves in one deployment. Its steps may reveal data, or free room, after the first move.
const ROUNDS_MAX: u32 = 3;

/// Reason why a stack cannot move to a node.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StackMoveError {
    #[error(
        "stack {0} has no home, because all its services spread over the nodes; move one volume with \
         `muster volume move VOLUME`, or empty a node with `muster node update --availability drain NODE`"
    )]
    NoHome(String),
    #[error("stack {0} is being deployed; repeat the command when that has finished")]
    Deploying(String),
    #[error(
        "the volumes of stack {0} are moving already; wait for that, or stop it with `muster volume cancel VOLUME`"
    )]
    Moving(String),
    #[error("node {node} {}; choose another node", .failure.describe_for(1))]
    Unavailable {
        node: String,
        failure: FilterFailure,
    },
    #[error(
        "no task of stack {stack} can run on node {node}; check its constraints and reservations, or choose \
         another node"
    )]
    NothingFits { stack: String, node: String },
    #[error(
        "service {service} would stay behind, because node {node} {reason}; change that, choose another node, or \
         let the service run apart with `x-muster: {{spread: true}}`"
    )]
    Stranded {
        service: String,
        node: String,
        reason: String,
    },
    #[error(transparent)]
    Volume(#[from] OperationError),
}

/// The part of a deployment that waits for its move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeploymentHold {
    /// The steps need the room that the move frees.
    Steps,
    /// The steps continue, but the deployment does not succeed yet.
    Success,
}

/// Returns the command that begins a move on request, after it has checked everything that is known in advance.
pub fn begin(
    view: ClusterView<'_>,
    stack: &Stack,
    to: NodeId,
) -> Result<StackCommand, StackMoveError> {
    let state = view.state;
    let application = Application::of(state, stack);
    if stack.is_active() {
        return Err(StackMoveError::Deploying(stack.name.clone()));
    }
    if application.is_empty() {
        return Err(StackMoveError::NoHome(stack.name.clone()));
    }
    let step = stack.latest_move.as_ref().map(|latest| &latest.step);
    if matches!(step, Some(MoveStep::Volumes(_))) {
        return Err(StackMoveError::Moving(stack.name.clone()));
    }
    check_available(view, to)?;
    if let Some((service, reason)) = obstacles::stranded_service(view, &application, to) {
        return Err(StackMoveError::Stranded {
            service,
            node: node_name(state, to),
            reason,
        });
    }

    // Constraints may keep data on a third node, but nothing may stay behind at the home.
    let present_home = home::node(view, &application);
    let mut volumes = application.volumes(state);
    volumes.retain(|name, node| {
        *node != to
            && (Some(*node) == present_home || VolumeGroup::of(state, name).suits(state, to))
    });
    if volumes.is_empty() {
        let is_stuck = present_home.is_some_and(|node| node != to)
            && !application.volumes(state).values().any(|node| *node == to)
            && home::movable_tasks(view, &application, to).is_empty();
        if is_stuck {
            return Err(StackMoveError::NothingFits {
                stack: stack.name.clone(),
                node: node_name(state, to),
            });
        }
    } else {
        let names = volumes.keys().cloned().collect();
        VolumeGroup::of_all(state, names).check_target(view, to)?;
    }
    let sources: BTreeSet<NodeId> = volumes.values().copied().collect();
    for source in sources {
        operation(view, &volumes, source, to, OperationId::from_bits(0))?;
    }
    Ok(command(
        stack,
        HomeCommand::BeginMove {
            to,
            cause: MoveCause::Request,
            step: MoveStep::Volumes(None),
        },
    ))
}

/// Returns whether a move of some stack is in progress.
#[must_use]
pub fn is_any_active(state: &State) -> bool {
    state.stacks().any(|stack| active_move(stack).is_some())
}

/// Adds the next command of each stack. Returns the stacks whose deployments wait for a move.
pub fn advance<'a>(
    view: ClusterView<'a>,
    ids: &mut dyn IdSource,
    commands: &mut Vec<StackCommand>,
) -> BTreeMap<&'a str, DeploymentHold> {
    let mut holds = BTreeMap::new();
    for stack in view.state.stacks() {
        let command = next(view, stack, ids);
        let mut target = active_move(stack)
            .filter(|active| active.cause != MoveCause::Request)
            .map(|active| active.to);
        if let Some(StackCommand::Home {
            command: HomeCommand::BeginMove { to, .. },
            ..
        }) = &command
        {
            target = Some(*to);
        }
        if let Some(to) = target {
            let hold = if leads_away_from_data(view.state, stack, to) {
                DeploymentHold::Steps
            } else {
                DeploymentHold::Success
            };
            holds.insert(stack.name.as_str(), hold);
        }
        commands.extend(command);
    }
    holds
}

/// Returns why the latest deployment has not brought its tasks back to the home, if some are still away.
#[must_use]
pub fn rejoin_failure<'a>(state: &State, stack: &'a Stack) -> Option<&'a str> {
    let latest_move = stack.latest_move.as_ref()?;
    let MoveStep::Failed(reason) = &latest_move.step else {
        return None;
    };
    let to = latest_move.to;
    let has_failed = matches!(latest_move.cause, MoveCause::Deployment { id, .. } if id == stack.deployment.id)
        && !leads_away_from_data(state, stack, to)
        && !tasks_elsewhere(state, &Application::of(state, stack), to).is_empty();
    has_failed.then_some(reason.as_str())
}

/// Returns whether the stack has volumes, and none on this node. A deployment moves tasks there only to make room.
fn leads_away_from_data(state: &State, stack: &Stack, to: NodeId) -> bool {
    let volumes = Application::of(state, stack).volumes(state);
    !volumes.is_empty() && volumes.values().all(|node| *node != to)
}

/// Returns the next command of the stack's move, or the first one of a move that its deployment needs.
fn next(view: ClusterView<'_>, stack: &Stack, ids: &mut dyn IdSource) -> Option<StackCommand> {
    let Some(active) = active_move(stack) else {
        return of_deployment(view, stack);
    };
    let version = active.version;
    let step = match (check_available(view, active.to), &active.step) {
        // A new leader will know soon.
        (
            Err(StackMoveError::Unavailable {
                failure: FilterFailure::NodeUnknown,
                ..
            }),
            _,
        )
        | (_, MoveStep::Done | MoveStep::Failed(_)) => return None,
        (Err(error), _) => MoveStep::Failed(error.to_string()),
        (Ok(()), MoveStep::Tasks(_)) => after_tasks(view, stack, active)?,
        (Ok(()), MoveStep::Volumes(latest)) => {
            let operations = view.state.operations();
            let latest = latest.and_then(|id| operations.get(id));
            if let Some(failure) = latest.and_then(|operation| operation.failure.as_ref()) {
                MoveStep::Failed(failure.to_string())
            } else if latest.is_some_and(|latest| operations.active.contains(latest)) {
                return None;
            } else {
                let application = Application::of(view.state, stack);
                match next_operation(view, &application, active.to, ids) {
                    Ok(Some(spec)) => {
                        let spec = Box::new(spec);
                        return Some(command(stack, HomeCommand::MoveVolumes { version, spec }));
                    }
                    Ok(None) => tasks_step(&home::movable_tasks(view, &application, active.to)),
                    Err(OperationError::Busy { .. } | OperationError::TooMany(_))
                        if view.now < active.step_at + BUSY_TIMEOUT =>
                    {
                        return None;
                    }
                    Err(error) => MoveStep::Failed(error.to_string()),
                }
            }
        }
    };
    Some(command(stack, HomeCommand::AdvanceMove { version, step }))
}

/// Returns the home, and the tasks that a deployment brings back to it. Returns `None` if there are none.
///
/// Version 0.3 spread projects, and an upgrade moves nothing. So a project that has never been together gets back only
/// the tasks that had to leave the home.
#[must_use]
pub fn rejoining_tasks<'a>(
    view: ClusterView<'a>,
    stack: &Stack,
) -> Option<(NodeId, Vec<&'a Task>)> {
    let state = view.state;
    if !may_rejoin(state, stack) || active_move(stack).is_some() {
        return None;
    }
    let application = Application::of(state, stack);
    let node = home::node(view, &application)?;
    let mut tasks = home::movable_tasks(view, &application, node);
    tasks.retain(|task| stack.was_together || has_left(state, task, node));
    (!tasks.is_empty()).then_some((node, tasks))
}

/// Returns the names of the volumes and tasks that a move of the stack to this node would take there.
#[must_use]
pub fn apart_from(
    view: ClusterView<'_>,
    application: &Application<'_>,
    node: NodeId,
) -> Vec<String> {
    let volumes = movable_volumes(view.state, application, node).into_keys();
    let tasks = home::movable_tasks(view, application, node);
    volumes.chain(tasks.into_iter().map(Task::name)).collect()
}

/// Returns the names of the tasks that belong at the home, and run on other nodes than this one.
#[must_use]
pub fn tasks_elsewhere(state: &State, application: &Application<'_>, node: NodeId) -> Vec<String> {
    let mut names = Vec::new();
    for service in &application.services {
        let tasks = state
            .tasks_of_service(service.id)
            .filter(|task| task.is_active() && task.node_id.is_some_and(|own| own != node))
            .filter(|task| homes::belongs_at_home(state, service, task.slot));
        names.extend(tasks.map(Task::name));
    }
    names
}

/// Returns the tasks that the step `Tasks` waits for: the old ones that still run, and new ones that do not run yet.
#[must_use]
pub fn awaited_tasks<'a>(state: &'a State, stack: &Stack, active: &StackMove) -> Vec<&'a Task> {
    let MoveStep::Tasks(moved) = &active.step else {
        return Vec::new();
    };
    let is_request = active.cause == MoveCause::Request;
    let mut awaited = Vec::new();
    for service in &Application::of(state, stack).services {
        let current = state
            .tasks_of_service(service.id)
            .filter(|task| task.desired <= DesiredState::Running);
        for task in current {
            let of_slot = moved
                .iter()
                .find(|moved| moved.service == task.service_id && moved.slot == task.slot);
            let is_old = of_slot.is_some_and(|moved| moved.task == task.id) && task.is_active();
            let is_starting = task.is_active() && task.status.state != TaskState::Running
                || progress::task::waits_to_restart(task);
            // The deployment's own steps judge a task that keeps failing.
            let counts = if is_request {
                !service.spec.mode.is_job()
                    && (of_slot.is_some() || homes::has_volumes(&service.spec))
            } else {
                of_slot.is_some() && task.restarts.failures == 0
            };
            if is_old || is_starting && counts {
                awaited.push(task);
            }
        }
    }
    awaited
}

fn active_move(stack: &Stack) -> Option<&StackMove> {
    let latest_move = stack.latest_move.as_ref();
    latest_move.filter(|latest_move| latest_move.step.is_active())
}

fn command(stack: &Stack, command: HomeCommand) -> StackCommand {
    StackCommand::Home {
        stack: stack.name.clone(),
        command,
    }
}

fn may_rejoin(state: &State, stack: &Stack) -> bool {
    state.nodes.len() > 1 && homes::is_project(stack) && state.log_format() >= LOG_FORMAT
}

/// Returns whether the same version has run at the home before, so no update has placed the task elsewhere.
fn has_left(state: &State, task: &Task, home: NodeId) -> bool {
    let mut tasks = state.tasks_of_slot(task.service_id, task.slot);
    tasks.any(|earlier| {
        earlier.node_id == Some(home) && earlier.template_version == task.template_version
    })
}

/// Returns the command with which a deployment in progress makes room at the home, brings tasks back, or records that
/// none is away.
#[must_use]
pub fn of_deployment(view: ClusterView<'_>, stack: &Stack) -> Option<StackCommand> {
    if !stack.is_active() || !may_rejoin(view.state, stack) || active_move(stack).is_some() {
        return None;
    }
    let id = stack.deployment.id;
    let mut rounds = 0;
    if let Some(latest_move) = &stack.latest_move
        && let MoveCause::Deployment { id: earlier, round } = latest_move.cause
        && earlier == id
    {
        if round >= ROUNDS_MAX || latest_move.step != MoveStep::Done {
            return None;
        }
        rounds = round;
    }
    let application = Application::of(view.state, stack);
    let moved =
        obstacles::crowding_tasks(view, &application).or_else(|| rejoining_tasks(view, stack));
    if let Some((to, tasks)) = moved {
        let round = rounds + 1;
        let begin = HomeCommand::BeginMove {
            to,
            cause: MoveCause::Deployment { id, round },
            step: tasks_step(&tasks),
        };
        return Some(command(stack, begin));
    }
    if stack.was_together {
        return None;
    }
    let is_together = home::node(view, &application).is_none_or(|node| {
        check_available(view, node).is_ok() && apart_from(view, &application, node).is_empty()
    });
    is_together.then(|| command(stack, HomeCommand::NoteTogether))
}

fn check_available(view: ClusterView<'_>, node: NodeId) -> Result<(), StackMoveError> {
    let availability = view.state.node(node).map(|node| node.spec.availability);
    let failure = match (view.liveness.of(node), availability) {
        (NodeState::Down, _) | (_, None) => FilterFailure::NodeDown,
        (NodeState::Unknown, Some(_)) => FilterFailure::NodeUnknown,
        (NodeState::Ready, Some(Availability::Pause)) => FilterFailure::NodePaused,
        (NodeState::Ready, Some(Availability::Drain)) => FilterFailure::NodeDrained,
        (NodeState::Ready, Some(Availability::Active)) => return Ok(()),
    };
    Err(StackMoveError::Unavailable {
        node: node_name(view.state, node),
        failure,
    })
}

/// Returns the stack's volumes on other nodes, without those that constraints keep from `to`.
fn movable_volumes(
    state: &State,
    application: &Application<'_>,
    to: NodeId,
) -> BTreeMap<String, NodeId> {
    let mut volumes = application.volumes(state);
    volumes.retain(|name, node| *node != to && VolumeGroup::of(state, name).suits(state, to));
    volumes
}

/// Returns the operation for the next node with volumes, or `None` once all volumes have arrived.
fn next_operation(
    view: ClusterView<'_>,
    application: &Application<'_>,
    to: NodeId,
    ids: &mut dyn IdSource,
) -> Result<Option<OperationSpec>, OperationError> {
    let volumes = movable_volumes(view.state, application, to);
    let Some(source) = volumes.values().next() else {
        return Ok(None);
    };
    let id = OperationId::from_bits(ids.task_id().bits());
    operation(view, &volumes, *source, to, id).map(Some)
}

/// Returns the operation that moves those of the volumes that are on `source`, if it can begin now.
fn operation(
    view: ClusterView<'_>,
    volumes: &BTreeMap<String, NodeId>,
    source: NodeId,
    to: NodeId,
    id: OperationId,
) -> Result<OperationSpec, OperationError> {
    let state = view.state;
    let names: Vec<String> = volumes
        .iter()
        .filter(|(_, node)| **node == source)
        .map(|(name, _)| name.clone())
        .collect();
    if let Some(name) = names.first()
        && view.liveness.of(source) == NodeState::Down
    {
        let obstacle = VolumeObstacle::Node {
            node: node_name(state, source),
            rejection: FilterFailure::NodeDown,
        };
        return Err(OperationError::Obstructed(obstacle.describe(name)));
    }
    let group = VolumeGroup::of_all(state, names);
    group.check_target(view, to)?;
    let stopped: Vec<_> = tasks_with(state, source, &group.names).collect();
    members::check_stop(state, Some(view), &stopped)
        .map_err(|exceeded| OperationError::Obstructed(exceeded.to_string()))?;
    let spec = OperationSpec {
        id,
        volumes: group.names,
        kind: OperationKind::Move {
            to,
            is_drain: false,
        },
        bytes_per_second: 0,
    };
    moves::check_beginning(state, &spec)?;
    Ok(spec)
}

fn tasks_step(tasks: &[&Task]) -> MoveStep {
    let moved = tasks.iter().map(|task| MovedTask {
        service: task.service_id,
        slot: task.slot,
        task: task.id,
    });
    MoveStep::Tasks(moved.collect())
}

/// Returns the step that follows `Tasks`, or `None` while the move has to wait.
fn after_tasks(view: ClusterView<'_>, stack: &Stack, active: &StackMove) -> Option<MoveStep> {
    let state = view.state;
    let mut successors = active.step.tasks().iter().flat_map(|moved| {
        state
            .tasks_of_slot(moved.service, moved.slot)
            .filter(move |task| task.id != moved.task && task.is_active())
    });
    let awaited = awaited_tasks(state, stack, active);
    let is_overdue = active.step_at + TASKS_TIMEOUT <= view.now;
    let Some(first_awaited) = awaited.first() else {
        // The room of the old tasks is free only when they have stopped.
        let mut old_tasks = active
            .step
            .tasks()
            .iter()
            .filter_map(|moved| state.task(moved.task));
        if !is_overdue
            && leads_away_from_data(state, stack, active.to)
            && old_tasks.any(Task::holds_resources)
        {
            return None;
        }
        // An operation returns to its source if the target turns out to lack the data.
        let left_behind = movable_volumes(state, &Application::of(state, stack), active.to);
        if active.cause == MoveCause::Request
            && let Some((name, node)) = left_behind.first_key_value()
        {
            return Some(MoveStep::Failed(format!(
                "volume {name} is on node {}; `muster volume inspect --pretty {name}` shows why",
                node_name(state, *node)
            )));
        }
        let elsewhere = successors.find(|task| task.node_id.is_some_and(|node| node != active.to));
        return Some(elsewhere.map_or(MoveStep::Done, |task| {
            MoveStep::Failed(format!(
                "task {} has started on another node, because node {} did not take it",
                task.name(),
                node_name(state, active.to)
            ))
        }));
    };
    let failing = successors
        .find(|task| active.cause != MoveCause::Request && task.restarts.failures >= FAILURES_MAX);
    let task = failing.or(is_overdue.then_some(*first_awaited))?;
    Some(MoveStep::Failed(format!(
        "task {} does not run on node {}; `muster service ps {}` shows why",
        task.name(),
        node_name(state, active.to),
        task.service_name
    )))
}
