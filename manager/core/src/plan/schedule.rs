//! Placement: chooses the node for a slot's next task, or explains why no node fits.
//!
//! The stages of the plan call it, with one [`Placer`] for the whole pass. It reads the [`Draft`]
//! and calls no other module.
//!
//! Invariants:
//! - A node is chosen only if every filter passes with the draft's own placements counted.
//! - The same draft yields the same node, whatever was queried before.
//! - A rejection is the value that the filter itself returned.
//!
//! Deliberately not known here: why a task is wanted, which task it replaces, and whether the plan
//! is carried out.
//!
//! Performance: the state keeps the use of the nodes. The nodes are ranked once for all services.
//! Only a service with preferences, or with tasks on most nodes, gets a ranking of its own for each
//! template. Changed nodes alone are examined again. Only the rankings of a few services are kept,
//! so callers should finish with one service before the next.

mod elsewhere;
mod explain;
mod filter;
mod focus;
mod footprint;
mod former_room;
pub mod home;
mod offer;
mod ranking;
mod score;
mod seats;
mod service_use;
mod sidecar;
mod start;
mod unpinned;

#[cfg(test)]
pub(crate) mod fixture;
#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;

use super::pins;
use muster_types::{volume::Pinning, waiting::VolumeObstacle};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use muster_types::{
    id::{NodeId, ServiceId, TaskId},
    node::Node,
    service::Service,
    task::{Slot, Task, Template},
    time::Timestamp,
    waiting::{FilterFailure, WaitingOn},
};

use self::{
    focus::ServiceCache,
    footprint::Footprint,
    offer::{NodeOffer, PlacementRequest},
    ranking::Ranking,
    seats::NodeSeats,
    service_use::ServiceUse,
};
pub use self::{score::MoveGain, start::StartCondition};
use super::draft::Draft;
use crate::{
    cluster::liveness::Liveness,
    state::{State, counts::NodeUse},
    volumes::{homes::Application, operation_tasks},
};

/// Returns whether the node may get a task of this service, regardless of its free resources. This
/// determines the slots of a global service. A node that is down, paused, not seen yet or without
/// its engine is rejected a *new* task. Only a drained node, or one that no longer meets a
/// constraint, should lose a task that it runs.
pub fn eligible(
    state: &State,
    liveness: &Liveness,
    service: &Service,
    node: &Node,
) -> Result<(), FilterFailure> {
    filter::fitness(
        &PlacementRequest {
            template: &service.template,
            state,
        },
        node,
        liveness.of(node.id),
    )
}

/// Returns why no node is [`eligible`] for the service, or `None` if one is.
pub(crate) fn none_eligible(
    state: &State,
    liveness: &Liveness,
    service: &Service,
) -> Option<WaitingOn> {
    let rejections = state
        .nodes()
        .map(|node| eligible(state, liveness, service, node).err());
    let rejections: Vec<FilterFailure> = rejections.collect::<Option<_>>()?;
    Some(WaitingOn::NoSuitableNode {
        nodes: u32::try_from(rejections.len()).unwrap_or(u32::MAX),
        rejections: explain::tally(rejections.into_iter()),
    })
}

/// Returns whether `node` can take another task for the slot of `present`, made from the same
/// template, while all its tasks stay.
pub fn accepts(
    draft: &Draft<'_>,
    liveness: &Liveness,
    service: &Service,
    present: &Task,
    node: NodeId,
) -> Result<(), FilterFailure> {
    let Some(row) = draft.node(node) else {
        return Err(FilterFailure::NodeDown);
    };
    let mut in_use = NodeUse::default();
    let mut replicas = 0;
    for footprint in draft.tasks_of_node(node).filter_map(Footprint::of) {
        in_use.take(&footprint.template, footprint.active);
        let is_other = footprint.service == service.id && footprint.slot != present.slot;
        replicas += u32::from(footprint.active && is_other);
    }
    let offer = NodeOffer {
        node: row,
        state: liveness.of(node),
        in_use: &in_use,
        replicas,
    };
    let want = PlacementRequest {
        template: &present.template,
        state: draft.state(),
    };
    filter::check(&want, &offer)
}

/// Maximum number of services whose rankings are kept. One ranking takes about a megabyte per
/// 10,000 nodes. Tests keep two, so they see a ranking dropped and made again.
const FOCUSES_MAX: usize = if cfg!(test) { 2 } else { 32 };

/// Placements of one pass over one state.
#[derive(Debug)]
pub struct Placer<'a> {
    state: &'a State,
    liveness: &'a Liveness,
    now: Timestamp,
    /// Number of the draft's writes that are counted.
    read: usize,
    /// Tasks that the draft has changed. None: the row is deleted or no longer counts.
    drafted: BTreeMap<TaskId, Option<Footprint>>,
    /// What these tasks hold according to the state. Most of them are new and hold nothing there.
    replaced: BTreeMap<TaskId, Footprint>,
    drafted_by_slot: BTreeSet<(ServiceId, Slot, TaskId)>,
    /// Tasks that a rebalance moves away. They hold their room until they have moved.
    moved: Vec<(TaskId, Footprint)>,
    /// None until there is a task to place.
    seats: Option<NodeSeats<'a>>,
    /// None until a service needs it.
    common: Option<Ranking>,
    /// Services that were queried recently, the latest at the end. At most [`FOCUSES_MAX`].
    focuses: Vec<ServiceCache<'a>>,
    /// What belongs at the homes of the stacks that were queried, by their names.
    applications: BTreeMap<&'a str, Arc<Application<'a>>>,
    /// The homes that have taken the latest task of their stack, by the names of the stacks.
    homes: BTreeMap<&'a str, home::KnownHome>,
}

impl<'a> Placer<'a> {
    pub fn new(state: &'a State, liveness: &'a Liveness, now: Timestamp) -> Self {
        Self {
            state,
            liveness,
            now,
            read: 0,
            drafted: BTreeMap::new(),
            replaced: BTreeMap::new(),
            drafted_by_slot: BTreeSet::new(),
            moved: Vec::new(),
            seats: None,
            common: None,
            focuses: Vec::new(),
            applications: BTreeMap::new(),
            homes: BTreeMap::new(),
        }
    }

    /// Returns the best node for the next task in `slot`, which is made from `template`. The task
    /// counts as placed once the draft says so. Tasks that are in the slot now are treated as
    /// leaving. They count neither towards the node's replica limit nor towards the spread. They
    /// hold their resources until they have terminated. Their host ports are taken only for a task that
    /// starts immediately.
    ///
    /// `draft` must be the same in every call, and it must be based on the state of this placer.
    pub fn place(
        &mut self,
        draft: &Draft<'_>,
        service: &Service,
        template: &Arc<Template>,
        slot: Slot,
        start: StartCondition,
    ) -> Result<NodeId, WaitingOn> {
        self.read_on(draft);
        if let Some(name) = crate::volumes::original::written_by(self.state, service, template) {
            return Err(pins::waiting(name, VolumeObstacle::OfOriginal));
        }
        let pinned = draft.pins().locate(service, template, slot)?;
        let pinned = pinned.or_else(|| {
            let (volume, node) = draft.pins().locate_sidecars(service, slot)?;
            Some((volume.into(), node))
        });
        let beside = sidecar::node(
            draft,
            template,
            slot,
            pinned.as_ref().map(|(_, node)| *node),
        );
        let Some((volume, node)) = pinned else {
            return match beside? {
                Some(node) => {
                    self.decide_among(service, template, slot, Some((node, false)), start)
                }
                None => self.place_unpinned(draft, service, template, slot, start),
            };
        };
        let mut mounted = crate::volumes::of_slot(self.state, service, template, slot);
        if let Some(held) = mounted
            .find(|one| one.pinning != Pinning::Never && self.state.operations().holds(&one.name))
        {
            return Err(pins::waiting(&held.name, VolumeObstacle::Held));
        }
        let mut placed = self.decide_among(service, template, slot, Some((node, false)), start);
        if placed.is_err() && operation_tasks::may_stay(self.state, service, slot, node) {
            let mut unconstrained = Template::clone(template);
            unconstrained.spec.placement.constraints.clear();
            placed = self.decide_among(
                service,
                &Arc::new(unconstrained),
                slot,
                Some((node, true)),
                start,
            );
        }
        if let Err(WaitingOn::NoSuitableNode { rejections, .. }) = &placed
            && let Some((_, rejection)) = rejections.first()
        {
            let node = crate::volumes::node_name(self.state, node);
            let rejection = rejection.clone();
            return Err(pins::waiting(
                &volume,
                VolumeObstacle::Node { node, rejection },
            ));
        }
        draft.pins().check_writers(service, template, slot, node)?;
        beside.and(placed)
    }

    /// Returns whether the node of `present` would fit another task of its slot, made from
    /// `template`, once `present` and the slot's other leaving tasks there have terminated.
    pub fn would_do_without(
        &mut self,
        draft: &Draft<'_>,
        service: &Service,
        template: &Template,
        present: &Task,
    ) -> bool {
        self.read_on(draft);
        let Some(footprint) = Footprint::of(present) else {
            return false;
        };
        let own = self.footprints_of(service.id, present.slot);
        let (seats, focus, _) = self.focus_on(service.id);
        focus.in_use.set_aside(own, seats);
        let would_do = explain::would_do(seats, focus, template, &footprint)
            || former_room::would_do(seats, focus, template, &footprint);
        focus.in_use.take_back(seats);
        would_do
    }

    /// Returns whether the node of `present` meets the constraints of `template` and has room for
    /// it in place of `present`. The node's state and availability do not matter, because running
    /// tasks may stay.
    pub fn would_hold(
        &mut self,
        draft: &Draft<'_>,
        service: &Service,
        template: &Template,
        present: &Task,
    ) -> bool {
        self.read_on(draft);
        // An terminated task takes no room.
        let Some(footprint) = Footprint::of(present) else {
            return true;
        };
        let own = self.footprints_of(service.id, present.slot);
        let (seats, focus, _) = self.focus_on(service.id);
        focus.in_use.set_aside(own, seats);
        let present = std::iter::once(&footprint);
        let holds = explain::passes_without(seats, focus, footprint.node, present, |offer| {
            filter::demands(&seats.want(template), offer)
        });
        focus.in_use.take_back(seats);
        holds
    }

    /// Returns a node where `task` is better placed according to the score.
    pub fn better_for(&mut self, service: &Service, task: &Task, gain: MoveGain) -> Option<NodeId> {
        let own = self.footprints_of(service.id, task.slot);
        let (seats, focus, _) = self.focus_on(service.id);
        let present = seats.index_of(task.node_id?)?;
        focus.in_use.set_aside(own, seats);
        let at = focus.ranking(&task.template, seats);
        let better = focus.rankings[at].better(seats, &focus.in_use, present, gain);
        focus.in_use.take_back(seats);
        better
    }

    /// Counts `task` on another node from now on. Its own node keeps the task's room reserved,
    /// because the task leaves only when its replacement serves.
    pub fn relocate(&mut self, task: &Task, to: NodeId) {
        let Some(before) = Footprint::of(task) else {
            return;
        };
        self.note(
            task.id,
            Some(&Task {
                node_id: Some(to),
                ..task.clone()
            }),
        );
        self.keep_room(task.id, before);
    }

    /// Keeps the room of a task without a node free at the volume that an operation holds.
    pub(super) fn keep_room_at_held_volume(&mut self, task: &Task) {
        let state = self.state;
        let mut held = state
            .operations()
            .active
            .iter()
            .filter(|one| one.holds_volumes());
        let own = held.find(|one| {
            crate::volumes::of_task(state, task).any(|mounted| {
                mounted.pinning != Pinning::Never && one.spec.has_volume(&mounted.name)
            })
        });
        if let Some(footprint) = own.and_then(|one| {
            Footprint::of(&Task {
                node_id: one.source,
                ..task.clone()
            })
        }) {
            self.keep_room(task.id, footprint);
        }
    }

    fn keep_room(&mut self, task: TaskId, footprint: Footprint) {
        let left = Footprint {
            active: false,
            ..footprint
        };
        if let Some(seats) = &mut self.seats {
            count(seats, &mut self.focuses, &left, true);
        }
        self.moved.push((task, left));
    }

    /// Counts a successor of `task` on the node, if it fits there.
    pub(crate) fn reserve(&mut self, task: &Task, node: NodeId) -> Result<(), FilterFailure> {
        let (seats, focus, _) = self.focus_on(task.service_id);
        let seat = seats.at(seats.index_of(node).ok_or(FilterFailure::NodeDown)?);
        filter::check(
            &seats.want(&task.template),
            &seat.offer(focus.in_use.on(node)),
        )?;
        self.note(
            task.id,
            Some(&Task {
                node_id: Some(node),
                ..task.clone()
            }),
        );
        Ok(())
    }

    /// Returns how many tasks of all services should run on the node.
    pub fn active_on(&mut self, node: NodeId) -> u32 {
        let seats = match self.seats.take() {
            Some(seats) => seats,
            None => self.count_all(),
        };
        let active = seats
            .index_of(node)
            .map_or(0, |index| seats.at(index).in_use.active);
        self.seats = Some(seats);
        active
    }

    fn read_on(&mut self, draft: &Draft<'_>) {
        for id in draft.written_since(self.read) {
            // Most written tasks are new. A search for them in a large state takes long.
            let stored = if draft.creates(*id) {
                None
            } else {
                self.state.task(*id)
            };
            self.replace(*id, stored, draft.task(*id));
            self.read += 1;
        }
    }

    /// Records that the row `id` is now `task`. None means that it was deleted.
    fn note(&mut self, id: TaskId, task: Option<&Task>) {
        self.replace(id, self.state.task(id), task);
    }

    /// `stored` is the row in the state.
    fn replace(&mut self, id: TaskId, stored: Option<&Task>, task: Option<&Task>) {
        let after = task.and_then(Footprint::of);
        let before = match self.drafted.insert(id, after.clone()) {
            Some(drafted) => drafted,
            None => {
                if let Some(row) = task.or(stored) {
                    let row = (row.service_id, row.slot, id);
                    self.drafted_by_slot.insert(row);
                }
                let footprint = stored.and_then(Footprint::of);
                let replaced = footprint.clone().map(|footprint| (id, footprint));
                self.replaced.extend(replaced);
                footprint
            }
        };
        if let Some(seats) = &mut self.seats {
            for (footprint, comes) in [(&before, false), (&after, true)] {
                if let Some(footprint) = footprint {
                    count(seats, &mut self.focuses, footprint, comes);
                }
            }
        }
    }

    fn decide(
        &mut self,
        service: &Service,
        template: &Arc<Template>,
        slot: Slot,
        start: StartCondition,
    ) -> Result<NodeId, WaitingOn> {
        let only = match slot {
            Slot::Number(_) => None,
            Slot::Node(node) => Some((node, false)),
        };
        self.decide_among(service, template, slot, only, start)
    }

    /// `only` is the node that the task must run on, if there is one, and whether its availability is ignored.
    fn decide_among(
        &mut self,
        service: &Service,
        template: &Arc<Template>,
        slot: Slot,
        only: Option<(NodeId, bool)>,
        start: StartCondition,
    ) -> Result<NodeId, WaitingOn> {
        let own = self.footprints_of(service.id, slot);
        let state = self.state;
        let (seats, focus, common) = self.focus_on(service.id);
        focus.in_use.set_aside(own, seats);
        match start {
            StartCondition::AtOnce => {}
            StartCondition::AfterPredecessor | StartCondition::At(_) => {
                focus.in_use.set_ports_aside(seats)
            }
        }
        let placed = match only {
            None => match focus.best_unused(common, template, seats) {
                Some(node) => Ok(node),
                None => {
                    let at = focus.ranking(template, seats);
                    let best = focus.rankings[at].best(seats, &focus.in_use);
                    best.ok_or_else(|| explain::every_seat(seats, focus, template, at))
                }
            },
            Some((node, may_stay)) => explain::one_seat(seats, focus, template, node, may_stay),
        };
        let placed = placed.or_else(|why| {
            let former = state.tasks_of_slot(service.id, slot);
            former_room::place(seats, focus, template, former, only).unwrap_or(Err(why))
        });
        focus.in_use.take_back(seats);
        placed
    }

    fn focus_on(
        &mut self,
        service: ServiceId,
    ) -> (
        &mut NodeSeats<'a>,
        &mut ServiceCache<'a>,
        &mut Option<Ranking>,
    ) {
        let seats = match self.seats.take() {
            Some(seats) => seats,
            None => self.count_all(),
        };
        let known = self
            .focuses
            .iter()
            .rposition(|focus| focus.service == service);
        match known {
            Some(at) => self.focuses[at..].rotate_left(1),
            None => {
                if self.focuses.len() == FOCUSES_MAX {
                    self.focuses.remove(0);
                }
                let in_use = self.count_service(service, &seats);
                self.focuses
                    .push(ServiceCache::new(service, in_use, &seats));
            }
        }
        (
            self.seats.insert(seats),
            self.focuses
                .last_mut()
                .expect("a focus was found or pushed"),
            &mut self.common,
        )
    }

    fn count_all(&self) -> NodeSeats<'a> {
        let mut seats = NodeSeats::of(self.state, self.liveness, self.now);
        self.replaced
            .values()
            .for_each(|stored| seats.give_back(stored));
        let drafted = self.drafted.values().flatten();
        drafted.for_each(|drafted| seats.take(drafted));
        self.moved.iter().for_each(|(_, left)| seats.take(left));
        seats
    }

    fn count_service(&self, service: ServiceId, seats: &NodeSeats<'a>) -> ServiceUse<'a> {
        let mut in_use = ServiceUse::of(self.state, service, self.now, seats);
        let range = (service, Slot::Number(0), TaskId::from_bits(0))..;
        let drafted = self.drafted_by_slot.range(range);
        for (.., id) in drafted.take_while(|(of, ..)| *of == service) {
            let stored = self.replaced.get(id);
            let drafted = self.drafted.get(id).and_then(Option::as_ref);
            for (footprint, comes) in [(stored, false), (drafted, true)] {
                if let Some(footprint) = footprint.filter(|footprint| footprint.active) {
                    in_use.count(footprint.node, comes);
                }
            }
        }
        in_use
    }

    /// Returns what the tasks of the slot hold at present.
    fn footprints_of(&self, service: ServiceId, slot: Slot) -> Vec<Footprint> {
        let stored = self.state.tasks_of_slot(service, slot);
        let unchanged = stored
            .filter(|task| !self.drafted.contains_key(&task.id))
            .filter_map(Footprint::of);
        let id = TaskId::from_bits;
        let drafted = self
            .drafted_by_slot
            .range((service, slot, id(0))..=(service, slot, id(u128::MAX)))
            .filter_map(|(.., id)| self.drafted.get(id).cloned().flatten());
        let moved = self.moved.iter().map(|(_, left)| left);
        let moved = moved.filter(|left| (left.service, left.slot) == (service, slot));
        unchanged.chain(drafted).chain(moved.cloned()).collect()
    }
}

/// Counts what a task holds, or no longer holds.
fn count(
    seats: &mut NodeSeats<'_>,
    focuses: &mut [ServiceCache<'_>],
    footprint: &Footprint,
    comes: bool,
) {
    if comes {
        seats.take(footprint)
    } else {
        seats.give_back(footprint)
    }
    let of_service = |focus: &&mut ServiceCache<'_>| focus.service == footprint.service;
    if footprint.active
        && let Some(focus) = focuses.iter_mut().find(of_service)
    {
        focus.in_use.count(footprint.node, comes);
    }
}
