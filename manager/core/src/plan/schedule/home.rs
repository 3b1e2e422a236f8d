//! Keeps a stack together on its home node. [`homes`] decides which slots belong there.
//!
//! The home is the node with most of the stack's data, or else with most of its tasks. A stack that has neither gets
//! the node on which Docker Compose has run it, or else the node that takes the most of it, and among equals the one
//! with the least load. The same ranking finds one node for all tasks whose home is down or full.
//!
//! Invariants:
//! - A task without volumes takes no room that the project's services with volumes still need.
//! - Outside a deployment or a move, a slot's next task stays with the tasks that ran beside the last one.

pub(crate) mod obstacles;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use muster_types::{
    home::{FIRST_NODE_LABEL, MoveCause, MoveStep},
    id::{NodeId, ServiceId},
    node::{Availability, EngineHealth, Node, NodeState},
    pin::ImagePin,
    placement::{Comparison, Constraint, NodeField},
    resources::Resources,
    rollout::UpdateOrder,
    service::Service,
    stack::Stack,
    task::{Slot, Task, Template},
    task_state::{DesiredState, TaskState},
    waiting::{FilterFailure, WaitingOn},
};

use super::{
    Placer, StartCondition, filter,
    footprint::Footprint,
    offer::NodeOffer,
    score::{NodeScore, Reliability},
    seats::{NodeSeats, SeatIndex},
};
use crate::{
    cluster::liveness::ClusterView,
    plan::{draft::Draft, pins::Pins, rollout},
    services::constraints,
    volumes::homes::{self, Application},
};

/// Maximum number of slots of one service that count in the choice of a home. Each placement examines them all.
const SLOTS_MAX: u32 = 100;

/// A slot that belongs at the home, and where it is now.
#[derive(Debug)]
struct HomeSlot<'s> {
    service: &'s Service,
    slot: Slot,
    has_volumes: bool,
    /// False for the first slot of a service without replicas. Its data still counts.
    is_wanted: bool,
    /// The node that its volumes require.
    data_node: Option<NodeId>,
    /// The node of its task, unless the task is lost or has to leave.
    task_node: Option<NodeId>,
    /// The nodes that have its paths, if only some do.
    nodes_with_paths: Option<BTreeSet<NodeId>>,
    /// What its tasks hold now, including those that are stopping.
    footprints: Vec<Footprint>,
}

/// What a node has of a stack. The derived order is the policy, and the greatest share makes the home. Slots with
/// constraints count less, because they may be away from the home on purpose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct NodeShare {
    unconstrained_data: u32,
    data: u32,
    unconstrained_tasks: u32,
    tasks: u32,
}

/// How well a node would serve as the home. The derived order is the policy, and the least score is best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct HomeScore {
    /// Slots with volumes that would be on other nodes.
    absent_with_volumes: u32,
    absent_without_volumes: u32,
    node: NodeScore,
}

/// A home that a placement has derived. Further tasks follow it without another pass over the slots of their stack.
#[derive(Clone, Copy, Debug)]
pub(super) struct KnownHome {
    node: NodeId,
    has_data: bool,
}

impl HomeSlot<'_> {
    fn has_paths_on(&self, node: NodeId) -> bool {
        let nodes = self.nodes_with_paths.as_ref();
        nodes.is_none_or(|nodes| nodes.contains(&node))
    }

    fn lacks_task(&self) -> bool {
        self.is_wanted && self.task_node.is_none()
    }

    /// Returns whether its task can change nodes without any data. A job finishes where it is, and a sidecar follows
    /// its owner.
    fn is_free(&self) -> bool {
        let spec = &self.service.spec;
        self.is_wanted
            && self.data_node.is_none()
            && !spec.mode.is_job()
            && spec.task.network_owner().is_none()
    }

    fn held_on(&self, node: NodeId) -> Resources {
        let footprints = self.footprints.iter();
        footprints
            .filter(|footprint| footprint.node == node)
            .map(|footprint| footprint.template.spec.resources.reservations)
            .fold(Resources::default(), Resources::saturating_add)
    }

    /// Returns what the slot has yet to get on the node, for its first task or for a version that reserves more.
    fn missing_on(&self, node: &Node) -> Resources {
        let template = &self.service.template;
        let is_expected = self.is_wanted
            && self.data_node.is_none_or(|own| own == node.id)
            && self.task_node.is_none_or(|own| own == node.id)
            && constraints::check(template, node).is_ok();
        if !is_expected {
            return Resources::default();
        }
        let reserved = template.spec.resources.reservations;
        reserved.saturating_sub(self.held_on(node.id))
    }
}

/// Returns the stack's home, or `None` if it has neither data nor a task.
#[must_use]
pub fn node(view: ClusterView<'_>, application: &Application<'_>) -> Option<NodeId> {
    let placer = Placer::new(view.state, view.liveness, view.now);
    let slots = placer.home_slots(&Pins::new(view.state), application);
    largest_share(&slots).map(|(node, _)| node)
}

/// Returns all nodes, beginning with the best new home for a stack that leaves the node `drained`.
pub(crate) fn successors(
    view: ClusterView<'_>,
    application: &Application<'_>,
    drained: NodeId,
) -> Vec<NodeId> {
    let mut placer = Placer::new(view.state, view.liveness, view.now);
    let pins = Pins::new(view.state);
    let mut slots = placer.home_slots(&pins, application);
    for slot in &mut slots {
        slot.data_node = slot.data_node.filter(|node| *node != drained);
    }
    placer.rank_homes(&pins, application.stack, &slots)
}

/// Returns the tasks on other nodes that could move to `to` together, without any data.
pub(crate) fn movable_tasks<'a>(
    view: ClusterView<'a>,
    application: &Application<'_>,
    to: NodeId,
) -> Vec<&'a Task> {
    movable_tasks_among(view, application, to, |_, _| true)
}

fn movable_tasks_among<'a>(
    view: ClusterView<'a>,
    application: &Application<'_>,
    to: NodeId,
    is_candidate: impl Fn(ServiceId, Slot) -> bool,
) -> Vec<&'a Task> {
    let state = view.state;
    let mut placer = Placer::new(state, view.liveness, view.now);
    let pins = Pins::new(state);
    let slots = placer.home_slots(&pins, application);
    let mut movable = Vec::new();
    for home_slot in &slots {
        let service = home_slot.service;
        let slot = home_slot.slot;
        let is_away = home_slot.task_node.is_some_and(|node| node != to);
        let may_move = is_away && home_slot.is_free() && home_slot.has_paths_on(to);
        if !(may_move && is_candidate(service.id, slot)) {
            continue;
        }
        let active: Vec<&Task> = state
            .tasks_of_slot(service.id, slot)
            .filter(|task| task.is_active())
            .collect();
        // A slot that is between two tasks gets its turn later.
        let &[task] = active.as_slice() else {
            continue;
        };
        let template = placer.leaving_room(&slots, service, &service.template, to);
        let only = Some((to, false));
        let fits = placer
            .decide_among(service, &template, slot, only, StartCondition::AtOnce)
            .is_ok();
        if fits
            && !crate::volumes::is_pinned(state, task)
            && !placer.lacks_image(service, &template, slot, to)
        {
            placer.relocate(task, to);
            movable.push(task);
        }
    }
    movable
}

fn largest_share(slots: &[HomeSlot<'_>]) -> Option<(NodeId, NodeShare)> {
    let mut shares: BTreeMap<NodeId, NodeShare> = BTreeMap::new();
    for slot in slots {
        let task = &slot.service.spec.task;
        let is_unconstrained = task.placement.constraints.is_empty();
        if let Some(node) = slot.data_node {
            let share = shares.entry(node).or_default();
            share.unconstrained_data += u32::from(is_unconstrained);
            share.data += 1;
        }
        if let Some(node) = slot.task_node {
            let share = shares.entry(node).or_default();
            share.unconstrained_tasks +=
                u32::from(is_unconstrained && task.network_owner().is_none());
            share.tasks += 1;
        }
    }
    shares
        .into_iter()
        .max_by_key(|(node, share)| (*share, Reverse(*node)))
}

/// Returns the home, unless only constraints have placed the stack's tasks so far.
fn established_home(slots: &[HomeSlot<'_>]) -> Option<NodeId> {
    let (node, share) = largest_share(slots)?;
    (share.data > 0 || share.unconstrained_tasks > 0).then_some(node)
}

/// Returns the home if it has data.
fn data_home(slots: &[HomeSlot<'_>]) -> Option<NodeId> {
    let (node, share) = largest_share(slots)?;
    (share.data > 0).then_some(node)
}

fn is_unseen_node(waiting: &WaitingOn) -> bool {
    matches!(waiting, WaitingOn::NoSuitableNode { rejections, .. }
        if matches!(rejections.first(), Some((_, FilterFailure::NodeUnknown))))
}

impl<'a> Placer<'a> {
    /// Places a task that no volume keeps on a node. Returns `None` if the home of its stack decides nothing about it.
    pub(super) fn place_by_home(
        &mut self,
        draft: &Draft<'_>,
        service: &Service,
        template: &Arc<Template>,
        slot: Slot,
        start: StartCondition,
    ) -> Option<Result<NodeId, WaitingOn>> {
        let stack = homes::stack_of(self.state, service)?;
        let pins = draft.pins();
        if !homes::belongs_at_home(self.state, service, slot) {
            return self
                .place_off_full_home(pins, stack, service, template, slot, start)
                .map(Ok);
        }
        let candidates = pins.candidates(service, template, slot);
        let has_paths = |node: &NodeId| {
            candidates
                .as_ref()
                .is_none_or(|candidates| candidates.nodes.contains(node))
        };
        if let Some(node) = self.known_home(stack, service, template, slot)
            && has_paths(&node)
            && let Ok(node) = self.decide_among(service, template, slot, Some((node, false)), start)
        {
            return Some(Ok(node));
        }
        self.homes.remove(stack.name.as_str());
        let application = self.application(stack);
        let mut slots = self.home_slots(pins, &application);
        self.anticipate_standby(stack, &mut slots);
        for node in self.preferred_nodes(pins, stack, &slots, service, slot) {
            if !has_paths(&node) || self.lacks_image(service, template, slot, node) {
                continue;
            }
            let template = self.leaving_room(&slots, service, template, node);
            let placed = self.decide_among(service, &template, slot, Some((node, false)), start);
            let Err(waiting) = &placed else {
                if established_home(&slots) == Some(node) {
                    let has_data = data_home(&slots).is_some();
                    self.homes
                        .insert(stack.name.as_str(), KnownHome { node, has_data });
                }
                return Some(placed);
            };
            // These obstacles pass, and another node would separate the task from the others.
            if *waiting == WaitingOn::Predecessor
                || is_unseen_node(waiting)
                || self.can_make_room(draft, service, &template, slot, node)
            {
                return Some(placed);
            }
        }
        for (rank, node) in self.rank_homes(pins, stack, &slots).into_iter().enumerate() {
            if !has_paths(&node) || self.lacks_image(service, template, slot, node) {
                continue;
            }
            // The slots with volumes go to the best node.
            let template = if rank == 0 {
                self.leaving_room(&slots, service, template, node)
            } else {
                Arc::clone(template)
            };
            let placed = self.decide_among(service, &template, slot, Some((node, false)), start);
            if placed.is_ok() {
                return Some(placed);
            }
        }
        None
    }

    /// Counts the data of a node that is lost or leaves as being on its standby. The other tasks then start where the
    /// data will continue, and leave room for it.
    fn anticipate_standby(&self, stack: &Stack, slots: &mut [HomeSlot<'_>]) {
        for slot in slots {
            if let Some(node) = slot.data_node
                && let Some(standby) = self.state.standbys().of_stack(&stack.name, node)
                && !self.keeps_tasks(node)
                && self.keeps_tasks(standby.node)
            {
                slot.data_node = Some(standby.node);
            }
        }
    }

    /// Returns the known home, if the other slots cannot make another node better for this one.
    fn known_home(
        &self,
        stack: &Stack,
        service: &Service,
        template: &Template,
        slot: Slot,
    ) -> Option<NodeId> {
        let home = *self.homes.get(stack.name.as_str())?;
        let reserved = template.spec.resources.reservations;
        let has_to_leave_room = !homes::has_volumes(&service.spec)
            && (reserved.nano_cpus > 0 || reserved.memory_bytes > 0);
        let pins_first_volume =
            !home.has_data && crate::volumes::pins_volumes(&service.template, &service.spec);
        let moves_elsewhere = stack
            .latest_move
            .as_ref()
            .is_some_and(|latest| latest.step.is_active() && latest.to != home.node);
        let may_stay_elsewhere = self
            .last_node(stack, service, slot)
            .is_some_and(|node| node != home.node && self.keeps_tasks(node));
        let needs_other_slots =
            has_to_leave_room || pins_first_volume || moves_elsewhere || may_stay_elsewhere;
        if needs_other_slots || self.lacks_image(service, template, slot, home.node) {
            return None;
        }
        Some(home.node)
    }

    /// Returns the node of the slot's last task. It does not count for a job, or during a deployment.
    fn last_node(&self, stack: &Stack, service: &Service, slot: Slot) -> Option<NodeId> {
        if stack.is_active() || service.spec.mode.is_job() {
            return None;
        }
        self.state
            .tasks_of_slot(service.id, slot)
            .filter(|task| task.desired <= DesiredState::Running && task.node_id.is_some())
            .max_by_key(|task| (task.created_at, task.id))
            .and_then(|task| task.node_id)
    }

    /// Returns the nodes that a slot of the home tries first, in order.
    fn preferred_nodes(
        &self,
        pins: &Pins<'_>,
        stack: &Stack,
        slots: &[HomeSlot<'_>],
        service: &Service,
        slot: Slot,
    ) -> Vec<NodeId> {
        let mut nodes = Vec::new();
        if let Some(latest_move) = &stack.latest_move
            && let MoveStep::Tasks(tasks) = &latest_move.step
        {
            let mut tasks = tasks.iter();
            let is_moved = tasks.any(|moved| moved.service == service.id && moved.slot == slot);
            if is_moved || latest_move.cause == MoveCause::Request {
                nodes.push(latest_move.to);
            }
        }
        let last_node = self.last_node(stack, service, slot);
        nodes.extend(
            last_node.filter(|node| slots.iter().any(|other| other.task_node == Some(*node))),
        );
        let home = established_home(slots).or_else(|| self.former_home(stack, slots));
        let compose_node = pins.labelled_node(service, FIRST_NODE_LABEL);
        nodes.extend(compose_node.filter(|node| home.is_none_or(|home| home == *node)));
        // The first volume needs a node that also takes the others, which only the ranking finds.
        let pins_first_volume = crate::volumes::pins_volumes(&service.template, &service.spec)
            && slots.iter().all(|other| other.data_node.is_none());
        if !pins_first_volume {
            nodes.extend(home);
        }
        nodes
    }

    /// Returns the node of the latest task, or the target of a later move. It stands for the home while a project
    /// without data is stopped or restarts, so its host ports keep their address.
    fn former_home(&self, stack: &Stack, slots: &[HomeSlot<'_>]) -> Option<NodeId> {
        let of_tasks = slots
            .iter()
            .filter(|slot| slot.service.spec.task.placement.constraints.is_empty())
            .flat_map(|slot| self.state.tasks_of_slot(slot.service.id, slot.slot))
            .filter_map(|task| Some((task.created_at, task.node_id?)));
        let of_move = stack
            .latest_move
            .as_ref()
            .filter(|latest| latest.cause == MoveCause::Request && latest.step == MoveStep::Done)
            .map(|latest| (latest.step_at, latest.to));
        of_tasks.chain(of_move).max().map(|(_, node)| node)
    }

    /// Returns another node for a task that may run anywhere, if it would take room that the home's slots still need.
    fn place_off_full_home(
        &mut self,
        pins: &Pins<'_>,
        stack: &'a Stack,
        service: &Service,
        template: &Arc<Template>,
        slot: Slot,
        start: StartCondition,
    ) -> Option<NodeId> {
        let reserved = template.spec.resources.reservations;
        let reserves_nothing = reserved.nano_cpus == 0 && reserved.memory_bytes == 0;
        if reserves_nothing
            || service.spec.mode.is_global()
            || crate::volumes::pins_volumes(template, &service.spec)
            || pins.candidates(service, template, slot).is_some()
            || !homes::may_be_of_project(&service.spec)
            || !homes::is_project(stack)
        {
            return None;
        }
        let application = self.application(stack);
        let slots = self.home_slots(pins, &application);
        let home = established_home(&slots)?;
        let enlarged = self.with_room_for(slots.iter(), template, home);
        let at_home = self.decide_among(service, &enlarged, slot, Some((home, false)), start);
        if at_home.is_ok() {
            return None;
        }
        let mut elsewhere = Template::clone(template);
        elsewhere.spec.placement.constraints.push(Constraint {
            field: NodeField::Id,
            comparison: Comparison::NotEqual,
            value: home.to_string(),
        });
        self.decide(service, &Arc::new(elsewhere), slot, start).ok()
    }

    fn application(&mut self, stack: &'a Stack) -> Arc<Application<'a>> {
        let state = self.state;
        let known = self.applications.entry(stack.name.as_str());
        Arc::clone(known.or_insert_with(|| Arc::new(Application::of(state, stack))))
    }

    /// Returns the slots that belong at the home, those with volumes first.
    fn home_slots<'s>(
        &self,
        pins: &Pins<'_>,
        application: &'s Application<'_>,
    ) -> Vec<HomeSlot<'s>> {
        let mut slots = Vec::new();
        for service in &application.services {
            let service: &'s Service = service;
            let replicas = service.spec.mode.replicas().unwrap_or(0);
            let count = if homes::keeps_all_replicas(&service.spec) {
                replicas.clamp(1, SLOTS_MAX)
            } else {
                1
            };
            for number in 1..=count {
                let slot = Slot::Number(number);
                let located = pins.locate(service, &service.template, slot).ok().flatten();
                let data_node = located
                    .map(|(_, node)| node)
                    .or_else(|| pins.locate_sidecars(service, slot).map(|(_, node)| node));
                let footprints = self.footprints_of(service.id, slot);
                let task_node = footprints
                    .iter()
                    .rfind(|footprint| footprint.active && self.keeps_tasks(footprint.node))
                    .map(|footprint| footprint.node);
                let candidates = pins.candidates(service, &service.template, slot);
                slots.push(HomeSlot {
                    service,
                    slot,
                    has_volumes: homes::has_volumes(&service.spec),
                    is_wanted: number <= replicas,
                    data_node,
                    task_node,
                    nodes_with_paths: candidates.map(|candidates| candidates.nodes),
                    footprints,
                });
            }
        }
        slots
    }

    /// Returns whether the tasks on the node can stay there.
    fn keeps_tasks(&self, id: NodeId) -> bool {
        let Some(node) = self.state.node(id) else {
            return false;
        };
        let description = node.description.as_ref();
        self.liveness.of(id) != NodeState::Down
            && node.spec.availability != Availability::Drain
            && description.is_some_and(|description| description.engine_health == EngineHealth::Ok)
    }

    /// Returns whether the node has rejected a task of the slot whose image only some hosts have.
    fn lacks_image(
        &self,
        service: &Service,
        template: &Template,
        slot: Slot,
        node: NodeId,
    ) -> bool {
        let pin = &template.spec.container.pin;
        matches!(pin, Some(ImagePin::LocalId(_)))
            && self.state.tasks_of_slot(service.id, slot).any(|task| {
                task.node_id == Some(node)
                    && task.status.state == TaskState::Rejected
                    && task.template.spec.container.pin == *pin
            })
    }

    /// Returns whether the planner will stop the slot's task on the node, to make room for the next one.
    fn can_make_room(
        &mut self,
        draft: &Draft<'_>,
        service: &Service,
        template: &Template,
        slot: Slot,
        node: NodeId,
    ) -> bool {
        let state = self.state;
        rollout::order(service) != UpdateOrder::StartFirst
            && state
                .tasks_of_slot(service.id, slot)
                .filter_map(|task| draft.task(task.id))
                .filter(|task| task.is_active() && task.node_id == Some(node))
                .filter(|task| !homes::is_called_home(state, service, task))
                .any(|task| self.would_do_without(draft, service, template, task))
    }

    /// Returns the template to try on the node. Without volumes, it also reserves the room of the slots with volumes.
    fn leaving_room(
        &self,
        slots: &[HomeSlot<'_>],
        service: &Service,
        template: &Arc<Template>,
        node: NodeId,
    ) -> Arc<Template> {
        if homes::has_volumes(&service.spec) {
            return Arc::clone(template);
        }
        // A new volume begins beside the others.
        let home = data_home(slots);
        let with_volumes = slots
            .iter()
            .filter(|slot| slot.has_volumes)
            .filter(|slot| slot.data_node.or(home).is_none_or(|own| own == node));
        self.with_room_for(with_volumes, template, node)
    }

    /// Adds to the template's reservations what the slots have yet to get on the node.
    fn with_room_for<'r, 's: 'r>(
        &self,
        slots: impl Iterator<Item = &'r HomeSlot<'s>>,
        template: &Arc<Template>,
        node: NodeId,
    ) -> Arc<Template> {
        let Some(row) = self.state.node(node) else {
            return Arc::clone(template);
        };
        let mut total = template.spec.resources.reservations;
        for slot in slots {
            let reserved = slot.missing_on(row);
            // A task takes nothing of a resource that it does not reserve.
            if total.nano_cpus > 0 {
                total.nano_cpus = total.nano_cpus.saturating_add(reserved.nano_cpus);
            }
            if total.memory_bytes > 0 {
                total.memory_bytes = total.memory_bytes.saturating_add(reserved.memory_bytes);
            }
        }
        if total == template.spec.resources.reservations {
            return Arc::clone(template);
        }
        let mut enlarged = Template::clone(template);
        enlarged.spec.resources.reservations = total;
        Arc::new(enlarged)
    }

    /// Returns all nodes, beginning with the one that would have the most of the stack.
    fn rank_homes(
        &mut self,
        pins: &Pins<'_>,
        stack: &Stack,
        slots: &[HomeSlot<'_>],
    ) -> Vec<NodeId> {
        let expected = self.expected_tasks(pins, stack);
        let seats = match self.seats.take() {
            Some(seats) => seats,
            None => self.count_all(),
        };
        let mut ranked = Vec::new();
        for (index, seat) in seats.iter().enumerate() {
            let others = expected.get(&seat.node.id).map_or(&[][..], Vec::as_slice);
            ranked.push((score(&seats, index, slots, others), seat.node.id));
        }
        self.seats = Some(seats);
        ranked.sort_unstable();
        ranked.into_iter().map(|(_, node)| node).collect()
    }

    /// Returns the tasks that the deployments of other stacks have yet to start at their homes.
    fn expected_tasks(
        &mut self,
        pins: &Pins<'_>,
        stack: &Stack,
    ) -> BTreeMap<NodeId, Vec<Arc<Template>>> {
        let state = self.state;
        let mut expected: BTreeMap<NodeId, Vec<Arc<Template>>> = BTreeMap::new();
        let deploying = state
            .stacks()
            .filter(|other| other.is_active() && other.name != stack.name);
        for other in deploying {
            let application = self.application(other);
            let slots = self.home_slots(pins, &application);
            if let Some((home, _)) = largest_share(&slots) {
                let missing = slots.iter().filter(|slot| slot.lacks_task());
                let templates = missing.map(|slot| Arc::clone(&slot.service.template));
                expected.entry(home).or_default().extend(templates);
            }
        }
        expected
    }
}

/// Fills the node with the slots, after the tasks that other stacks are about to start there.
fn score(
    seats: &NodeSeats<'_>,
    index: SeatIndex,
    slots: &[HomeSlot<'_>],
    others: &[Arc<Template>],
) -> HomeScore {
    let seat = seats.at(index);
    let node = seat.node.id;
    let mut in_use = seat.in_use.clone();
    for template in others {
        in_use.take(template, true);
    }
    let mut score = HomeScore {
        absent_with_volumes: 0,
        absent_without_volumes: 0,
        node: NodeScore {
            of_all: in_use.active,
            ..NodeScore::of(seats, index, 0, Reliability::of(seat, 0, 0))
        },
    };
    for slot in slots.iter().filter(|slot| slot.is_wanted) {
        let template = &slot.service.template;
        let offer = NodeOffer {
            in_use: &in_use,
            ..seat.offer(0)
        };
        let is_here = match slot.data_node.or(slot.task_node) {
            Some(present) => present == node,
            None => slot.has_paths_on(node) && filter::check(&seats.want(template), &offer).is_ok(),
        };
        if !is_here {
            score.absent_with_volumes += u32::from(slot.has_volumes);
            score.absent_without_volumes += u32::from(!slot.has_volumes);
        } else if slot.task_node.is_none() {
            in_use.take(template, true);
        }
    }
    score
}
