//! Resources that the tasks of all services use on each node. A seat is a node with its use.

use std::collections::BTreeMap;

use muster_types::{
    id::{NodeId, ServiceId},
    node::{Node, NodeState},
    observation::NodeObservation,
    resources::Resources,
    task::Template,
    time::Timestamp,
};

use super::{
    footprint::Footprint,
    offer::{NodeOffer, PlacementRequest},
};
use crate::{
    cluster::liveness::Liveness,
    services::memory,
    state::{State, counts::NodeUse},
};

/// Index of a node in [`NodeSeats`]. It stays the same for the whole pass and follows the order of node
/// ids.
pub(super) type SeatIndex = usize;

#[derive(Debug)]
pub(super) struct NodeSeat<'a> {
    pub node: &'a Node,
    pub state: NodeState,
    pub in_use: NodeUse,
    /// Bytes that its active tasks are estimated to use beyond their reservations.
    pub estimated: u128,
    pub is_strained: bool,
}

#[derive(Debug)]
pub(super) struct NodeSeats<'a> {
    state: &'a State,
    seats: Vec<NodeSeat<'a>>,
    weights: BTreeMap<ServiceId, u64>,
    /// Seats in the order in which they changed, with repetitions. A reader remembers its position.
    changes: Vec<SeatIndex>,
}

impl NodeSeat<'_> {
    /// Returns the resources that are not reserved. A node that has not described itself yet has
    /// none.
    pub(super) fn free(&self) -> Resources {
        free(self.node, &self.in_use)
    }

    /// Returns whether the node is strained, or is estimated to be with a task of this size.
    pub(super) fn is_short_of(&self, bytes: u64) -> bool {
        self.is_strained || self.estimated + u128::from(bytes) > self.free().memory_bytes.into()
    }

    /// Returns what the node offers to a service that has `replicas` other tasks there.
    pub(super) fn offer(&self, replicas: u32) -> NodeOffer<'_> {
        NodeOffer {
            node: self.node,
            state: self.state,
            in_use: &self.in_use,
            replicas,
        }
    }
}

pub(super) fn free(node: &Node, in_use: &NodeUse) -> Resources {
    let total = node
        .description
        .as_ref()
        .map(|d| d.resources)
        .unwrap_or_default();
    let left = |total: u64, reserved: u128| {
        total.saturating_sub(u64::try_from(reserved).unwrap_or(u64::MAX))
    };
    Resources {
        nano_cpus: left(total.nano_cpus, in_use.nano_cpus),
        memory_bytes: left(node.task_memory(), in_use.memory_bytes),
    }
}

impl<'a> NodeSeats<'a> {
    pub(super) fn of(state: &'a State, liveness: &Liveness, now: Timestamp) -> Self {
        let mut in_use = state.use_of_nodes().peekable();
        let seats = state.nodes().map(|node| {
            // The tasks of a removed node may still be there.
            while in_use.next_if(|(id, _)| *id < node.id).is_some() {}
            let own = in_use.next_if(|(id, _)| *id == node.id);
            NodeSeat {
                node,
                state: liveness.of(node.id),
                in_use: own.map(|(_, in_use)| in_use.clone()).unwrap_or_default(),
                estimated: 0,
                is_strained: liveness
                    .observation(node.id)
                    .is_some_and(NodeObservation::is_strained)
                    || liveness.flaps_until(node.id, now).is_some(),
            }
        });
        let mut all = Self {
            state,
            seats: seats.collect(),
            weights: memory::weights(state, liveness),
            changes: Vec::new(),
        };
        for (service, weight) in &all.weights {
            for (node, count) in state
                .counts_of_service(*service)
                .iter()
                .flat_map(|counts| &counts.active)
            {
                if let Some(index) = all.index_of(*node) {
                    all.seats[index].estimated += u128::from(*weight) * u128::from(*count);
                }
            }
        }
        all
    }

    pub(super) fn weight(&self, service: ServiceId) -> u64 {
        self.weights.get(&service).copied().unwrap_or(0)
    }

    fn weigh(&mut self, task: &Footprint, change: fn(u128, u128) -> u128) {
        if let Some(weight) = self.weights.get(&task.service).filter(|_| task.active)
            && let Some(index) = self.index_of(task.node)
        {
            let seat = &mut self.seats[index];
            seat.estimated = change(seat.estimated, (*weight).into());
        }
    }

    /// Returns what a task of this template requires of the seats.
    pub(super) fn want<'w>(&'w self, template: &'w Template) -> PlacementRequest<'w> {
        PlacementRequest {
            template,
            state: self.state,
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &NodeSeat<'a>> {
        self.seats.iter()
    }

    pub(super) fn len(&self) -> usize {
        self.seats.len()
    }

    pub(super) fn at(&self, index: SeatIndex) -> &NodeSeat<'a> {
        &self.seats[index]
    }

    /// Returns None if the node has left the cluster.
    pub(super) fn index_of(&self, node: NodeId) -> Option<SeatIndex> {
        self.seats
            .binary_search_by_key(&node, |seat| seat.node.id)
            .ok()
    }

    pub(super) fn take(&mut self, footprint: &Footprint) {
        self.weigh(footprint, u128::saturating_add);
        self.change(footprint.node, |in_use| {
            in_use.take(&footprint.template, footprint.active)
        });
    }

    pub(super) fn give_back(&mut self, footprint: &Footprint) {
        self.weigh(footprint, u128::saturating_sub);
        self.change(footprint.node, |in_use| {
            in_use.give_back(&footprint.template, footprint.active)
        });
    }

    /// Excludes one active task on the node from the count until [`NodeSeats::count_in`].
    pub(super) fn count_out(&mut self, task: &Footprint) {
        self.weigh(task, u128::saturating_sub);
        self.change(task.node, |in_use| {
            in_use.active = in_use.active.saturating_sub(1)
        });
    }

    pub(super) fn count_in(&mut self, task: &Footprint) {
        self.weigh(task, u128::saturating_add);
        self.change(task.node, |in_use| in_use.active += 1);
    }

    /// Excludes the ports of one task on the node until [`NodeSeats::bind_ports`].
    pub(super) fn free_ports(&mut self, node: NodeId, template: &Template) {
        self.change(node, |in_use| in_use.free_ports(template));
    }

    pub(super) fn bind_ports(&mut self, node: NodeId, template: &Template) {
        self.change(node, |in_use| in_use.bind_ports(template));
    }

    fn change(&mut self, node: NodeId, change: impl FnOnce(&mut NodeUse)) {
        if let Some(index) = self.index_of(node) {
            change(&mut self.seats[index].in_use);
            self.changes.push(index);
        }
    }

    /// Returns the position of a reader that has read every change.
    pub(super) fn change_count(&self) -> usize {
        self.changes.len()
    }

    pub(super) fn changes_since(&self, count: usize) -> &[SeatIndex] {
        &self.changes[count..]
    }
}
