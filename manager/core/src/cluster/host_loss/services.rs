//! Compares the tasks of each service before and after one loss.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use muster_types::{
    id::{NodeId, ServiceId},
    isolation::OnIsolation,
    mount::MountSource,
    node::{Node, NodeDescription},
    observation::NodeObservation,
    pin::ImagePin,
    placement::{Comparison, Constraint, NodeField},
    restart::RestartCondition,
    service::{MAY_STOP_LABEL, Service},
    stack::owner,
    task::Task,
    volume::Pinning,
    waiting::WaitingOn,
};

use super::{
    LossCause, LossEffect, LossQuery, LossSubject, Outcome, StandbyLoss, effect::lacks_resources,
};
use crate::{
    cluster::liveness::ClusterView,
    images,
    preview::Simulation,
    services::{
        constraints::field,
        members, memory,
        predicates::has_started,
        progress::{Down, task::is_serving},
    },
    stacks::dependencies::Dependencies,
    state::State,
    volumes,
};

/// Number of tasks whose comparison costs as much as a planned slot.
const TASKS_PER_SLOT: usize = 8;

struct LossComparison<'a> {
    before: ClusterView<'a>,
    query: &'a LossQuery,
    lost: &'a BTreeSet<NodeId>,
    standbys: &'a StandbyLoss<'a>,
    /// Includes the lost nodes.
    down: Down,
    /// Nodes that fail their probes, each with a remaining node that probes it.
    unreachable: BTreeMap<NodeId, NodeId>,
    /// `None` without a quorum.
    after: Option<State>,
    /// Services whose image some node lacks.
    restricted: BTreeSet<ServiceId>,
}

/// Returns `None` if the budget does not suffice.
pub(super) fn effects(
    before: ClusterView<'_>,
    query: &LossQuery,
    lost: &BTreeSet<NodeId>,
    standbys: &StandbyLoss<'_>,
    has_quorum: bool,
    budget: &mut usize,
) -> Option<Vec<LossEffect>> {
    let state = before.state;
    *budget = budget.checked_sub(state.tasks().count() / TASKS_PER_SLOT)?;
    let waiting = state
        .tasks_without_node()
        .filter(|task| home(state, task).is_some_and(|node| lost.contains(&node)));
    let tasks = lost
        .iter()
        .flat_map(|node| state.tasks_of_node(*node))
        .chain(waiting);
    let hit: BTreeSet<_> = tasks
        .filter(|task| task.is_active())
        .map(|task| task.service_id)
        .collect();
    let down: Down = before
        .liveness
        .all_down()
        .map(|(node, _)| node)
        .chain(lost.iter().copied())
        .collect();
    let unreachable = state
        .nodes()
        .filter(|node| !down.contains(&node.id))
        .flat_map(|node| {
            let seen = before.liveness.observation(node.id).into_iter();
            seen.flat_map(|seen| seen.unreachable.keys())
                .map(|peer| (*peer, node.id))
        });
    let mut loss = LossComparison {
        unreachable: unreachable.collect(),
        before,
        query,
        lost,
        standbys,
        down,
        after: None,
        restricted: BTreeSet::new(),
    };
    if has_quorum {
        let mut copy = state.clone();
        for service in hit.iter().filter_map(|id| state.service(*id)) {
            if let Some(restricted) = loss.on_nodes_with_image(service) {
                loss.restricted.insert(service.id);
                copy.put_service(restricted);
            }
        }
        let mut simulation = Simulation::new(copy, before.liveness, before.now);
        standbys.promote(&mut simulation, before.now);
        loss.after = Some(simulation.lose(lost, budget)?);
    }
    let mut verdicts = BTreeMap::new();
    let services = state
        .services()
        .filter(|service| !service.spec.mode.is_job());
    let effects = services.filter_map(|service| {
        let effect = match loss.stopped_from_afar(service) {
            Some(cause) => effect(
                service,
                Outcome::Stops,
                Some(cause),
                [loss.replicas(service), 0],
            ),
            None if hit.contains(&service.id) => loss.of_service(service, &mut verdicts)?,
            None => return None,
        };
        (effect.replicas[0] > 0).then_some((service.spec.name.as_str(), effect))
    });
    let mut effects = effects.collect();
    loss.add_dependents(&mut effects);
    Some(effects.into_values().collect())
}

pub(super) fn effect(
    service: &Service,
    outcome: Outcome,
    cause: Option<LossCause>,
    replicas: [u32; 2],
) -> LossEffect {
    let labels = &service.spec.labels;
    LossEffect {
        subject: LossSubject::Service(service.spec.name.clone()),
        stack: owner(labels).map(str::to_owned),
        outcome,
        cause,
        replicas,
        lacks_room: false,
        // An overload hits other services too.
        may_stop: outcome != Outcome::Overloads
            && labels
                .get(MAY_STOP_LABEL)
                .is_some_and(|value| value == "true"),
    }
}

/// Returns the task's node. During a backup or a move, a task has none, and waits for that of its volume.
fn home(state: &State, task: &Task) -> Option<NodeId> {
    task.node_id.or_else(|| {
        let mut pinned = volumes::of_task(state, task).filter(|one| one.pinning != Pinning::Never);
        pinned.find_map(|one| state.volumes().get(&one.name)?.node)
    })
}

fn slot_count<'t>(tasks: impl Iterator<Item = &'t Task>) -> u32 {
    let slots: BTreeSet<_> = tasks.map(|task| task.slot).collect();
    slots.len().try_into().unwrap_or(u32::MAX)
}

/// An outcome that the planner does not foresee.
type Doubt = (Outcome, LossCause);

impl<'a> LossComparison<'a> {
    fn is_lost(&self, task: &Task) -> bool {
        task.node_id.is_some_and(|node| self.lost.contains(&node))
    }

    /// Returns the slots that have a task on a node that is up.
    fn replicas(&self, service: &Service) -> u32 {
        let tasks = self.before.state.tasks_of_service(service.id);
        let is_up = |node| self.before.liveness.down_since(node).is_none();
        slot_count(tasks.filter(|task| {
            task.is_active()
                && !is_unplaceable(task)
                && home(self.before.state, task).is_some_and(is_up)
        }))
    }

    /// Returns `None` if that is unknown.
    fn gets_image(&self, service: &Service, node: NodeId) -> Option<bool> {
        let state = self.before.state;
        if is_simulated(state, node) || images::has_source(state, &self.down, &service.spec.task) {
            return Some(true);
        }
        let runs_it = |task: &Task| {
            task.service_id == service.id
                && task.template_version == service.template_version
                && task.is_active()
                && has_started(task)
        };
        // Otherwise a node without the image may pull it, or its rejection may be the last attempt.
        let pin = &service.spec.task.container.pin;
        let restart = &service.spec.task.restart;
        let is_skipped = matches!(pin, Some(ImagePin::LocalId(_) | ImagePin::Cluster(_)))
            && (restart.condition != RestartCondition::None
                || service.spec.task.has_compose_semantics)
            && restart.max_attempts.is_none();
        let queried = self
            .query
            .images
            .get(&(service.id, node))
            .copied()
            .filter(|has_it| *has_it || is_skipped);
        queried.or_else(|| state.tasks_of_node(node).any(runs_it).then_some(true))
    }

    /// A node rejects a task whose image it lacks, and the planner then tries the others.
    fn on_nodes_with_image(&self, service: &Service) -> Option<Service> {
        let all = (service.id, NodeId::from_bits(0))..=(service.id, NodeId::from_bits(u128::MAX));
        let queried = self.query.images.range(all).map(|((_, node), _)| *node);
        let lacking = queried.filter(|node| {
            !self.down.contains(node) && self.gets_image(service, *node) == Some(false)
        });
        let constraints: Vec<_> = lacking
            .map(|node| Constraint {
                field: NodeField::Id,
                comparison: Comparison::NotEqual,
                value: node.to_string(),
            })
            .collect();
        (!constraints.is_empty() && !service.spec.mode.is_global()).then(|| {
            let mut service = service.clone();
            Arc::make_mut(&mut service.template)
                .spec
                .placement
                .constraints
                .extend(constraints);
            service
        })
    }

    /// Returns what stops the service for its clients, wherever its tasks run.
    fn stopped_from_afar(&self, service: &Service) -> Option<LossCause> {
        if self.after.is_none() && service.spec.task.on_isolation == OnIsolation::Stop {
            return Some(LossCause::Isolation);
        }
        let frozen = &self.standbys.frozen_volumes;
        if !frozen.is_empty()
            && let Some(node) = volumes::of_service(self.before.state, service)
                .find_map(|mounted| frozen.get(&*mounted.name))
        {
            return Some(LossCause::Frozen(node.clone()));
        }
        // A node that lacks an address reports nothing, so only its subnets show whether it may have it.
        let may_have = |node: &Node, ip: IpAddr| {
            let mut subnets = node
                .description
                .iter()
                .flat_map(|host| &host.networking.subnets);
            matches!(ip, IpAddr::V4(ip) if subnets.any(|subnet| subnet.contains(ip)))
        };
        let is_lost = |ip: IpAddr| {
            let nodes = || self.before.state.nodes();
            match nodes().find(|node| field::ip(node) == Some(ip)) {
                Some(node) => self.lost.contains(&node.id),
                None => {
                    !ip.is_loopback()
                        && nodes().any(|node| self.lost.contains(&node.id) && may_have(node, ip))
                }
            }
        };
        let closed = service.ports.iter().find(|port| {
            let mut same = service
                .ports
                .iter()
                .filter(|other| other.target == port.target);
            port.host_ip.is_some() && same.all(|other| other.host_ip.is_some_and(is_lost))
        });
        closed.map(|port| LossCause::PortAddress(port.published))
    }

    /// `verdicts` keeps those about nodes for the next services.
    fn of_service(
        &self,
        service: &Service,
        verdicts: &mut BTreeMap<NodeId, Option<Doubt>>,
    ) -> Option<LossEffect> {
        let state = self.before.state;
        let later = self.after.as_ref().unwrap_or(state);
        // An ideal agent would also repair a task that has not been lost, and does not work.
        let is_kept = |task: &Task| {
            state
                .tasks_of_slot(service.id, task.slot)
                .any(|old| is_serving(old, &self.down) && !old.status.is_failing())
        };
        let is_replaced = |task: &Task| {
            state
                .tasks_of_slot(service.id, task.slot)
                .any(|old| old.is_active() && self.is_lost(old))
        };
        let serving = later
            .tasks_of_service(service.id)
            .filter(|task| is_serving(task, &self.down));
        let (kept, mut new): (Vec<_>, Vec<_>) = serving.partition(|task| is_kept(task));
        new.retain(|task| is_replaced(task));
        let before = self.replicas(service);
        let after = slot_count(kept.iter().chain(&new).copied());
        // A member that restarts without its files has no vote. Without a check, they are more likely a cache.
        let checks = &service.spec.task.container.checks;
        let has_check = checks.primary.is_some() || checks.ready.is_some();
        let voters = if before > 1 && has_check && self.left_data(later, &new).is_some() {
            slot_count(kept.iter().copied())
        } else {
            after
        };
        let (outcome, cause) = if after == 0 {
            (Outcome::Stops, self.obstacle(service))
        } else if (voters < after || after < before && may_have_members(later, service, &kept))
            && let worse @ (Outcome::Unknown | Outcome::Stops, _) = self.of_members(service, voters)
        {
            worse
        } else if service.spec.mode.is_global() {
            members::primary(state, service.id)?;
            self.of_members(service, after)
        } else if after < before && volumes::has_slot_volumes(state, service) {
            self.of_members(service, after)
        } else if after < before {
            (Outcome::Fewer, self.obstacle(service))
        } else {
            let outcome = if kept.is_empty() {
                Outcome::Restarts
            } else {
                Outcome::Continues
            };
            (
                outcome,
                self.left_data(later, &new).map(LossCause::OtherFiles),
            )
        };
        let targets: BTreeSet<_> = new.iter().filter_map(|task| task.node_id).collect();
        let lacks_room =
            matches!(&cause, Some(LossCause::Unplaced(waiting)) if lacks_resources(waiting));
        let doubts = targets.into_iter().flat_map(|node| {
            let of_node = verdicts
                .entry(node)
                .or_insert_with(|| self.memory_of(later, node).or_else(|| self.stall_on(node)))
                .clone();
            of_node.into_iter().chain(
                self.unverified(service, node)
                    .map(|cause| (Outcome::Unknown, cause)),
            )
        });
        let of_paths = new
            .iter()
            .chain(&kept)
            .find_map(|task| self.paths_to(task.node_id?));
        let (outcome, cause) = match of_paths
            .into_iter()
            .chain(
                doubts
                    .filter(|(worse, _)| *worse > outcome || cause != Some(LossCause::NoMajority)),
            )
            .filter(|(worse, _)| *worse >= outcome)
            .max_by_key(|(outcome, _)| *outcome)
        {
            Some((worse, cause)) => (worse, Some(cause)),
            None => (outcome, cause),
        };
        Some(LossEffect {
            lacks_room,
            ..effect(service, outcome, cause, [before, after])
        })
    }

    /// Returns the name of a mount that one of the new tasks writes to, and whose data has not followed it.
    fn left_data(&self, later: &State, new: &[&Task]) -> Option<String> {
        local_data(later, new).find(|name| !self.standbys.promoted_volumes.contains(name))
    }

    fn of_members(&self, service: &Service, left: u32) -> (Outcome, Option<LossCause>) {
        let primary = members::primary(self.before.state, service.id);
        let is_primary = primary.is_some_and(|task| self.is_lost(task));
        let all = service
            .spec
            .mode
            .replicas()
            .unwrap_or_else(|| self.replicas(service));
        if is_primary && self.after.is_none() {
            (Outcome::Stops, Some(LossCause::NoLeader))
        } else if 2 * left <= all {
            (Outcome::Unknown, Some(LossCause::NoMajority))
        } else {
            (Outcome::Fewer, Some(LossCause::Member { is_primary }))
        }
    }

    fn obstacle(&self, service: &Service) -> Option<LossCause> {
        if service.spec.mode.is_global() {
            return Some(LossCause::NoOtherNode);
        }
        let Some(after) = &self.after else {
            return Some(LossCause::NoLeader);
        };
        let tasks = after
            .tasks_of_service(service.id)
            .filter(|task| task.is_active());
        let waiting = tasks
            .filter_map(|task| task.waiting.as_ref())
            .min_by_key(|one| one.is_transient())?;
        if let WaitingOn::Volume { name, .. } = waiting
            && self.standbys.waiting_volumes.contains(name)
        {
            return Some(LossCause::AwaitsPromotion(name.clone()));
        }
        Some(
            if self.restricted.contains(&service.id)
                && matches!(waiting, WaitingOn::NoSuitableNode { .. })
            {
                LossCause::ImageMissing(service.spec.task.container.image.clone())
            } else {
                LossCause::Unplaced(waiting.clone())
            },
        )
    }

    /// Returns what the service needs on the node, and what nobody has seen there.
    fn unverified(&self, service: &Service, id: NodeId) -> Option<LossCause> {
        let state = self.before.state;
        let container = &service.spec.task.container;
        let node = || volumes::node_name(state, id);
        if self.gets_image(service, id) != Some(true) {
            return Some(LossCause::ImageUnverified {
                image: container.image.clone(),
                node: node(),
            });
        }
        let promoted: Vec<_> = volumes::of_service(state, service)
            .filter(|mounted| self.standbys.promoted_volumes.contains(&*mounted.name))
            .map(|mounted| mounted.mount)
            .collect();
        let binds = container
            .mounts
            .iter()
            .filter(|mount| matches!(mount.source, MountSource::Bind { .. }))
            .filter(|mount| !promoted.contains(mount));
        let path = binds.filter_map(|mount| mount.data_source()).find(|path| {
            let started = state.tasks_of_node(id).filter(|task| has_started(task));
            let mut mounted = started.flat_map(|task| &task.template.spec.container.mounts);
            state.volumes().copy(path, id).is_none()
                && !mounted.any(|mount| mount.data_source() == Some(path))
        })?;
        Some(LossCause::PathUnverified {
            path: path.to_owned(),
            node: node(),
        })
    }

    fn memory_of(&self, later: &State, id: NodeId) -> Option<Doubt> {
        let mut needed = 0_u64;
        let mut is_complete = true;
        for task in later.tasks_of_node(id).filter(|task| task.is_active()) {
            let reserved = task.template.spec.resources.reservations.memory_bytes;
            let estimate = memory::estimate(later, self.before.liveness, task.service_id);
            needed = needed.saturating_add(reserved.max(estimate.unwrap_or(0)));
            is_complete &= reserved > 0 || estimate.is_some() || !has_started(task);
        }
        let node = || volumes::node_name(later, id);
        match needed.saturating_sub(later.node(id)?.task_memory()) {
            0 if self
                .before
                .liveness
                .observation(id)
                .is_some_and(NodeObservation::is_strained) =>
            {
                Some((Outcome::Unknown, LossCause::Strained { node: node() }))
            }
            0 if is_complete || is_simulated(later, id) => None,
            0 => Some((Outcome::Unknown, LossCause::Unmeasured { node: node() })),
            missing => Some((
                Outcome::Overloads,
                LossCause::Memory {
                    node: node(),
                    missing,
                },
            )),
        }
    }

    /// The planner skips a node that says that it cannot work. One that only shows it still gets tasks.
    fn stall_on(&self, id: NodeId) -> Option<Doubt> {
        let observation = self.before.liveness.observation(id)?;
        let node = volumes::node_name(self.before.state, id);
        (!observation.stalled_tasks.is_empty())
            .then_some((Outcome::Unknown, LossCause::Stalled { node }))
    }

    fn paths_to(&self, id: NodeId) -> Option<Doubt> {
        let state = self.before.state;
        if self.query.unprobed.contains(&id) {
            let node = volumes::node_name(state, id);
            return Some((Outcome::Unknown, LossCause::Unprobed { node }));
        }
        let [node, source] =
            [id, *self.unreachable.get(&id)?].map(|id| volumes::node_name(state, id));
        Some((Outcome::Unknown, LossCause::Unreachable { node, source }))
    }

    /// Marks the services that keep running, but depend on one that stops.
    fn add_dependents(&self, effects: &mut BTreeMap<&'a str, LossEffect>) {
        let state = self.before.state;
        let stopped: Vec<&str> = effects
            .iter()
            .filter(|(_, effect)| effect.outcome == Outcome::Stops)
            .map(|(name, _)| *name)
            .collect();
        if stopped.is_empty() {
            return;
        }
        let dependencies = Dependencies::of(state);
        for needed in stopped {
            for name in dependencies.dependents(needed) {
                let own = effects.get(name);
                if let Some(service) = state.service_named(name)
                    && own.is_none_or(|own| own.outcome < Outcome::Impaired && !own.lacks_room)
                    && let replicas @ [1..=u32::MAX, _] =
                        own.map_or_else(|| [self.replicas(service); 2], |own| own.replicas)
                {
                    let cause = LossCause::Dependency(needed.to_owned());
                    effects.insert(
                        name,
                        effect(service, Outcome::Impaired, Some(cause), replicas),
                    );
                }
            }
        }
    }
}

/// Returns whether each task of the service is on a node that is down, or fits nowhere.
pub(super) fn runs_nowhere(view: ClusterView<'_>, service: &Service) -> bool {
    let is_down = |node| view.liveness.down_since(node).is_some();
    let mut active = view
        .state
        .tasks_of_service(service.id)
        .filter(|task| task.is_active())
        .peekable();
    !service.spec.mode.is_job()
        && active.peek().is_some()
        && active.all(|task| is_unplaceable(task) || home(view.state, task).is_some_and(is_down))
}

/// Returns the names of the mounts that the tasks write to on their own nodes.
fn local_data<'t>(state: &'t State, tasks: &'t [&'t Task]) -> impl Iterator<Item = String> {
    tasks
        .iter()
        .flat_map(move |task| volumes::of_task(state, task))
        .filter(move |one| one.mount.is_exclusive() && !volumes::is_remote(state, one))
        .map(|local| local.name.into_owned())
}

/// Most global services with data are agents for logs or metrics, which have no readiness check.
fn may_have_members(state: &State, service: &Service, tasks: &[&Task]) -> bool {
    let checks = &service.spec.task.container.checks;
    checks.primary.is_some()
        || (!service.spec.mode.is_global() || checks.ready.is_some())
            && local_data(state, tasks).next().is_some()
}

fn is_unplaceable(task: &Task) -> bool {
    task.node_id.is_none() && task.waiting.as_ref().is_some_and(|one| !one.is_transient())
}

fn is_simulated(state: &State, node: NodeId) -> bool {
    let description = state.node(node).and_then(|node| node.description.as_ref());
    description.is_some_and(NodeDescription::is_simulated)
}
