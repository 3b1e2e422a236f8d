//! Nodes that pass every filter for one template, in order of score and updated node by node.
//!
//! A placement changes the score of its own node and the spread of that node's branches. Nodes are
//! therefore ordered within a leaf, which is the group of nodes that are equal in every preference.
//! The spread of a leaf is combined with the score of its best node only when leaves are compared.
//!
//! One ranking is common to all services ([`Ranking::common`]). It saves most services a ranking of
//! their own.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use muster_types::{
    container::ContainerSpec,
    id::NodeId,
    placement::SpreadOver,
    task::{TaskSpec, Template},
    waiting::WaitingOn,
};

use super::{
    filter,
    score::{MoveGain, NodeScore, Reliability, Score},
    seats::{NodeSeat, NodeSeats, SeatIndex},
    service_use::ServiceUse,
};
use crate::services::constraints::field;

#[derive(Debug)]
pub(super) struct Ranking {
    template: Arc<Template>,
    failures: BTreeMap<SeatIndex, u32>,
    /// Active tasks of this service in each branch of the preference tree.
    branches: Vec<u32>,
    leaves: Vec<RankingLeaf>,
    places: Vec<RankedSeat>,
    /// Number of seat changes that the ranking includes.
    read: usize,
    /// Result of [`super::explain`] and the number of changes it is based on. It is kept because
    /// many slots wait for the same reason.
    pub explained: Option<(usize, WaitingOn)>,
}

#[derive(Debug, Default)]
struct RankingLeaf {
    /// From the first preference to the last.
    branches: Vec<usize>,
    nodes: BTreeSet<NodeScore>,
}

/// State of a seat when the ranking last examined it.
#[derive(Debug)]
struct RankedSeat {
    leaf: usize,
    of_service: u32,
    /// None if a filter rejects the node.
    score: Option<NodeScore>,
}

impl Ranking {
    pub(super) fn new(
        template: &Arc<Template>,
        seats: &NodeSeats<'_>,
        in_use: &ServiceUse<'_>,
    ) -> Self {
        let mut ranking = Self {
            template: Arc::clone(template),
            failures: in_use.failures_of(template),
            branches: Vec::new(),
            leaves: Vec::new(),
            places: Vec::with_capacity(seats.len()),
            read: seats.change_count(),
            explained: None,
        };
        ranking.plant(seats);
        // Building each tree from a list is several times faster than inserting node by node.
        let mut nodes: Vec<Vec<NodeScore>> = vec![Vec::new(); ranking.leaves.len()];
        for index in 0..seats.len() {
            let (of_service, score) = ranking.judge(index, seats, in_use);
            let place = &mut ranking.places[index];
            for branch in &ranking.leaves[place.leaf].branches {
                ranking.branches[*branch] += of_service;
            }
            nodes[place.leaf].extend(score);
            place.of_service = of_service;
            place.score = score;
        }
        for (leaf, nodes) in ranking.leaves.iter_mut().zip(nodes) {
            leaf.nodes = nodes.into_iter().collect();
        }
        ranking
    }

    /// Returns the order of the nodes for a service that has no tasks, requirements or preferences.
    pub(super) fn common(seats: &NodeSeats<'_>) -> Self {
        let template = Template {
            spec: TaskSpec::new(ContainerSpec::new("")),
            host_ports: Vec::new(),
        };
        Self::new(&Arc::new(template), seats, &ServiceUse::default())
    }

    pub(super) fn is_for(&self, template: &Arc<Template>) -> bool {
        Arc::ptr_eq(&self.template, template) || self.template == *template
    }

    pub(super) fn best(
        &mut self,
        seats: &NodeSeats<'_>,
        in_use: &ServiceUse<'_>,
    ) -> Option<NodeId> {
        self.read_on(seats, in_use);
        self.leaves
            .iter()
            .filter_map(|leaf| self.score(leaf))
            .min()
            .map(|score| seats.at(score.node.seat).node.id)
    }

    /// Returns the first node in the common order that takes `template` and on which the service
    /// has no task and few failures. No other node has a better score, because every node that
    /// passes the filters for `template` is in the common order. Examines at most `checks_left`
    /// nodes and reduces `checks_left` by their number.
    pub(super) fn best_unused(
        &mut self,
        template: &Template,
        seats: &NodeSeats<'_>,
        in_use: &ServiceUse<'_>,
        checks_left: &mut usize,
    ) -> Option<NodeId> {
        self.read_on(seats, &ServiceUse::default());
        let failures = in_use.failures_of(template);
        let nodes = self.leaves.iter().flat_map(|leaf| &leaf.nodes);
        for score in nodes.take(*checks_left) {
            *checks_left -= 1;
            let seat = seats.at(score.seat);
            let failures = failures.get(&score.seat).copied().unwrap_or(0);
            if in_use.on(seat.node.id) == 0
                && Reliability::of(seat, failures, in_use.task_bytes(template)) == Reliability::Good
                && filter::check(&seats.want(template), &seat.offer(0)).is_ok()
            {
                return Some(seat.node.id);
            }
        }
        None
    }

    /// Returns the best node if a task is better placed there than at `present`. The task itself is
    /// not counted.
    pub(super) fn better(
        &mut self,
        seats: &NodeSeats<'_>,
        in_use: &ServiceUse<'_>,
        present: SeatIndex,
        gain: MoveGain,
    ) -> Option<NodeId> {
        self.read_on(seats, in_use);
        let best = self
            .leaves
            .iter()
            .filter_map(|leaf| self.score(leaf))
            .min()?;
        let leaf = self.leaves.get(self.places.get(present)?.leaf)?;
        let of_service = in_use.on(seats.at(present).node.id);
        let now = Score {
            reliability: Reliability::Good,
            branches: leaf
                .branches
                .iter()
                .map(|branch| self.branches[*branch])
                .collect(),
            node: NodeScore::of(seats, present, of_service, Reliability::Good),
        };
        (best.reliability == Reliability::Good && best.is_gain_over(&now, gain))
            .then(|| seats.at(best.node.seat).node.id)
    }

    fn read_on(&mut self, seats: &NodeSeats<'_>, in_use: &ServiceUse<'_>) {
        for index in seats.changes_since(self.read) {
            self.refresh_seat(*index, seats, in_use);
        }
        self.read = seats.change_count();
    }

    fn score(&self, leaf: &RankingLeaf) -> Option<Score> {
        let node = *leaf.nodes.first()?;
        let branches = leaf
            .branches
            .iter()
            .map(|branch| self.branches[*branch])
            .collect();
        Some(Score {
            reliability: node.reliability,
            branches,
            node,
        })
    }

    /// Builds the preference tree. Every seat gets a leaf. This includes rejected nodes, because
    /// their tasks count towards the spread.
    fn plant(&mut self, seats: &NodeSeats<'_>) {
        let mut branch_of: BTreeMap<Vec<String>, usize> = BTreeMap::new();
        let mut leaf_of: BTreeMap<Vec<String>, usize> = BTreeMap::new();
        for seat in seats.iter() {
            let path = path(&self.template.spec.placement.preferences, seat);
            let leaf = match leaf_of.get(&path) {
                Some(leaf) => *leaf,
                None => {
                    let branches = (1..=path.len()).map(|depth| {
                        let next = branch_of.len();
                        *branch_of.entry(path[..depth].to_vec()).or_insert(next)
                    });
                    self.leaves.push(RankingLeaf {
                        branches: branches.collect(),
                        nodes: BTreeSet::new(),
                    });
                    leaf_of.insert(path, self.leaves.len() - 1);
                    self.leaves.len() - 1
                }
            };
            self.places.push(RankedSeat {
                leaf,
                of_service: 0,
                score: None,
            });
        }
        self.branches = vec![0; branch_of.len()];
    }

    fn refresh_seat(&mut self, index: SeatIndex, seats: &NodeSeats<'_>, in_use: &ServiceUse<'_>) {
        let (of_service, score) = self.judge(index, seats, in_use);
        let place = &mut self.places[index];
        if (place.of_service, place.score) == (of_service, score) {
            return;
        }
        let leaf = &mut self.leaves[place.leaf];
        for branch in &leaf.branches {
            self.branches[*branch] = self.branches[*branch] - place.of_service + of_service;
        }
        if let Some(old) = place.score {
            leaf.nodes.remove(&old);
        }
        leaf.nodes.extend(score);
        place.of_service = of_service;
        place.score = score;
    }

    /// Returns the number of the service's tasks on the node, and the node's score if it passes the
    /// filters.
    fn judge(
        &self,
        index: SeatIndex,
        seats: &NodeSeats<'_>,
        in_use: &ServiceUse<'_>,
    ) -> (u32, Option<NodeScore>) {
        let seat = seats.at(index);
        let of_service = in_use.on(seat.node.id);
        let want = seats.want(&self.template);
        let score = filter::check(&want, &seat.offer(of_service))
            .ok()
            .map(|()| {
                let failures = self.failures.get(&index).copied().unwrap_or(0);
                let reliability =
                    Reliability::of(seat, failures, in_use.task_bytes(&self.template));
                NodeScore::of(seats, index, of_service, reliability)
            });
        (of_service, score)
    }
}

/// Returns the node's value for each preference. Nodes without a value are equal.
fn path(preferences: &[SpreadOver], seat: &NodeSeat<'_>) -> Vec<String> {
    let value = |SpreadOver(over): &SpreadOver| {
        field::value(over, seat.node)
            .unwrap_or_default()
            .into_owned()
    };
    preferences.iter().map(value).collect()
}
