//! Judges a drain: the tasks that are still on the node, and what each of them waits for.

use std::{collections::BTreeMap, time::Duration};

use muster_types::{
    id::{NodeId, ServiceId, TaskId},
    node::Availability,
    progress::{ProgressState, TaskProgress},
    task::{Slot, Task},
    task_state::DesiredState,
    time::Timestamp,
    waiting::{WaitingOn, WaitingReason},
};

use crate::{
    cluster::liveness::{ClusterView, Liveness},
    services::{
        members, predicates,
        progress::{
            BLOCKED_MAX, Down, FAILURES_MAX, held,
            task::{failure, is_blocked, is_serving, of_budget, replacement_is, waits_to_restart},
        },
    },
    state::State,
    volumes,
    volumes::operations::moves,
};

/// Reason for a task without a better one.
const LOST: &str = "its node is down, so it is not known whether it still runs";

/// State that is kept from one check to the next.
#[derive(Debug)]
pub struct DrainJudge {
    node: NodeId,
    stuck_since: Option<Duration>,
}

impl DrainJudge {
    #[must_use]
    pub fn new(node: NodeId) -> Self {
        Self {
            node,
            stuck_since: None,
        }
    }

    /// Judges the drain, and returns the tasks that are still on the node in order of their names.
    /// A drain that was cancelled is stuck. `elapsed` is the time since the judge was created and
    /// never decreases.
    pub fn progress(
        &mut self,
        state: &State,
        down: &Down,
        elapsed: Duration,
    ) -> (ProgressState, Vec<TaskProgress>) {
        let remaining = remaining(state, down, self.node);
        let is_drained = state
            .node(self.node)
            .is_some_and(|node| node.spec.availability == Availability::Drain);
        if !is_drained {
            return (ProgressState::Stuck, remaining);
        }
        if remaining.is_empty() {
            return (ProgressState::Converged, remaining);
        }
        let is_stuck = remaining
            .iter()
            .all(|task| task.state == ProgressState::Stuck);
        let stuck = held(&mut self.stuck_since, is_stuck, elapsed);
        let state = if stuck.is_some_and(|span| span >= BLOCKED_MAX) {
            ProgressState::Stuck
        } else {
            ProgressState::Underway
        };
        (state, remaining)
    }
}

/// Returns the tasks that are still on the node. If the node is down, tasks that were marked for
/// shutdown count as gone, because their real state is unknown.
fn remaining(state: &State, down: &Down, node: NodeId) -> Vec<TaskProgress> {
    let remains = |task: &&Task| {
        if down.contains(&node) {
            task.is_active()
        } else {
            !task.status.state.is_final()
        }
    };
    let here = state
        .tasks_of_node(node)
        .filter(remains)
        .filter(|task| !volumes::leaves_with_volume(state, task));
    let mut services: BTreeMap<ServiceId, MovingSlots> = BTreeMap::new();
    let mut remaining: Vec<TaskProgress> = here
        .map(|task| {
            let mut turn = || {
                let movers = services
                    .entry(task.service_id)
                    .or_insert_with(|| MovingSlots::of(state, down, task.service_id));
                movers.turn(task)
            };
            let (state, reason) = leaving(state, down, node, task, &mut turn);
            TaskProgress {
                task: task.id,
                name: task.name(),
                state,
                reason,
            }
        })
        .collect();
    remaining.extend(remaining_volumes(state, down, node));
    let serving = state
        .node(node)
        .filter(|node| node.spec.availability == Availability::Drain);
    remaining.extend(
        serving
            .into_iter()
            .flat_map(|node| crate::routing::dns::remaining_on(state, node)),
    );
    remaining.sort_by(|a, b| (&a.name, a.task).cmp(&(&b.name, b.task)));
    remaining
}

/// Returns an entry for each volume that has yet to move, and for each service that does not run again after
/// its move. A volume stands for its tasks.
fn remaining_volumes(state: &State, down: &Down, node: NodeId) -> Vec<TaskProgress> {
    let Some(drain) = state.operations().drains.get(&node) else {
        return Vec::new();
    };
    let mut liveness = Liveness::default();
    let now = state.stamped();
    for id in state.nodes().map(|node| node.id) {
        if down.contains(&id) {
            liveness.down(id, now)
        } else {
            liveness.ready(id, Timestamp::default())
        }
    }
    let view = ClusterView {
        state,
        liveness: &liveness,
        now,
    };
    let volumes = moves::draining(state, node).map(|name| {
        let (state, reason) = moves::drain_progress(view, node, name);
        TaskProgress {
            task: TaskId::from_bits(0),
            name: format!("volume {name}"),
            state,
            reason,
        }
    });
    let moved = state.operations().finished.iter().filter(|one| {
        one.source == Some(node) && one.started_at >= drain.since && one.failure.is_none()
    });
    let starting = moved.flat_map(|one| one.starting_tasks(state)).map(|task| {
        let stuck = stuck(state, down, task).map(|why| (ProgressState::Stuck, why));
        let (state, reason) =
            stuck.unwrap_or_else(|| (ProgressState::Underway, replacement_is(task)));
        TaskProgress {
            task: task.id,
            name: task.name(),
            state,
            reason,
        }
    });
    volumes.chain(starting).collect()
}

/// Returns the state of a task that has to leave the node. `turn` returns the state of a task that
/// waits for other tasks of its service.
fn leaving(
    state: &State,
    down: &Down,
    node: NodeId,
    task: &Task,
    turn: &mut dyn FnMut() -> (ProgressState, String),
) -> (ProgressState, String) {
    if !task.is_active() {
        return (ProgressState::Underway, "stopping".to_owned());
    }
    if let Some(exceeded) = state
        .tasks_of_slot(task.service_id, task.slot)
        .find_map(members::exceeded_budget)
    {
        return of_budget(state, down, exceeded);
    }
    let later = state
        .tasks_of_slot(task.service_id, task.slot)
        .filter(|other| {
            other.node_id != Some(node) && (other.created_at, other.id) > (task.created_at, task.id)
        });
    let Some(next) = later.max_by_key(|other| (other.created_at, other.id)) else {
        let awaited = state
            .service(task.service_id)
            .zip(state.node(node))
            .and_then(|(service, node)| predicates::awaited_until(service, task, node));
        if let Some(until) = awaited.filter(|_| task.waiting.is_none()) {
            let can_stop = state.service(task.service_id).is_some_and(|job| {
                job.schedule().is_some() || crate::services::runs::stop_single(state, job).is_some()
            });
            let next = if can_stop {
                "; `muster job stop SERVICE` ends it"
            } else {
                ""
            };
            let why = format!("this run may finish until {until}{next}");
            return (ProgressState::Waiting, why);
        }
        return match &task.waiting {
            Some(waiting) if waiting.reason() == WaitingReason::Turn => turn(),
            Some(waiting) => (ProgressState::Waiting, waiting.to_string()),
            None => (
                ProgressState::Underway,
                "its replacement has not been created yet".to_owned(),
            ),
        };
    };
    if let Some(why) = stuck(state, down, next) {
        return (ProgressState::Stuck, why);
    }
    if next.status.state.is_final() {
        let why = format!("its replacement failed: {}", failure(next));
        return (ProgressState::Waiting, why);
    }
    match &next.waiting {
        Some(_) if waits_to_restart(next) => (
            ProgressState::Waiting,
            "its replacement waits to restart".to_owned(),
        ),
        Some(waiting) => (ProgressState::Waiting, waiting.to_string()),
        None => (ProgressState::Underway, replacement_is(next)),
    }
}

/// The slots of a service that are between two tasks. A task waits for those of other slots, so two
/// of each kind are enough to know.
#[derive(Debug, Default)]
struct MovingSlots {
    moving: Vec<Slot>,
    /// Slot, name and reason of tasks that do not come up.
    stuck: Vec<(Slot, String, String)>,
}

impl MovingSlots {
    const ENOUGH: usize = 2;

    fn of(state: &State, down: &Down, service: ServiceId) -> Self {
        let mut movers = Self::default();
        for task in state.tasks_of_service(service) {
            if let Some(why) = stuck(state, down, task) {
                let is_known = movers.stuck.iter().any(|(slot, ..)| *slot == task.slot);
                if !is_known && movers.stuck.len() < Self::ENOUGH {
                    movers.stuck.push((task.slot, task.name(), why));
                }
            } else if task.is_active()
                && !is_serving(task, down)
                && movers.moving.len() < Self::ENOUGH
                && !movers.moving.contains(&task.slot)
            {
                movers.moving.push(task.slot);
            }
        }
        movers
    }

    /// Returns the state of a task that waits for its turn. The turn never comes if all tasks before
    /// it are stuck.
    fn turn(&self, task: &Task) -> (ProgressState, String) {
        let moves = self.moving.iter().any(|slot| *slot != task.slot);
        match self.stuck.iter().find(|(slot, ..)| *slot != task.slot) {
            Some((_, name, why)) if !moves => {
                (ProgressState::Stuck, format!("{name} goes first: {why}"))
            }
            Some(_) | None => (ProgressState::Waiting, WaitingOn::Turn.to_string()),
        }
    }
}

/// Returns the reason why a replacement does not come up. A replacement that keeps failing also
/// counts as stuck in the delays between its attempts.
fn stuck(state: &State, down: &Down, next: &Task) -> Option<String> {
    if is_blocked(next, down) {
        let waiting = next.waiting.as_ref();
        return Some(waiting.map_or_else(|| LOST.to_owned(), ToString::to_string));
    }
    let failures = match (next.desired, next.status.state.is_final()) {
        (DesiredState::Ready | DesiredState::Running, false) => next.restarts.failures,
        (DesiredState::Ready | DesiredState::Running, true) => {
            next.restarts.failures.saturating_add(1)
        }
        // The replacement was given up or replaced.
        (DesiredState::Shutdown | DesiredState::Remove, _) => return None,
    };
    if failures < FAILURES_MAX {
        return None;
    }
    let failed = state
        .tasks_of_slot(next.service_id, next.slot)
        .filter(|task| task.status.state.is_failure());
    let last = failed.max_by_key(|task| (task.created_at, task.id));
    let why = last.map_or_else(String::new, |task| format!(": {}", failure(task)));
    Some(format!(
        "its replacement failed {failures} times in a row{why}"
    ))
}
