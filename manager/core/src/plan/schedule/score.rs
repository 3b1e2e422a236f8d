//! Score of the nodes that pass the filters. The derived order of these structs *is* the policy,
//! and the least score is best.

use std::cmp::Reverse;

use super::{
    seats::{NodeSeat, NodeSeats, SeatIndex},
    service_use::FAILURES_MANY,
};

/// Nodes whose loads are within one of this many steps are compared by their numbers of tasks.
const LOAD_STEPS: u128 = 20;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Score {
    /// Comes before the spread. A bad node has the fewest tasks because they fail there, so the
    /// spread would send it more. If a template fails everywhere, all nodes are equal in this.
    pub reliability: Reliability,
    /// This service's tasks in the node's branch of each preference, starting with the first
    /// preference.
    pub branches: Vec<u32>,
    pub node: NodeScore,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reliability {
    Good,
    /// The node flaps, or it lacks memory or disk space, or would with the task.
    Strained,
    FailsOften,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NodeScore {
    pub reliability: Reliability,
    /// Active tasks of this service on the node.
    pub of_service: u32,
    /// Steps of the unreserved memory that tasks are estimated to use.
    pub memory_load: u32,
    /// Active tasks of all services on the node.
    pub of_all: u32,
    pub free_memory_bytes: Reverse<u64>,
    pub free_nano_cpus: Reverse<u64>,
    /// In the order of node ids.
    pub seat: SeatIndex,
}

/// Improvement that a move has to bring, in the order of [`Score`] but without free resources. Task
/// sizes differ, so moves for free resources would never converge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveGain {
    /// A better spread of the service.
    Spread,
    /// A better spread, or the same spread and fewer tasks of all services on the node.
    Load,
}

impl Score {
    /// Returns whether this place is better than the present one. The task itself is counted in
    /// neither, so the difference is at least one task. Each move therefore reduces the sums of
    /// squares, and no sequence of moves goes on for ever.
    pub(super) fn is_gain_over(&self, present: &Self, gain: MoveGain) -> bool {
        let spread = (&self.branches, self.node.of_service)
            .cmp(&(&present.branches, present.node.of_service));
        match gain {
            MoveGain::Spread => spread.is_lt(),
            MoveGain::Load => spread
                .then(self.node.of_all.cmp(&present.node.of_all))
                .is_lt(),
        }
    }
}

impl Reliability {
    pub(super) fn of(seat: &NodeSeat<'_>, failures: u32, task_bytes: u64) -> Self {
        if failures >= FAILURES_MANY {
            Reliability::FailsOften
        } else if seat.is_short_of(task_bytes) {
            Reliability::Strained
        } else {
            Reliability::Good
        }
    }
}

impl NodeScore {
    pub(super) fn of(
        seats: &NodeSeats<'_>,
        index: SeatIndex,
        of_service: u32,
        reliability: Reliability,
    ) -> Self {
        let seat = seats.at(index);
        let free = seat.free();
        let load = seat.estimated * LOAD_STEPS / u128::from(free.memory_bytes.max(1));
        Self {
            reliability,
            of_service,
            memory_load: load.try_into().unwrap_or(u32::MAX),
            of_all: seat.in_use.active,
            free_memory_bytes: Reverse(free.memory_bytes),
            free_nano_cpus: Reverse(free.nano_cpus),
            seat: index,
        }
    }
}
