//! Finds the tasks without data that are in the way of a project: those whose room its volumes need, and those that
//! cannot follow it to another node.

use std::{cmp::Reverse, collections::BTreeSet};

use muster_types::{
    id::NodeId,
    resources::Resources,
    task::{Task, Template},
    waiting::FilterFailure,
};

use super::{HomeSlot, data_home, largest_share, movable_tasks_among};
use crate::{
    cluster::liveness::ClusterView,
    plan::{
        pins::Pins,
        schedule::{Placer, filter},
    },
    volumes::homes::Application,
};

/// Returns the tasks that have to leave the home to make room for services with volumes, and a node that takes them.
/// Returns `None` if there is enough room, or if their departure would not free enough.
pub(crate) fn crowding_tasks<'a>(
    view: ClusterView<'a>,
    application: &Application<'_>,
) -> Option<(NodeId, Vec<&'a Task>)> {
    let state = view.state;
    let mut placer = Placer::new(state, view.liveness, view.now);
    let pins = Pins::new(state);
    let slots = placer.home_slots(&pins, application);
    let home = state.node(data_home(&slots)?)?;
    let missing = slots
        .iter()
        .filter(|slot| slot.has_volumes)
        .filter(|slot| !slot.service.spec.mode.is_job() && !slot.service.spec.is_stopped())
        .map(|slot| slot.missing_on(home))
        .fold(Resources::default(), Resources::saturating_add);
    if missing == Resources::default() {
        return None;
    }
    let seats = placer.count_all();
    let free = seats.at(seats.index_of(home.id)?).free();
    let mut lacking = missing.saturating_sub(free);

    // The largest go first, so few have to go.
    let mut candidates: Vec<&HomeSlot<'_>> = slots
        .iter()
        .filter(|slot| !slot.has_volumes && slot.is_free() && slot.task_node == Some(home.id))
        .collect();
    candidates.sort_by_key(|slot| {
        let held = slot.held_on(home.id);
        let is_constrained = !slot.service.spec.task.placement.constraints.is_empty();
        (
            is_constrained,
            Reverse(held.memory_bytes),
            Reverse(held.nano_cpus),
        )
    });
    let mut leaving = BTreeSet::new();
    for slot in candidates {
        let rest = lacking.saturating_sub(slot.held_on(home.id));
        if rest != lacking {
            leaving.insert((slot.service.id, slot.slot));
            lacking = rest;
        }
    }
    if leaving.is_empty() || lacking != Resources::default() {
        return None;
    }
    for to in placer.rank_homes(&pins, application.stack, &slots) {
        let tasks = movable_tasks_among(view, application, to, |service, slot| {
            leaving.contains(&(service, slot))
        });
        if tasks.len() == leaving.len() {
            return Some((to, tasks));
        }
    }
    None
}

/// Returns a service at the home that a move to `to` would leave behind, and what keeps it from that node. Constraints
/// and reservations do not count, because they may place a service elsewhere.
pub(crate) fn stranded_service(
    view: ClusterView<'_>,
    application: &Application<'_>,
    to: NodeId,
) -> Option<(String, String)> {
    let placer = Placer::new(view.state, view.liveness, view.now);
    let slots = placer.home_slots(&Pins::new(view.state), application);
    let (home, _) = largest_share(&slots).filter(|(node, _)| *node != to)?;
    let seats = placer.count_all();
    let offer = seats.at(seats.index_of(to)?).offer(0);
    for slot in &slots {
        let service = slot.service;
        // Another replica may serve on that node already.
        let is_single = service.spec.mode.replicas() == Some(1);
        if !(is_single && slot.is_free() && slot.task_node == Some(home)) {
            continue;
        }
        let mut template = Template::clone(&service.template);
        template.spec.resources.reservations = Resources::default();
        let reason = match filter::check(&seats.want(&template), &offer) {
            Ok(()) if !slot.has_paths_on(to) => {
                "lacks the files at a path that it mounts".to_owned()
            }
            Ok(()) | Err(FilterFailure::Constraint(_)) => continue,
            Err(failure) => failure.describe_for(1),
        };
        return Some((service.spec.name.clone(), reason));
    }
    None
}
