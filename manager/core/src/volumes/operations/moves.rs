//! Decides which volumes move together, which node takes them, and which move a drain makes next.
//!
//! [`check_beginning`] guards the beginning of every kind of operation. It reads only replicated state, so `apply`
//! can repeat the check that the leader has made.
//!
//! Invariants:
//! - The volumes that one slot mounts on one node move together.
//! - A drain moves the volumes of a project's home together or not at all. Those of another stack's home part only if
//!   no node takes them all.
//! - A target must take the volumes together with all their tasks.
//! - Drains begin a move only while no other move is active.

mod slots;

use std::{collections::BTreeSet, time::Duration};

use muster_types::{
    id::{NodeId, OperationId},
    node::{Availability, NodeState},
    progress::ProgressState,
    runs::ServiceRole,
    service::Service,
    show,
    task::Task,
    task_state::{DesiredState, TaskState},
    volume::{Pinning, Volume},
    waiting::{FilterFailure, VolumeObstacle},
};

use self::slots::slots;
use super::backups;
use crate::{
    cluster::liveness::ClusterView,
    plan::{IdSource, schedule, schedule::Placer},
    rejection::OperationError,
    services::{constraints, members, progress},
    state::{
        OperationFailure, OperationKind, OperationSpec, OperationStep, State, VolumeOperation,
    },
    volumes,
    volumes::{
        homes::{self, Application},
        node_name,
        operation_tasks::tasks_with,
        standbys,
    },
};

/// Delay before a drain tries a node again. It doubles with each failure, up to about an hour.
const RETRY_DELAY: Duration = Duration::from_secs(30);
const RETRY_DOUBLINGS_MAX: usize = 7;
/// Maximum wait for a moved task before a drain stops the next one of its service.
const START_TIMEOUT: Duration = Duration::from_mins(5);
/// Number of failed moves that may stop a volume's tasks before its drain gives up.
const OUTAGES_MAX: usize = 2;
/// Maximum number of operations in progress. Each has a process on one or two hosts.
const ACTIVE_MAX: usize = 64;
/// Maximum number of nodes that an error explains.
const REASONS_MAX: usize = 4;

/// Volumes that must be on one node, because slots mount several of them.
#[derive(Debug)]
pub struct VolumeGroup<'a> {
    /// The requested volume comes first.
    pub names: Vec<String>,
    services: Vec<&'a Service>,
}

impl<'a> VolumeGroup<'a> {
    /// Returns the group of the volume `name`. Volumes that are on another node are left out.
    #[must_use]
    pub fn of(state: &'a State, name: &str) -> Self {
        Self::of_all(state, vec![name.to_owned()])
    }

    /// Returns one group with all these volumes. It adds only volumes on the node of the first.
    #[must_use]
    pub fn of_all(state: &'a State, names: Vec<String>) -> Self {
        let node_of = |name: &str| state.volumes().get(name).and_then(|volume| volume.node);
        let node = names.first().and_then(|name| node_of(name));
        let mut slots = slots(state);
        let mut group = Self {
            names,
            services: Vec::new(),
        };
        while let Some(index) = slots
            .iter()
            .position(|(_, names)| names.iter().any(|name| group.names.contains(name)))
        {
            let (service, names) = slots.swap_remove(index);
            group.services.push(service);
            for name in names {
                if node.is_some() && node_of(&name) == node && !group.names.contains(&name) {
                    group.names.push(name);
                }
            }
        }
        group
    }

    fn name(&self) -> String {
        self.names.first().cloned().unwrap_or_default()
    }

    /// Returns whether the constraints of all services with these volumes allow the node.
    #[must_use]
    pub fn suits(&self, state: &State, node: NodeId) -> bool {
        state.node(node).is_some_and(|node| {
            let mut services = self.services.iter();
            services.all(|service| constraints::check(&service.template, node).is_ok())
        })
    }

    /// Returns the newest task of each slot that should run with the volumes.
    pub fn tasks(&self, state: &'a State) -> Vec<&'a Task> {
        let mut tasks: Vec<&Task> = self
            .services
            .iter()
            .flat_map(|service| state.tasks_of_service(service.id))
            .filter(|task| {
                task.desired <= DesiredState::Running && task.status.state != TaskState::Complete
            })
            .filter(|task| {
                volumes::of_task(state, task)
                    .any(|mounted| self.names.iter().any(|name| *name == mounted.name))
            })
            .collect();
        tasks.sort_by_key(|task| {
            (
                task.service_id,
                task.slot,
                std::cmp::Reverse(task.created_at),
                task.id,
            )
        });
        tasks.dedup_by_key(|task| (task.service_id, task.slot));
        tasks
    }

    /// Checks that the node takes the volumes, and all their tasks together.
    pub fn check_target(&self, view: ClusterView<'_>, node: NodeId) -> Result<(), OperationError> {
        self.check_not_held()?;
        self.fits(view, node)
            .map_err(|failure| OperationError::Unsuitable {
                name: self.name(),
                reason: describe_failure(view.state, node, &failure),
            })
    }

    /// Rejects the move if Docker Swarm still runs one of the services. Swarm would go on with the data that stays
    /// behind, even if none of its containers runs now.
    fn check_not_held(&self) -> Result<(), OperationError> {
        let held = self
            .services
            .iter()
            .find(|service| service.spec.role == ServiceRole::Held);
        let Some(held) = held else {
            return Ok(());
        };
        Err(OperationError::Unsuitable {
            name: self.name(),
            reason: format!(
                "service {} uses it in Docker Swarm until `muster import switch`",
                held.spec.name
            ),
        })
    }

    /// Checks that the node is ready and active, suits each service, and has room for all tasks.
    fn fits(&self, view: ClusterView<'_>, node: NodeId) -> Result<(), FilterFailure> {
        let ClusterView {
            state,
            liveness,
            now,
        } = view;
        let target = state.node(node).ok_or(FilterFailure::NodeDown)?;
        match (liveness.of(node), target.spec.availability) {
            (NodeState::Down, _) => return Err(FilterFailure::NodeDown),
            (NodeState::Unknown, _) => return Err(FilterFailure::NodeUnknown),
            (NodeState::Ready, Availability::Pause) => return Err(FilterFailure::NodePaused),
            (NodeState::Ready, Availability::Drain) => return Err(FilterFailure::NodeDrained),
            (NodeState::Ready, Availability::Active) => {}
        }
        for service in &self.services {
            schedule::eligible(state, liveness, service, target)?;
        }
        let mut placer = Placer::new(state, liveness, now);
        for task in self
            .tasks(state)
            .into_iter()
            .filter(|task| task.node_id != Some(node))
        {
            placer.reserve(task, node)?;
        }
        Ok(())
    }

    /// Returns the other nodes that take the volumes, the best first: one that has the slots' other volumes, then
    /// the node of their standby, then one with few tasks of the same services, then one with few tasks.
    pub fn targets(&self, view: ClusterView<'_>) -> Result<Vec<NodeId>, OperationError> {
        self.check_not_held()?;
        let state = view.state;
        let name = self.name();
        let source = state.volumes().get(&name).and_then(|volume| volume.node);
        let mut fitting = Vec::new();
        let mut reasons = Vec::new();
        for node in state
            .nodes()
            .map(|node| node.id)
            .filter(|node| Some(*node) != source)
        {
            match self.fits(view, node) {
                Ok(()) => fitting.push(node),
                Err(failure) => reasons.push(describe_failure(state, node, &failure)),
            }
        }
        if fitting.is_empty() {
            let reasons = if reasons.is_empty() {
                "there is no other node".to_owned()
            } else {
                show::listed(&reasons, REASONS_MAX)
            };
            return Err(OperationError::NoTarget { name, reasons });
        }
        let related = slots(state)
            .into_iter()
            .filter(|(_, names)| names.iter().any(|name| self.names.contains(name)));
        let related_nodes: BTreeSet<NodeId> = related
            .flat_map(|(_, names)| names)
            .filter_map(|name| state.volumes().get(&name)?.node)
            .collect();
        let standby_node = state.standbys().of_volume(&name).map(|row| row.node);
        fitting.sort_by_cached_key(|node| {
            let active = || state.tasks_of_node(*node).filter(|task| task.is_active());
            let siblings = active().filter(|task| {
                self.services
                    .iter()
                    .any(|service| service.id == task.service_id)
            });
            (
                !related_nodes.contains(node),
                Some(*node) != standby_node,
                siblings.count(),
                active().count(),
                *node,
            )
        });
        Ok(fitting)
    }
}

fn describe_failure(state: &State, node: NodeId, failure: &FilterFailure) -> String {
    format!(
        "node {} {}",
        node_name(state, node),
        failure.describe_for(1)
    )
}

/// Checks everything about the beginning of an operation that the replicated state knows.
pub fn check_beginning(state: &State, spec: &OperationSpec) -> Result<(), OperationError> {
    let operations = state.operations();
    if let Some(store) = spec
        .store()
        .filter(|store| !operations.stores.contains_key(*store))
    {
        return Err(OperationError::NoStore(store.to_owned()));
    }
    if let Some(store) = spec
        .store()
        .filter(|store| !spec.reads_store() && operations.is_read_only(store))
    {
        return Err(OperationError::ReadOnly(store.to_owned()));
    }
    // Backups of volumes wait for that of the state.
    if !spec.volumes.is_empty() && operations.active.len() >= ACTIVE_MAX {
        return Err(OperationError::TooMany(ACTIVE_MAX));
    }
    let is_repeated = spec.volumes.is_empty()
        && backups::subjects(spec)
            .first()
            .is_none_or(|subject| backups::in_progress(state, subject).is_some());
    if is_repeated || operations.get(spec.id).is_some() {
        return Err(OperationError::Stale);
    }
    for name in &spec.volumes {
        // A restore is urgent, and cancels other operations.
        if let Some(running) = operations
            .of_volume(name)
            .filter(|running| !spec.is_restore() || running.spec.is_restore())
        {
            return Err(OperationError::Busy {
                name: name.clone(),
                operation: running.spec.noun().to_owned(),
            });
        }
        if !spec.reads_store() {
            check_source(state, spec, name)?;
        }
        if let Some(to) = spec.target() {
            check_storage(state, name, to, !spec.is_restore())?;
        }
    }
    Ok(())
}

/// Checks that moving or restoring host storage to the node `to` takes no files from another volume.
pub fn check_storage(
    state: &State,
    name: &str,
    to: NodeId,
    is_move: bool,
) -> Result<(), OperationError> {
    let Some(storage) = volumes::host_storage::of(state, name) else {
        return Ok(());
    };
    let from = state.volumes().get(name).and_then(|volume| volume.node);
    let sharing_error = |node, other: &str, advice: &str| {
        Err(OperationError::Obstructed(format!(
            "volume {name} would share its files with volume {other} on node {}; {advice}",
            node_name(state, node)
        )))
    };
    let overlapping_on = |node| volumes::host_storage::overlapping(state, name, &storage, node);
    if is_move
        && let Some(from) = from
        && let Some(other) = overlapping_on(from).next()
    {
        return Err(OperationError::Obstructed(format!(
            "volume {name} shares its files with volume {0}, and cannot move; mount paths that do \
             not contain each other, keep both on node {1}, or unpin an unused one with \
             `muster volume rm {0}`",
            other.name,
            node_name(state, from)
        )));
    }
    let mut contained = overlapping_on(to).filter(|other| {
        other
            .storage
            .as_ref()
            .is_some_and(|other_storage| storage.contains(other_storage))
    });
    let is_used = |other: &Volume| {
        tasks_with(state, to, std::slice::from_ref(&other.name))
            .next()
            .is_some()
    };
    match contained.find(|other| from != Some(to) || is_used(other)) {
        Some(other) if from == Some(to) => {
            sharing_error(to, &other.name, "stop the services of that one first")
        }
        Some(other) => sharing_error(to, &other.name, "choose another node"),
        None => Ok(()),
    }
}

/// Checks that the operation can read the volume's data, and that it can stop the volume's tasks if it has to.
fn check_source(state: &State, spec: &OperationSpec, name: &str) -> Result<(), OperationError> {
    let volume_state = state.volumes();
    let owned_name = name.to_owned();
    let volume = volume_state
        .get(name)
        .ok_or_else(|| OperationError::NotPinned(owned_name.clone()))?;
    let Some(id) = volume.node else {
        return Err(OperationError::NoData(owned_name));
    };
    if !volume.content.has_data() && spec.target().is_none() {
        return Err(OperationError::NoData(owned_name));
    }
    let node = volume
        .node_hostname
        .clone()
        .unwrap_or_else(|| node_name(state, id));
    let obstructed =
        |obstacle: VolumeObstacle| Err(OperationError::Obstructed(obstacle.describe(name)));
    let Some(source) = state.node(id) else {
        return obstructed(VolumeObstacle::NodeRemoved { node });
    };
    if volume_state.is_unconfirmed() {
        return obstructed(VolumeObstacle::Unconfirmed);
    }
    if let Some(obstacle) = volumes::unknown_generation(state, volume) {
        return obstructed(obstacle);
    }
    if volume_state.is_missing(volume) {
        return obstructed(VolumeObstacle::Missing { node });
    }
    if volume_state.is_contested(volume) {
        let nodes = volume_state
            .copies(name)
            .map(|(node, _)| node_name(state, node))
            .collect();
        return obstructed(VolumeObstacle::Copies { nodes });
    }
    if let Some(obstacle) = volumes::unreported::obstacle(state, name) {
        return obstructed(obstacle);
    }
    if !spec.steps().contains(&OperationStep::Stop) {
        return Ok(());
    }
    if spec.target() == Some(id) {
        return Err(OperationError::AlreadyThere {
            name: owned_name,
            node,
        });
    }
    let mut tasks = [id]
        .into_iter()
        .chain(spec.target())
        .flat_map(|node| state.tasks_of_node(node));
    let writes_local_copy = |task: &&Task| {
        task.holds_resources()
            && volumes::of_task(state, task).any(|mounted| {
                mounted.name == name
                    && mounted.pinning == Pinning::Never
                    && !mounted.mount.read_only
            })
    };
    if let Some(task) = tasks.find(writes_local_copy) {
        return Err(OperationError::UsedPerNode {
            name: owned_name,
            task: task.name(),
        });
    }
    if source.spec.availability == Availability::Drain
        && !state.operations().evacuates(id)
        && tasks_with(state, id, &spec.volumes).any(Task::is_active)
    {
        return Err(OperationError::Drained(node));
    }
    Ok(())
}

/// Returns the volumes that a drain has yet to move.
pub fn draining(state: &State, node: NodeId) -> impl Iterator<Item = &str> {
    let pinned = state
        .operations()
        .evacuates(node)
        .then(|| state.volumes().pinned());
    pinned
        .into_iter()
        .flatten()
        .filter(move |volume| volume.node == Some(node))
        // Nothing else depends on the pin of a path that no service mounts.
        .filter(move |volume| volume.storage.is_none() || pins_any_service(state, volume))
        .map(|volume| volume.name.as_str())
}

/// Returns whether the volume keeps some service on its node.
fn pins_any_service(state: &State, volume: &Volume) -> bool {
    state
        .services()
        .flat_map(|service| volumes::of_service(state, service))
        .any(|mounted| mounted.name == volume.name && mounted.pinning != Pinning::Never)
}

/// Returns the next move of all drains. They make one at a time, so no two count on the same room.
pub fn next_of_drains(view: ClusterView<'_>, ids: &mut dyn IdSource) -> Option<OperationSpec> {
    let state = view.state;
    if state
        .operations()
        .active
        .iter()
        .any(|operation| matches!(operation.spec.kind, OperationKind::Move { .. }))
    {
        return None;
    }
    let nodes = state.operations().drains.keys().copied();
    let mut waiting = nodes
        .filter(|node| {
            view.liveness.of(*node) == NodeState::Ready
                && !view.liveness.shutting_down().contains(node)
        })
        .flat_map(|node| draining(state, node).map(move |name| (node, name)));
    let spec = waiting.find_map(|(node, name)| drain_move(view, node, name).ok())?;
    Some(OperationSpec {
        id: OperationId::from_bits(ids.task_id().bits()),
        ..spec
    })
}

/// Returns whether the task is new and does not run yet, and has no volume left on the drained node.
fn is_starting_elsewhere(view: ClusterView<'_>, task: &Task, drained: NodeId) -> bool {
    let state = view.state;
    task.is_active()
        && task.status.state != TaskState::Running
        && view.now < task.created_at + START_TIMEOUT
        && !volumes::of_task(state, task)
            .filter_map(|mounted| state.volumes().get(&mounted.name))
            .any(|volume| volume.node == Some(drained))
}

/// Returns the volumes that leave the drained node with this one. If they belong at the home of a stack, it also
/// returns all nodes, the best new home first. If they have a standby whose node takes them all, that node is the best.
fn drained_group<'a>(
    view: ClusterView<'a>,
    node: NodeId,
    name: &str,
) -> (VolumeGroup<'a>, Vec<NodeId>) {
    let state = view.state;
    let (group, mut preferred) = group_of_home(view, node, name);
    let mut names = group.names.iter();
    let standby = names.find_map(|name| state.standbys().of_volume(name));
    if let Some(standby) = standby.filter(|standby| standby.primary == node) {
        let mut names = group.names.clone();
        for other in standbys::moving_together(state, standby) {
            if !names.contains(&other) {
                names.push(other);
            }
        }
        let whole = VolumeGroup::of_all(state, names);
        if whole.check_target(view, standby.node).is_ok() {
            preferred.insert(0, standby.node);
            return (whole, preferred);
        }
    }
    (group, preferred)
}

/// Like [`drained_group`], without regard to a standby.
fn group_of_home<'a>(
    view: ClusterView<'a>,
    node: NodeId,
    name: &str,
) -> (VolumeGroup<'a>, Vec<NodeId>) {
    let state = view.state;
    let group = VolumeGroup::of(state, name);
    let application = group
        .services
        .iter()
        .filter_map(|service| homes::stack_of(state, service))
        .map(|stack| Application::of(state, stack))
        .find(|application| application.volumes(state).contains_key(name));
    let Some(application) = application else {
        return (group, Vec::new());
    };
    let preferred = schedule::home::successors(view, &application, node);
    let mut names = vec![name.to_owned()];
    for (other, other_node) in application.volumes(state) {
        if other_node == node && other != name {
            names.push(other);
        }
    }
    let whole = VolumeGroup::of_all(state, names);
    if homes::is_project(application.stack) || whole.targets(view).is_ok() {
        (whole, preferred)
    } else {
        (group, preferred)
    }
}

/// Returns the move of a volume of a drained node, or why it does not begin now.
fn drain_move(
    view: ClusterView<'_>,
    node: NodeId,
    name: &str,
) -> Result<OperationSpec, (ProgressState, String)> {
    let state = view.state;
    let stuck = |error: OperationError| (ProgressState::Stuck, error.to_string());
    if view.liveness.of(node) == NodeState::Down {
        let obstacle = VolumeObstacle::Node {
            node: node_name(state, node),
            rejection: FilterFailure::NodeDown,
        };
        return Err((ProgressState::Stuck, obstacle.describe(name)));
    }
    let since = state
        .operations()
        .drains
        .get(&node)
        .map(|drain| drain.since);
    let is_attempt = |operation: &&VolumeOperation| {
        operation.spec.target().is_some()
            && operation.spec.has_volume(name)
            && Some(operation.started_at) >= since
    };
    let failed: Vec<_> = state
        .operations()
        .newest_first()
        .filter(is_attempt)
        .filter_map(|operation| Some((operation, operation.failure.as_ref()?)))
        .collect();
    let (group, preferred) = drained_group(view, node, name);
    let failures_at = |to: NodeId| {
        failed
            .iter()
            .filter(|(operation, _)| operation.spec.target() == Some(to))
            .count()
    };
    let mut targets = group.targets(view).map_err(|error| {
        let mut reason = format!("{error}, or leave the volumes there with \
             `muster node update --availability drain --keep-volumes NODE`");
        if group.names.len() > VolumeGroup::of(state, name).names.len() {
            reason.push_str(
                "; a drain moves the volumes of a project together, and `muster volume move` separates them",
            );
        }
        (ProgressState::Stuck, reason)
    })?;
    targets.sort_by_cached_key(|to| {
        let rank = preferred.iter().position(|node| node == to);
        rank.unwrap_or(usize::MAX)
    });
    let to = targets
        .into_iter()
        .min_by_key(|to| failures_at(*to))
        .unwrap_or(node);
    if let Some((last, failure)) = failed.first() {
        let delay = failures_at(to)
            .checked_sub(1)
            .map(|doublings| RETRY_DELAY * (1 << doublings.min(RETRY_DOUBLINGS_MAX)));
        if **failure == OperationFailure::Cancelled {
            return Err((
                ProgressState::Stuck,
                "its move was cancelled; repeat the drain to continue".to_owned(),
            ));
        }
        let outages = failed
            .iter()
            .filter(|(operation, _)| operation.stopped.is_some())
            .count();
        if outages >= OUTAGES_MAX {
            return Err((
                ProgressState::Stuck,
                format!("its move failed: {failure}; repeat the drain to continue"),
            ));
        }
        if delay.is_some_and(|delay| view.now < last.step_at + delay) {
            return Err((ProgressState::Stuck, format!("its move failed: {failure}")));
        }
    }
    let stopped: Vec<_> = tasks_with(state, node, &group.names).collect();
    members::check_stop(state, Some(view), &stopped).map_err(|exceeded| {
        let down = view.liveness.all_down().map(|(node, _)| node).collect();
        progress::task::of_budget(state, &down, &exceeded)
    })?;
    let mut tasks = group
        .services
        .iter()
        .flat_map(|service| state.tasks_of_service(service.id));
    if let Some(task) = tasks.find(|task| is_starting_elsewhere(view, task, node)) {
        return Err((
            ProgressState::Waiting,
            format!("waits until {} runs", task.name()),
        ));
    }
    let kind = OperationKind::Move { to, is_drain: true };
    let spec = OperationSpec {
        id: OperationId::from_bits(0),
        volumes: group.names,
        kind,
        bytes_per_second: 0,
    };
    check_beginning(state, &spec).map_err(stuck)?;
    Ok(spec)
}

/// Returns what a volume of a drained node does or waits for.
#[must_use]
pub fn drain_progress(view: ClusterView<'_>, node: NodeId, name: &str) -> (ProgressState, String) {
    let Some(running) = view.state.operations().of_volume(name) else {
        return drain_move(view, node, name).err().unwrap_or((
            ProgressState::Underway,
            "waits for its turn to move".to_owned(),
        ));
    };
    let Some(to) = running.spec.target() else {
        return (
            ProgressState::Waiting,
            format!("waits for its {}", running.spec.noun()),
        );
    };
    if let Err(exceeded) = members::check_next_step(view.state, Some(view), running) {
        return (ProgressState::Waiting, exceeded.to_string());
    }
    let copied = match running.total_bytes {
        0 => String::new(),
        total => format!(
            ", {} of {}",
            show::bytes(running.done_bytes),
            show::bytes(total)
        ),
    };
    (
        ProgressState::Waiting,
        format!("moving to node {}{copied}", node_name(view.state, to)),
    )
}

/// Returns the first reasons why volumes cannot leave a drained node.
#[must_use]
pub fn stuck(view: ClusterView<'_>, node: NodeId) -> Vec<String> {
    let progress = draining(view.state, node).map(|name| drain_progress(view, node, name));
    progress
        .filter(|(state, _)| *state == ProgressState::Stuck)
        .map(|(_, reason)| reason)
        .take(REASONS_MAX)
        .collect()
}
