//! Finds the slots to check again when nodes join, leave or change. This turns the leader loop's
//! hints about nodes into hints about slots. A plan for these slots must equal a plan for
//! everything.

use std::collections::BTreeSet;

use muster_types::{
    id::NodeId,
    task::{Slot, Task},
    time::Timestamp,
};

use super::{dirty::DirtySet, outage::Outage};
use crate::{cluster::liveness::Liveness, state::State};

/// Returns the slots that a change of these nodes can affect: slots with tasks there or on their
/// way there, slots that wait for a node, and the slots that global services have for these nodes.
#[must_use]
pub fn slots_of_nodes(state: &State, nodes: &BTreeSet<NodeId>) -> DirtySet {
    let mut dirty = DirtySet::default();
    if nodes.is_empty() {
        return dirty;
    }
    let there = nodes.iter().flat_map(|node| state.tasks_of_node(*node));
    let is_meant = |task: &&Task| task.moves_to.is_some_and(|to| nodes.contains(&to));
    let waiting = state
        .tasks_without_node()
        .chain(state.moving_tasks().filter(is_meant))
        .filter(|task| task.is_active());
    for task in there.chain(waiting) {
        dirty.add_slot(task.service_id, task.slot);
    }
    let global = state
        .services()
        .filter(|service| service.spec.mode.is_global());
    for service in global {
        for node in nodes {
            dirty.add_slot(service.id, Slot::Node(*node));
        }
    }
    dirty
}

/// Remembers which nodes the last plan held back in an outage, and the state of its clock. An
/// outage can end because of a change far from the affected services, such as the removal of a node
/// or of another service. A clock jump shifts the end of every span that is measured on the clock.
#[derive(Debug, Default)]
pub struct OutageWatch {
    last: Outage,
    lived_since: Timestamp,
}

impl OutageWatch {
    /// Returns the slots with tasks on nodes that are newly held back or newly released, or
    /// everything after a clock jump. Must be called before each plan.
    pub fn changed(&mut self, state: &State, liveness: &Liveness, now: Timestamp) -> DirtySet {
        let lived_since = liveness.lived_since();
        if std::mem::replace(&mut self.lived_since, lived_since) != lived_since {
            self.last = Outage::of(state, liveness, now);
            return DirtySet::Everything;
        }
        if self.last.is_none() && liveness.all_down().next().is_none() {
            return DirtySet::default();
        }
        let outage = Outage::of(state, liveness, now);
        if outage == self.last {
            return DirtySet::default();
        }
        let before = std::mem::replace(&mut self.last, outage);
        let mut dirty = DirtySet::default();
        for node in before.nodes().chain(self.last.nodes()) {
            for task in state.tasks_of_node(node) {
                dirty.add_slot(task.service_id, task.slot);
            }
        }
        dirty
    }
}
