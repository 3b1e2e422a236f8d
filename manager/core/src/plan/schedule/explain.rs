//! Explains why a slot gets no node, using the refusals of the filters that turned the nodes down.

use std::collections::BTreeMap;

use muster_types::{
    id::NodeId,
    task::Template,
    waiting::{Refusal, WaitingOn},
};

use super::{
    filter,
    focus::Focus,
    footprint::Footprint,
    offer::Offer,
    seats::{Seat, Seats},
};

/// Maximum number of refusals in a reason. The reason is stored with each task that waits for it,
/// and every engine may be unavailable for a reason of its own.
const REFUSALS_MAX: usize = 8;

/// Returns the only node for a global or pinned slot, or what the node lacks.
pub(super) fn one_seat(
    seats: &Seats<'_>,
    focus: &Focus<'_>,
    template: &Template,
    node: NodeId,
) -> Result<NodeId, WaitingOn> {
    let Some(index) = seats.index_of(node) else {
        return Err(WaitingOn::NoNodes);
    };
    match filter::check(
        &seats.want(template),
        &seats.at(index).offer(focus.in_use.on(node)),
    ) {
        Ok(()) => Ok(node),
        Err(_) if waits_for_predecessor(seats, focus, template) => Err(WaitingOn::Predecessor),
        Err(refusal) => Err(WaitingOn::NoSuitableNode {
            nodes: 1,
            refusals: vec![(1, refusal)],
        }),
    }
}

/// Returns why none of the nodes fits. `at` is the index of the template's ranking.
pub(super) fn every_seat(
    seats: &Seats<'_>,
    focus: &mut Focus<'_>,
    template: &Template,
    at: usize,
) -> WaitingOn {
    if seats.iter().all(|seat| seat.node.description.is_none()) {
        return WaitingOn::NoNodes;
    }
    if waits_for_predecessor(seats, focus, template) {
        return WaitingOn::Predecessor;
    }
    if let Some((changes, waiting)) = &focus.rankings[at].explained
        && *changes == seats.change_count()
    {
        return waiting.clone();
    }
    let want = seats.want(template);
    let offers = seats
        .iter()
        .map(|seat| seat.offer(focus.in_use.on(seat.node.id)));
    let refusals = offers.filter_map(|offer| filter::check(&want, &offer).err());
    let waiting = WaitingOn::NoSuitableNode {
        nodes: u32::try_from(seats.len()).unwrap_or(u32::MAX),
        refusals: tally(refusals),
    };
    focus.rankings[at].explained = Some((seats.change_count(), waiting.clone()));
    waiting
}

/// Returns whether a node would fit once a leaving task of this slot has ended.
fn waits_for_predecessor(seats: &Seats<'_>, focus: &Focus<'_>, template: &Template) -> bool {
    focus
        .in_use
        .leaving()
        .any(|leaving| would_do(seats, focus, template, leaving))
}

/// Returns whether the node of `gone` would fit once that task and the slot's other leaving tasks
/// there have ended.
pub(super) fn would_do(
    seats: &Seats<'_>,
    focus: &Focus<'_>,
    template: &Template,
    gone: &Footprint,
) -> bool {
    let leaving = focus
        .in_use
        .leaving()
        .filter(|leaving| leaving.node == gone.node);
    let ended = leaving.chain(Some(gone).filter(|gone| gone.active));
    passes_without(seats, focus, gone.node, ended, |offer| {
        filter::check(&seats.want(template), offer)
    })
}

/// Returns whether the node passes the check once these tasks on it have ended.
pub(super) fn passes_without<'f>(
    seats: &Seats<'_>,
    focus: &Focus<'_>,
    node: NodeId,
    ended: impl Iterator<Item = &'f Footprint>,
    check: impl FnOnce(&Offer<'_>) -> Result<(), Refusal>,
) -> bool {
    let Some(index) = seats.index_of(node) else {
        return false;
    };
    let mut in_use = seats.at(index).in_use.clone();
    ended.for_each(|ended| in_use.give_back(&ended.template, ended.active));
    let seat = Seat {
        in_use,
        ..*seats.at(index)
    };
    check(&seat.offer(focus.in_use.on(node))).is_ok()
}

/// Counts the refusals, the most frequent first. Equal counts are in the order of [`Refusal`].
fn tally(refusals: impl Iterator<Item = Refusal>) -> Vec<(u32, Refusal)> {
    let mut counts: BTreeMap<Refusal, (u32, u64)> = BTreeMap::new();
    for refusal in refusals {
        let (cause, free) = without_free(refusal);
        let (count, free_max) = counts.entry(cause).or_default();
        *count += 1;
        *free_max = free.max(*free_max);
    }
    let mut tallied: Vec<(u32, Refusal)> = counts
        .into_iter()
        .map(|(cause, (count, free_max))| (count, with_free(cause, free_max)))
        .collect();
    tallied.sort_by_key(|(count, _)| std::cmp::Reverse(*count));
    tallied.truncate(REFUSALS_MAX);
    tallied
}

/// Separates the free amount, which differs from node to node, from the cause of the refusal.
fn without_free(refusal: Refusal) -> (Refusal, u64) {
    match refusal {
        Refusal::Cpu { asked, free_max } => (Refusal::Cpu { asked, free_max: 0 }, free_max),
        Refusal::Memory { asked, free_max } => (Refusal::Memory { asked, free_max: 0 }, free_max),
        Refusal::NodeDown
        | Refusal::NodeUnknown
        | Refusal::NodePaused
        | Refusal::NodeDrained
        | Refusal::EngineUnavailable(_)
        | Refusal::Constraint(_)
        | Refusal::Platform(_)
        | Refusal::HostPort(_)
        | Refusal::MaxReplicas(_)
        | Refusal::NetworksUnavailable(_)
        | Refusal::TooOld => (refusal, 0),
    }
}

fn with_free(cause: Refusal, free_max: u64) -> Refusal {
    match cause {
        Refusal::Cpu { asked, free_max: _ } => Refusal::Cpu { asked, free_max },
        Refusal::Memory { asked, free_max: _ } => Refusal::Memory { asked, free_max },
        Refusal::NodeDown
        | Refusal::NodeUnknown
        | Refusal::NodePaused
        | Refusal::NodeDrained
        | Refusal::EngineUnavailable(_)
        | Refusal::Constraint(_)
        | Refusal::Platform(_)
        | Refusal::HostPort(_)
        | Refusal::MaxReplicas(_)
        | Refusal::NetworksUnavailable(_)
        | Refusal::TooOld => cause,
    }
}
