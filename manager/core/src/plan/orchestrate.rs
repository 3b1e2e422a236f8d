//! Determines the slots that a service should have, and its surplus slots. Missing slots are
//! returned as empty views, which the later stages fill.

mod job;

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    id::{NodeId, ServiceId},
    node::Node,
    service::{JobRun, Mode, Service},
    task::{Slot, Task},
    time::Timestamp,
    waiting::FilterFailure,
};

use super::{
    canary,
    dirty::PlanScope,
    disruption::awaited_until,
    output::ACTIONS_MAX,
    pass::PlanPass,
    reap, schedule,
    view::{SlotView, Slots, serves, slots_of},
};
use crate::state::State;

/// Slots of a service, sorted by what its spec requires.
#[derive(Clone, Debug, Default)]
pub(super) struct DesiredSlots<'a> {
    /// Slots to fill.
    pub(super) slots: Slots<'a>,
    /// Slots that are no longer wanted. They are removed together with their history.
    gone: Vec<SlotView<'a>>,
    /// Slots that are not wanted at present. Their nodes may run the service again.
    left: Vec<SlotView<'a>>,
    /// Slots beyond what one plan can fill were left out.
    is_cut: bool,
    /// Time at which more slots may get a task although nothing is reported.
    wake: Option<Timestamp>,
}

/// Returns the number of replicas that have no slot yet.
pub(super) fn missing_slots(state: &State, id: ServiceId) -> usize {
    match state.service(id).map(|service| service.spec.mode) {
        Some(Mode::Replicated { replicas }) => {
            let existing = state.counts_of_service(id).map_or(0, |of| of.slots);
            usize::try_from(replicas)
                .unwrap_or(usize::MAX)
                .saturating_sub(existing)
        }
        Some(Mode::ReplicatedJob {
            completions,
            max_concurrent,
        }) => {
            let places = max_concurrent.unwrap_or(completions).min(completions);
            usize::try_from(places).unwrap_or(usize::MAX)
        }
        Some(Mode::Global | Mode::GlobalJob) | None => 0,
    }
}

pub(super) fn orchestrate<'a>(
    pass: &PlanPass<'a, '_>,
    service: &Service,
    rows: &[&'a Task],
    part: &PlanScope,
) -> DesiredSlots<'a> {
    let slots = slots_of(pass, service, rows);
    if service.is_dormant() {
        return DesiredSlots {
            left: slots.into_values().collect(),
            ..DesiredSlots::default()
        };
    }
    if let Some(run) = service.run.as_deref() {
        return of_job(pass, service, run, slots, part);
    }
    match (service.spec.mode, part) {
        (Mode::Replicated { replicas }, PlanScope::Whole) => {
            replicated(pass, service, slots, replicas)
        }
        // The number of slots is right, and old rows beside them are history.
        (Mode::Replicated { .. }, PlanScope::Slots(_)) => DesiredSlots {
            slots: slots
                .into_iter()
                .filter(|(_, view)| view.exists())
                .collect(),
            ..DesiredSlots::default()
        },
        (Mode::Global, _) => global(pass, service, slots, nodes_of(pass, part)),
        // Each job has a run.
        (Mode::ReplicatedJob { .. } | Mode::GlobalJob, _) => DesiredSlots::default(),
    }
}

fn of_job<'a>(
    pass: &PlanPass<'a, '_>,
    service: &Service,
    run: &JobRun,
    slots: Slots<'a>,
    part: &PlanScope,
) -> DesiredSlots<'a> {
    match service.spec.mode {
        Mode::ReplicatedJob {
            completions,
            max_concurrent,
        } => job::replicated(pass, run, slots, completions, max_concurrent),
        Mode::GlobalJob => job::on_nodes(pass, service, run, slots, nodes_of(pass, part)),
        // Only jobs have runs.
        Mode::Replicated { .. } | Mode::Global => DesiredSlots::default(),
    }
}

/// Returns the nodes whose slots are checked.
fn nodes_of<'p, 'a: 'p>(
    pass: &'p PlanPass<'a, '_>,
    part: &'p PlanScope,
) -> Box<dyn Iterator<Item = &'a Node> + 'p> {
    match part {
        PlanScope::Whole => Box::new(pass.draft.nodes()),
        PlanScope::Slots(wanted) => Box::new(wanted.iter().filter_map(|slot| match slot {
            Slot::Node(node) => pass.draft.node(*node),
            Slot::Number(_) => None,
        })),
    }
}

/// Marks the tasks of unwanted slots for shutdown.
pub(super) fn dismiss(pass: &mut PlanPass<'_, '_>, service: &Service, wanted: &DesiredSlots<'_>) {
    if wanted.is_cut {
        pass.again.insert(service.id);
    }
    if let Some(at) = wanted.wake {
        pass.wake_at(service.id, at);
    }
    let gone = wanted
        .gone
        .iter()
        .flat_map(|view| &view.rows)
        .map(|task| (task, true));
    let left = wanted
        .left
        .iter()
        .flat_map(|view| &view.rows)
        .map(|task| (task, false));
    for (task, is_gone) in gone.chain(left) {
        if pass.draft.is_full() {
            pass.again.insert(service.id);
            return;
        }
        if is_gone {
            reap::discard(pass, task)
        } else {
            pass.draft.retire(task.id)
        }
    }
}

/// Sorts the slots of a replicated service.
fn replicated<'a>(
    pass: &PlanPass<'a, '_>,
    service: &Service,
    mut slots: Slots<'a>,
    replicas: u32,
) -> DesiredSlots<'a> {
    // During an update with canaries, more slots than `replicas` may stay.
    let kept = canary::replicas_kept(service);
    let existing = slots.values().filter(|view| view.exists()).count();
    let count = |replicas: u32| usize::try_from(replicas).unwrap_or(usize::MAX);
    let wanted = count(replicas);
    let excess = existing.saturating_sub(wanted.max(count(kept)));
    // A new deployment begins with the lowest slots, which must have the volumes that are in use now. Sidecars
    // need the first slot, and so does the home of a project.
    let state = pass.draft.state();
    let is_sidecar = |other: &Service| {
        other.spec.task.container.options.network_of.as_ref() == Some(&service.spec.name)
    };
    let needs_lowest = || {
        crate::volumes::has_slot_volumes(state, service)
            || crate::volumes::homes::belongs_at_home(state, service, Slot::Number(1))
            || state.services().any(is_sidecar)
    };
    let too_many = if excess > 0 && needs_lowest() {
        slots
            .values()
            .rev()
            .filter(|view| view.exists())
            .map(|view| view.slot)
            .take(excess)
            .collect()
    } else {
        surplus(pass, &slots, excess)
    };
    let gone = too_many
        .iter()
        .filter_map(|slot| slots.remove(slot))
        .collect();
    let missing = wanted.saturating_sub(existing);
    let (slots, is_cut) = fresh(slots, &BTreeSet::new(), missing);
    DesiredSlots {
        slots,
        gone,
        is_cut,
        ..DesiredSlots::default()
    }
}

/// Returns the slots that exist together with `missing` new ones, and whether there are more than
/// fit into one plan. The lowest numbers that are neither in use nor `closed` are used again. Old
/// rows of such a slot are shown with it.
fn fresh<'a>(slots: Slots<'a>, closed: &BTreeSet<Slot>, missing: usize) -> (Slots<'a>, bool) {
    let (mut slots, mut former): (Slots<'a>, Slots<'a>) =
        slots.into_iter().partition(|(_, view)| view.exists());
    // Listing more slots than fit into one plan is useless: the next plan continues from here.
    let is_cut = missing > ACTIONS_MAX;
    let free = (1..=u32::MAX)
        .map(Slot::Number)
        .filter(|slot| !slots.contains_key(slot) && !closed.contains(slot));
    let fresh: Vec<Slot> = free.take(missing.min(ACTIONS_MAX)).collect();
    for slot in fresh {
        slots.insert(
            slot,
            former
                .remove(&slot)
                .unwrap_or_else(|| SlotView::empty(slot)),
        );
    }
    (slots, is_cut)
}

/// Returns the slots to remove: first those that do not serve, then those on the nodes with the
/// most tasks of the service. Among equals, the highest slot goes first. A primary goes last.
fn surplus(pass: &PlanPass<'_, '_>, slots: &Slots<'_>, count: usize) -> Vec<Slot> {
    if count == 0 {
        return Vec::new();
    }

    let mut idle: Vec<Slot> = Vec::new();
    let mut by_node: BTreeMap<NodeId, BTreeSet<Slot>> = BTreeMap::new();
    let mut primary = None;
    for view in slots.values().filter(|view| view.exists()) {
        let ready = view
            .current()
            .find(|task| serves(pass, task) && task.status.is_ready());
        match ready.and_then(|task| task.node_id) {
            Some(_)
                if ready.is_some_and(|task| {
                    crate::services::members::is_primary(pass.draft.state(), &task)
                }) =>
            {
                primary = Some(view.slot)
            }
            Some(node) => {
                by_node.entry(node).or_default().insert(view.slot);
            }
            None => idle.push(view.slot),
        }
    }
    let mut chosen: Vec<Slot> = idle.into_iter().rev().take(count).collect();
    while chosen.len() < count {
        let fullest = by_node
            .values_mut()
            .max_by_key(|slots| (slots.len(), slots.last().copied()));
        match fullest.and_then(BTreeSet::pop_last) {
            Some(slot) => chosen.push(slot),
            None => break,
        }
    }
    chosen.extend(primary.filter(|_| chosen.len() < count));
    chosen
}

/// Returns one slot for each of these nodes that may run the service. A node that is only down,
/// paused or without its engine keeps the slot it has, but gets no new one.
fn global<'a>(
    pass: &PlanPass<'a, '_>,
    service: &Service,
    slots: Slots<'a>,
    nodes: impl Iterator<Item = &'a Node>,
) -> DesiredSlots<'a> {
    let mut wanted = DesiredSlots::default();
    let mut rest = slots;
    for node in nodes {
        let slot = Slot::Node(node.id);
        let view = rest.remove(&slot).unwrap_or_else(|| SlotView::empty(slot));
        let stays = match schedule::eligible(pass.draft.state(), pass.liveness, service, node) {
            Ok(()) => true,
            Err(rejection) => {
                let mut tasks = view.current();
                view.exists() && !is_for_good(service, &rejection)
                    || tasks.any(|task| awaited_until(pass, service, &task).is_some())
            }
        };
        if stays {
            wanted.slots.insert(slot, view);
        } else {
            wanted.left.push(view);
        }
    }
    // Their nodes were removed. A host that comes back is a new node.
    wanted.gone.extend(rest.into_values());
    wanted
}

/// Returns whether the node is no longer meant to run the service.
fn is_for_good(service: &Service, rejection: &FilterFailure) -> bool {
    match rejection {
        FilterFailure::NodeDrained | FilterFailure::Constraint(_) | FilterFailure::Platform(_) => {
            true
        }
        // An update that adds a mistyped path has to fail, and must not empty one node after the other.
        FilterFailure::Path(path) => {
            let is_updating = service
                .rollout
                .as_ref()
                .is_some_and(|rollout| !rollout.state.is_over());
            service
                .previous
                .as_ref()
                .filter(|_| is_updating)
                .is_none_or(|previous| {
                    let mut mounts = previous.spec.task.container.mounts.iter();
                    mounts.any(|mount| mount.needed_path() == Some(path))
                })
        }
        FilterFailure::NodeDown
        | FilterFailure::NodeUnknown
        | FilterFailure::NodePaused
        | FilterFailure::EngineUnavailable(_)
        | FilterFailure::Cpu { .. }
        | FilterFailure::Memory { .. }
        | FilterFailure::HostPort(_)
        | FilterFailure::MaxReplicas(_)
        | FilterFailure::NetworksUnavailable(_)
        | FilterFailure::Device(_)
        | FilterFailure::NetworkOwner(_)
        | FilterFailure::DevicesTaken(_)
        | FilterFailure::TooOld => false,
    }
}
