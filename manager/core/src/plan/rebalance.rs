//! Decides which running tasks should move to which nodes so that nodes that joined or came back
//! get their share.
//!
//! Called when a user requests a rebalance, and by the leader if rebalancing is automatic. This
//! module changes nothing. The moves become [`crate::command::Command::MoveTasks`], which marks the
//! tasks. The planner's stage `moves` then starts each move in its turn. The returned value is also
//! the plan that users see.
//!
//! The scheduler's own order decides what is better: first the spread of each service over its
//! preferences and nodes, then the number of tasks on each node. Each move is a strict improvement
//! so that repeated rebalances converge. One rebalance moves no task twice, and it does not
//! use room that its own moves give back. It chooses only nodes that pass all filters, and leaves
//! the tasks that belong at the home of their project.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use muster_types::{
    id::{NodeId, ServiceId, TaskId},
    node::{Availability, NodeState},
    rollout::UpdateOrder,
    service::Service,
    task::{Slot, Task, Template},
    task_state::{DesiredState, TaskState},
    time::Timestamp,
    version::Version,
};

use super::{
    predecessor::cannot_run_twice,
    rollout,
    schedule::{MoveGain, Placer},
};
use crate::{cluster::liveness::Liveness, command::Move, state::State, volumes::homes};

/// Maximum number of moves in one rebalance. Each of them starts a task on another node. Further
/// moves need another request.
pub const MOVES_MAX: usize = 500;
/// Maximum number of simultaneous moves in an automatic rebalance. Moved tasks have to be ready
/// before more tasks move.
pub const MOVES_AUTO_MAX: usize = 4;
/// Minimum time since a node came or went before tasks move automatically.
const QUIET_MIN: Duration = Duration::from_secs(10);
/// Maximum number of nodes examined in one rebalance. Each costs the leader some hundred
/// nanoseconds. This is enough for 20,000 services in a cluster of 100 nodes. In a larger cluster,
/// tasks that are not examined stay where they are.
const NODE_CHECKS_MAX: usize = 2_000_000;

/// Result of a rebalance: its moves, and the reasons why there are not more.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rebalance {
    /// In the order in which they are made. Empty while the rebalance is held.
    pub moves: Vec<Relocation>,
    /// Services with a task that would be better placed elsewhere but stays.
    pub staying: Vec<(ServiceId, StayReason)>,
    pub held: Option<HoldReason>,
    /// The search reached a limit.
    pub is_cut: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Relocation {
    pub service: ServiceId,
    pub slot: Slot,
    pub task: TaskId,
    pub version: Version,
    pub from: NodeId,
    pub to: NodeId,
}

/// Reason why the tasks of a service do not move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum StayReason {
    #[error(
        "its tasks cannot run twice at once (host port, writable volume, or a stop in isolation), so a move would \
         interrupt them"
    )]
    CannotRunTwice,
    #[error("its update order is stop-first, so a move would interrupt its tasks")]
    StopFirst,
    #[error(
        "its tasks stay with a pinned volume, which `muster volume move` takes to another node"
    )]
    Volume,
    #[error("its rollout is under way or paused")]
    Rollout,
    #[error("some of its tasks are moving already")]
    Moving,
    #[error("not all of its tasks are ready")]
    NotReady,
}

/// Reason why no task moves at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HoldReason {
    /// These nodes are down, or this leader has not seen them yet. Drained nodes are
    /// excluded.
    NodesAway(BTreeSet<NodeId>),
    /// Automatic rebalance only: a node came or went too recently.
    Quiet { until: Timestamp },
    /// Automatic rebalance only: moved tasks have to be ready before more tasks move.
    Moving,
}

impl fmt::Display for HoldReason {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HoldReason::NodesAway(nodes) => write!(
                out,
                "{} of the nodes are down or have not reported yet; drain or remove those that will not return",
                nodes.len()
            ),
            HoldReason::Quiet { until } => write!(
                out,
                "nodes have come or gone recently; tasks do not move before {until}"
            ),
            HoldReason::Moving => out.write_str("tasks are moving already"),
        }
    }
}

impl Relocation {
    #[must_use]
    pub fn as_move(&self) -> Move {
        Move {
            task: self.task,
            version: self.version,
            to: self.to,
        }
    }
}

/// Returns at most `moves_max` moves.
#[must_use]
pub fn rebalance(
    state: &State,
    liveness: &Liveness,
    now: Timestamp,
    moves_max: usize,
) -> Rebalance {
    let away: BTreeSet<NodeId> = state
        .nodes()
        .filter(|node| {
            node.spec.availability != Availability::Drain
                && liveness.of(node.id) != NodeState::Ready
        })
        .map(|node| node.id)
        .collect();
    if !away.is_empty() {
        return Rebalance {
            held: Some(HoldReason::NodesAway(away)),
            ..Rebalance::default()
        };
    }
    let mut search = MoveSearch {
        placer: Placer::new(state, liveness, now),
        nodes: state
            .nodes()
            .filter(|node| node.spec.availability == Availability::Active)
            .map(|node| node.id)
            .collect(),
        moves_max: moves_max.min(MOVES_MAX),
        checks: 0,
        found: Rebalance::default(),
    };
    let services: Vec<RebalanceCandidate<'_>> = state
        .services()
        .filter_map(|service| RebalanceCandidate::of(state, service))
        .collect();
    let (mut movable, barred): (Vec<_>, Vec<_>) = services
        .into_iter()
        .partition(|candidate| candidate.bar.is_none());
    for gain in [MoveGain::Spread, MoveGain::Load] {
        for candidate in &mut movable {
            search.improve(candidate, gain);
        }
    }
    for candidate in &barred {
        if let Some(bar) = candidate.bar
            && search.better(candidate, MoveGain::Load).is_some()
        {
            search.found.staying.push((candidate.service.id, bar));
        }
    }
    search.found
}

/// Returns the moves of all rebalances that are in progress.
#[must_use]
pub fn under_way(state: &State) -> Vec<Relocation> {
    let relocation = |task: &Task| {
        let to = task.moves_to.filter(|_| task.is_active())?;
        let from = task.node_id?;
        Some(Relocation {
            service: task.service_id,
            slot: task.slot,
            task: task.id,
            version: task.version,
            from,
            to,
        })
    };
    state.moving_tasks().filter_map(relocation).collect()
}

/// Returns the moves that the leader makes by itself, if this is enabled. It moves a few tasks at a
/// time and waits until they have moved. `nodes_changed` is the time when a node last came or went
/// so that an unstable node attracts no tasks. A task of another service that finds no node does
/// not delay the moves. A task of the same service does ([`StayReason::NotReady`]).
#[must_use]
pub fn automatic(
    state: &State,
    liveness: &Liveness,
    now: Timestamp,
    nodes_changed: Timestamp,
) -> Rebalance {
    if !state
        .cluster()
        .is_some_and(|cluster| cluster.spec.auto_rebalance)
    {
        return Rebalance::default();
    }
    let held = |why| Rebalance {
        held: Some(why),
        ..Rebalance::default()
    };
    if now < nodes_changed + QUIET_MIN {
        return held(HoldReason::Quiet {
            until: nodes_changed + QUIET_MIN,
        });
    }
    if !under_way(state).is_empty() {
        return held(HoldReason::Moving);
    }
    rebalance(state, liveness, now, MOVES_AUTO_MAX)
}

/// A replicated service and the nodes on which its tasks serve.
struct RebalanceCandidate<'a> {
    service: &'a Service,
    bar: Option<StayReason>,
    /// Tasks that were not moved yet, by node.
    tasks: BTreeMap<NodeId, Vec<&'a Task>>,
    /// Number of all tasks by node. Moved tasks count at their destination.
    counts: BTreeMap<NodeId, usize>,
}

impl<'a> RebalanceCandidate<'a> {
    fn of(state: &'a State, service: &'a Service) -> Option<Self> {
        // A job's task would start from the beginning elsewhere.
        if service.spec.mode.is_global() || service.spec.mode.is_job() {
            return None;
        }
        let mut tasks: BTreeMap<NodeId, Vec<&Task>> = BTreeMap::new();
        let current = || {
            state
                .tasks_of_service(service.id)
                .filter(|task| task.desired <= DesiredState::Running)
        };
        for task in current().filter(|task| task.status.state == TaskState::Running) {
            let node = task.node_id.and_then(|node| state.node(node));
            match node.map(|node| (node.id, node.spec.availability)) {
                Some((id, Availability::Active | Availability::Pause)) => {
                    tasks.entry(id).or_default().push(task)
                }
                // The task leaves its node anyway.
                Some((_, Availability::Drain)) | None => {}
            }
        }
        let is_pinned = current().any(|task| crate::volumes::is_pinned(state, task));
        let bar = if is_pinned {
            Some(StayReason::Volume)
        } else {
            bar(service, current())
        };
        let counts = tasks
            .iter()
            .map(|(node, tasks)| (*node, tasks.len()))
            .collect();
        // Its move would be a failover.
        if let Some(primary) = crate::services::members::primary(state, service.id) {
            tasks
                .values_mut()
                .for_each(|tasks| tasks.retain(|task| task.id != primary.id));
        }
        // A project moves only as a whole.
        if !is_pinned {
            for tasks in tasks.values_mut() {
                tasks.retain(|task| !homes::belongs_at_home(state, service, task.slot));
            }
        }
        Some(Self {
            service,
            bar,
            tasks,
            counts,
        })
    }
}

/// Returns why the service's tasks, which are made from `template`, must not move. Moves do not run
/// beside a rollout, and they start the new task before the old one stops.
pub(super) fn stays(service: &Service, template: &Template) -> Option<StayReason> {
    if !service
        .rollout
        .as_deref()
        .is_none_or(crate::services::predicates::is_over)
    {
        return Some(StayReason::Rollout);
    }
    if cannot_run_twice(template) {
        return Some(StayReason::CannotRunTwice);
    }
    (rollout::config(service).order == UpdateOrder::StopFirst).then_some(StayReason::StopFirst)
}

fn bar<'a>(service: &Service, current: impl Iterator<Item = &'a Task>) -> Option<StayReason> {
    if let Some(bar) = stays(service, &service.template) {
        return Some(bar);
    }
    let mut seen = BTreeSet::new();
    let mut bar = None;
    for task in current {
        let is_ready = task.status.is_ready() && task.template_version == service.template_version;
        if task.moves_to.is_some() {
            return Some(StayReason::Moving);
        }
        if !is_ready || !seen.insert(task.slot) {
            bar = Some(StayReason::NotReady);
        }
    }
    bar
}

struct MoveSearch<'a> {
    placer: Placer<'a>,
    /// Nodes that take tasks.
    nodes: Vec<NodeId>,
    moves_max: usize,
    checks: usize,
    found: Rebalance,
}

impl<'a> MoveSearch<'a> {
    fn improve(&mut self, candidate: &mut RebalanceCandidate<'a>, gain: MoveGain) {
        while !self.found.is_cut
            && let Some((task, to)) = self.better(candidate, gain)
        {
            if self.found.moves.len() == self.moves_max {
                self.found.is_cut = true;
                return;
            }
            let Some(from) = task.node_id else { return };
            self.placer.relocate(task, to);
            self.found.moves.push(Relocation {
                service: candidate.service.id,
                slot: task.slot,
                task: task.id,
                version: task.version,
                from,
                to,
            });
            if let Some(tasks) = candidate.tasks.get_mut(&from) {
                tasks.retain(|other| other.id != task.id);
            }
            if let Some(count) = candidate.counts.get_mut(&from) {
                *count -= 1;
            }
            *candidate.counts.entry(to).or_default() += 1;
        }
    }

    /// Returns the first task that is better placed elsewhere, starting with the fullest node.
    /// Tasks on one node are equivalent. The highest slot goes first.
    fn better(
        &mut self,
        candidate: &RebalanceCandidate<'a>,
        gain: MoveGain,
    ) -> Option<(&'a Task, NodeId)> {
        if !self.may_improve(candidate, gain) {
            return None;
        }
        self.checks += self.nodes.len();
        if self.checks > NODE_CHECKS_MAX {
            self.found.is_cut = true;
            return None;
        }
        let mut nodes: Vec<NodeId> = candidate
            .tasks
            .iter()
            .filter(|(_, tasks)| !tasks.is_empty())
            .map(|(node, _)| *node)
            .collect();
        nodes.sort_by_key(|node| {
            let of_service = candidate.counts.get(node).copied().unwrap_or_default();
            (Reverse((of_service, self.placer.active_on(*node))), *node)
        });
        nodes.into_iter().find_map(|node| {
            let task = candidate
                .tasks
                .get(&node)?
                .iter()
                .copied()
                .max_by_key(|task| (task.slot, task.id))?;
            self.placer
                .better_for(candidate.service, task, gain)
                .map(|to| (task, to))
        })
    }

    /// Returns false if no task can be better placed. This cheap check avoids a ranking for most
    /// services of a balanced cluster.
    fn may_improve(&mut self, candidate: &RebalanceCandidate<'_>, gain: MoveGain) -> bool {
        let template = &candidate.service.template;
        let is_spread_out = candidate.counts.values().all(|count| *count <= 1);
        if !template.spec.placement.preferences.is_empty() || !is_spread_out {
            return true;
        }
        match gain {
            MoveGain::Spread => false,
            MoveGain::Load => {
                let least = self
                    .nodes
                    .iter()
                    .map(|node| self.placer.active_on(*node))
                    .min();
                let mut own = candidate
                    .tasks
                    .iter()
                    .filter(|(_, tasks)| !tasks.is_empty())
                    .map(|(node, _)| *node);
                least.is_some_and(|least| own.any(|node| self.placer.active_on(node) > least + 1))
            }
        }
    }
}
