//! What the leader knows of the nodes' clocks, and why nodes that call it get no session.
//!
//! No clock is right by definition. The leader takes its own as right while most nodes agree with it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use muster_types::{
    id::NodeId,
    node::NodeState,
    time::{CLOCK_TOLERANCE, Timestamp},
};

use super::Liveness;
use crate::state::State;

/// A smaller change of a node's lead is the delay of a heartbeat, and is not recorded.
const LEAD_CHANGE_MIN: Duration = Duration::from_secs(10);

/// Each plan gets a copy, so the maps are shared.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeClocks {
    /// The seconds by which each node's clock is ahead of the leader's. Agents of version 0.3 report no clock.
    leads: Arc<BTreeMap<NodeId, i64>>,
    rejections: Arc<BTreeMap<NodeId, NodeRejection>>,
}

/// The reason why a node that calls the leader has no session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeRejection {
    /// The node's clock is outside of the time of the leader's certificate.
    RejectsLeader,
    NotYetValid,
    LongExpired {
        expires_at: Timestamp,
    },
    /// Has the message that the node gets.
    Session(String),
}

impl NodeClocks {
    /// Records that the node's clock showed `node_time` when the leader's showed `leader_time`.
    pub fn note_time(&mut self, node: NodeId, node_time: Timestamp, leader_time: Timestamp) {
        let lead = seconds(node_time.since(leader_time)) - seconds(leader_time.since(node_time));
        let is_known = |known: &i64| known.abs_diff(lead) < LEAD_CHANGE_MIN.as_secs();
        if !self.leads.get(&node).is_some_and(is_known) {
            Arc::make_mut(&mut self.leads).insert(node, lead);
        }
    }

    pub fn note_rejection(&mut self, node: NodeId, rejection: NodeRejection) {
        if self.rejections.get(&node) != Some(&rejection) {
            Arc::make_mut(&mut self.rejections).insert(node, rejection);
        }
    }

    pub fn clear_rejection(&mut self, node: NodeId) {
        if self.rejections.contains_key(&node) {
            Arc::make_mut(&mut self.rejections).remove(&node);
        }
    }

    #[must_use]
    pub fn rejection(&self, node: NodeId) -> Option<&NodeRejection> {
        self.rejections.get(&node)
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        Arc::make_mut(&mut self.leads).remove(&node);
        self.clear_rejection(node);
    }
}

impl Liveness {
    /// Returns whether more nodes agree with the leader's clock than contradict it. The leader's own node counts.
    #[must_use]
    pub fn confirms_leaders_clock(&self, state: &State) -> bool {
        let mut agreeing = 0_usize;
        let mut contradicting = 0_usize;
        for node in state.nodes() {
            match self.of(node.id) {
                NodeState::Unknown => return false,
                NodeState::Ready => match self.clocks.leads.get(&node.id) {
                    Some(lead) if agree(*lead, 0) => agreeing += 1,
                    Some(_) => contradicting += 1,
                    None => {}
                },
                NodeState::Down => match self.clocks.rejection(node.id) {
                    Some(NodeRejection::RejectsLeader | NodeRejection::NotYetValid) => {
                        contradicting += 1
                    }
                    Some(NodeRejection::LongExpired { .. } | NodeRejection::Session(_)) | None => {}
                },
            }
        }
        agreeing > contradicting
    }

    /// Returns whether a node besides the leader's own agrees with the leader's clock.
    #[must_use]
    pub fn has_clock_witness(&self) -> bool {
        let leads = self.clocks.leads.iter();
        let agreeing =
            leads.filter(|(node, lead)| self.of(**node) == NodeState::Ready && agree(**lead, 0));
        agreeing.count() > 1
    }

    /// Returns a node with the median of the clocks, and the nodes whose clocks differ from it with their leads in
    /// seconds. Of two medians, the one nearer to the leader's clock counts.
    pub(crate) fn differing_clocks(&self) -> Option<(NodeId, BTreeMap<NodeId, i64>)> {
        let mut leads: Vec<(i64, NodeId)> = self
            .clocks
            .leads
            .iter()
            .filter(|(node, _)| self.of(**node) == NodeState::Ready)
            .map(|(node, lead)| (*lead, *node))
            .collect();
        leads.sort_unstable();
        let lower = leads.get(leads.len().checked_sub(1)? / 2)?;
        let upper = leads.get(leads.len() / 2)?;
        let (median, reference) = if lower.0.unsigned_abs() <= upper.0.unsigned_abs() {
            *lower
        } else {
            *upper
        };
        let differing = leads
            .iter()
            .filter(|(lead, _)| !agree(*lead, median))
            .map(|(lead, node)| (*node, lead.saturating_sub(median)))
            .collect();
        Some((reference, differing))
    }
}

fn agree(lead: i64, other_lead: i64) -> bool {
    lead.abs_diff(other_lead) <= CLOCK_TOLERANCE.as_secs()
}

fn seconds(span: Duration) -> i64 {
    i64::try_from(span.as_secs()).unwrap_or(i64::MAX)
}
