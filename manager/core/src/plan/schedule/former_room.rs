//! Lets a slot keep the room that it had, although its node now keeps that memory for the host.
//!
//! An upgrade or a larger `--system-memory` can leave a node with more reservations than it has memory for tasks. A
//! task that exits there must still restart.

use muster_types::{
    id::NodeId,
    node::{Availability, SystemMemory},
    task::{Task, Template},
    waiting::{FilterFailure, WaitingOn},
};

use super::{
    explain, filter, focus::ServiceCache, footprint::Footprint, offer::NodeOffer, seats::NodeSeats,
};

/// Returns the node of the slot's last task, or that the next task has to wait for that one to stop. `only` is as in
/// [`super::Placer::decide_among`].
pub(super) fn place<'t>(
    seats: &NodeSeats<'_>,
    focus: &ServiceCache<'_>,
    template: &Template,
    slot: impl Iterator<Item = &'t Task>,
    only: Option<(NodeId, bool)>,
) -> Option<Result<NodeId, WaitingOn>> {
    let placed: Vec<_> = slot.filter(|task| task.node_id.is_some()).collect();
    let last = placed
        .iter()
        .max_by_key(|task| (task.created_at, task.id))?;
    let node = last.node_id?;
    let (wanted, may_stay) = only.unwrap_or((node, false));
    // A rollback can need more than the last task had.
    let had_room =
        |task: &&Task| task.node_id == Some(node) && applies(seats, node, template, &task.template);
    if wanted != node || !placed.iter().any(had_room) {
        return None;
    }
    if last.holds_resources() {
        let mut leaving = focus.in_use.leaving();
        return leaving
            .any(|gone| would_do(seats, focus, template, gone))
            .then_some(Err(WaitingOn::Predecessor));
    }
    let offer = seats.at(seats.index_of(node)?).offer(focus.in_use.on(node));
    check(seats, template, &offer, may_stay)
        .is_ok()
        .then_some(Ok(node))
}

/// Returns whether a task of the template can take the room of `gone` once that has terminated.
pub(super) fn would_do(
    seats: &NodeSeats<'_>,
    focus: &ServiceCache<'_>,
    template: &Template,
    gone: &Footprint,
) -> bool {
    applies(seats, gone.node, template, &gone.template)
        && explain::passes_without(seats, focus, gone.node, std::iter::once(gone), |offer| {
            check(seats, template, offer, false)
        })
}

fn applies(seats: &NodeSeats<'_>, node: NodeId, next: &Template, last: &Template) -> bool {
    let reserved = |template: &Template| template.spec.resources.reservations.memory_bytes;
    (1..=reserved(last)).contains(&reserved(next))
        && seats
            .index_of(node)
            .map(|index| seats.at(index).node)
            .is_some_and(|node| {
                node.description
                    .iter()
                    .any(|host| node.spec.system_memory.bytes(host) > 0)
            })
}

fn check(
    seats: &NodeSeats<'_>,
    template: &Template,
    offer: &NodeOffer<'_>,
    may_stay: bool,
) -> Result<(), FilterFailure> {
    let mut node = offer.node.clone();
    node.spec.system_memory = SystemMemory::Bytes(0);
    if may_stay {
        node.spec.availability = Availability::Active;
    }
    filter::check(
        &seats.want(template),
        &NodeOffer {
            node: &node,
            ..*offer
        },
    )
}
