//! Distribution of one service's tasks: how many run on each node, which ones belong to the slot
//! that is being placed, and where tasks failed recently.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use muster_types::{
    id::{NodeId, ServiceId},
    task::{Task, Template},
    task_state::TaskState,
    time::Timestamp,
};

use super::{
    footprint::Footprint,
    seats::{NodeSeats, SeatIndex},
};
use crate::state::{State, counts::OfService};

/// Number of failures of one template on one node within [`FAILURES_WINDOW`] after which other
/// nodes are tried first. Both values are Swarm's. The default history keeps the same number of
/// rows per slot.
pub(super) const FAILURES_MANY: u32 = 5;
pub(super) const FAILURES_WINDOW: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct ServiceUse<'a> {
    stored: Option<&'a OfService>,
    /// Estimated bytes of one task beyond its reservation.
    weight: u64,
    /// Counts that the plan has changed.
    active: BTreeMap<NodeId, u32>,
    /// Each failure with its [`weight`].
    failures: Vec<(SeatIndex, Arc<Template>, u32)>,
    /// Tasks of the slot that is being placed. The active ones are not counted.
    aside: Vec<Footprint>,
    /// The host ports of these tasks are not counted either.
    has_ports_aside: bool,
}

impl<'a> ServiceUse<'a> {
    /// Returns the use as it is in the state.
    pub(super) fn of(
        state: &'a State,
        service: ServiceId,
        now: Timestamp,
        seats: &NodeSeats<'_>,
    ) -> Self {
        let stored = state.counts_of_service(service);
        let failed = stored.into_iter().flat_map(|stored| &stored.failed);
        let failures = failed
            .filter_map(|id| state.task(*id))
            .filter(|task| now.since(task.status.at) < FAILURES_WINDOW)
            .filter(|task| !was_lost(task, state.tasks_of_slot(service, task.slot)))
            .filter_map(|task| {
                let seat = seats.index_of(task.node_id?)?;
                Some((seat, Arc::clone(&task.template), weight(task)))
            });
        Self {
            stored,
            weight: seats.weight(service),
            failures: failures.collect(),
            ..Self::default()
        }
    }

    /// Returns the memory that a task of the template is expected to use.
    pub(super) fn task_bytes(&self, template: &Template) -> u64 {
        self.weight
            .saturating_add(template.spec.resources.reservations.memory_bytes)
    }

    /// Counts one more or one less task that should run on the node.
    pub(super) fn count(&mut self, node: NodeId, comes: bool) {
        let before = self.on(node);
        let after = if comes {
            before + 1
        } else {
            before.saturating_sub(1)
        };
        self.active.insert(node, after);
    }

    /// Returns how often this exact template failed on each seat recently.
    pub(super) fn failures_of(&self, template: &Template) -> BTreeMap<SeatIndex, u32> {
        let mut counts = BTreeMap::new();
        for (seat, _, weight) in self
            .failures
            .iter()
            .filter(|(_, failed, _)| **failed == *template)
        {
            *counts.entry(*seat).or_default() += weight;
        }
        counts
    }

    /// Returns the number of active tasks on the node.
    pub(super) fn on(&self, node: NodeId) -> u32 {
        let stored = || self.stored?.active.get(&node);
        let changed = self.active.get(&node);
        changed.or_else(stored).copied().unwrap_or(0)
    }

    /// Returns the tasks that leave the slot that is being placed.
    pub(super) fn leaving(&self) -> impl Iterator<Item = &Footprint> {
        self.aside.iter().filter(|footprint| !footprint.active)
    }

    /// Excludes the slot's own tasks from the counts until [`ServiceUse::take_back`].
    pub(super) fn set_aside(&mut self, slot: Vec<Footprint>, seats: &mut NodeSeats<'_>) {
        debug_assert!(self.aside.is_empty(), "one slot is placed at a time");
        for own in slot.iter().filter(|own| own.active) {
            self.count(own.node, false);
            seats.count_out(own);
        }
        self.aside = slot;
    }

    /// Also excludes the host ports of the slot's own tasks. A task that is prepared now binds them
    /// only after these tasks have terminated.
    pub(super) fn set_ports_aside(&mut self, seats: &mut NodeSeats<'_>) {
        self.has_ports_aside = true;
        for own in self.aside.iter().filter(|own| own.has_ports()) {
            seats.free_ports(own.node, &own.template);
        }
    }

    pub(super) fn take_back(&mut self, seats: &mut NodeSeats<'_>) {
        let has_ports = std::mem::take(&mut self.has_ports_aside);
        for own in std::mem::take(&mut self.aside) {
            if has_ports && own.has_ports() {
                seats.bind_ports(own.node, &own.template);
            }
            if own.active {
                self.count(own.node, true);
                seats.count_in(&own);
            }
        }
    }
}

/// Returns the number of failures that an terminated task counts as. A node rejects a task for what
/// it lacks, such as the image or the source of a mount, and would reject the next one too.
fn weight(task: &Task) -> u32 {
    if task.status.state == TaskState::Rejected {
        FAILURES_MANY
    } else {
        1
    }
}

/// Returns whether the task was lost with its node: its slot had another task before this one was
/// known to have failed. A failure of the host's power says nothing about the host once it is back.
/// `slot` has all rows of the task's slot.
fn was_lost<'t>(task: &Task, slot: impl Iterator<Item = &'t Task>) -> bool {
    let later = slot.filter(|later| later.created_at > task.created_at);
    later
        .min_by_key(|later| later.created_at)
        .is_some_and(|next| {
            next.template_version == task.template_version
                && next.restarts.attempts <= task.restarts.attempts
        })
}
