//! Problems of the paths between nodes that are up.
//!
//! A fault of one host breaks its paths to all others, often in both directions. If one node alone is in every broken
//! pair, the problem is that node's, and the others have none.

use std::collections::BTreeMap;

use muster_types::{
    id::NodeId,
    observation::TrafficPath,
    problem::{Problem, ProblemCause, SubjectKind},
};

use super::{LeaderFacts, observed::is_up};
use crate::state::State;

#[derive(Clone, Copy, Debug)]
struct BrokenPath {
    from: NodeId,
    to: NodeId,
    path: TrafficPath,
}

/// The broken paths of one kind and direction that a node is blamed for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PathFault {
    node: NodeId,
    path: TrafficPath,
    is_outbound: bool,
}

pub(super) fn problems(state: &State, facts: &LeaderFacts<'_>) -> Vec<Problem> {
    let broken = broken_paths(state, facts);
    let suspect = common_node(&broken);
    let mut faults = BTreeMap::<PathFault, Vec<String>>::new();
    for BrokenPath { from, to, path } in broken {
        let is_outbound = suspect == Some(from);
        let (node, peer) = if is_outbound { (from, to) } else { (to, from) };
        let fault = PathFault {
            node,
            path,
            is_outbound,
        };
        faults.entry(fault).or_default().push(facts.node_name(peer));
    }
    // The first fault of a suspect is that of its most basic path. The others mostly end with it.
    let shown = if suspect.is_some() { 1 } else { faults.len() };
    faults
        .into_iter()
        .take(shown)
        .filter_map(|(fault, peers)| problem(state, facts, fault, peers))
        .collect()
}

fn broken_paths(state: &State, facts: &LeaderFacts<'_>) -> Vec<BrokenPath> {
    let liveness = facts.liveness;
    let mut broken = Vec::new();
    for node in state.nodes().filter(|node| is_up(liveness, node.id)) {
        let observed = liveness.observation(node.id);
        for (peer, path) in observed.iter().flat_map(|observed| &observed.unreachable) {
            if state.node(*peer).is_some() && is_up(liveness, *peer) {
                broken.push(BrokenPath {
                    from: node.id,
                    to: *peer,
                    path: *path,
                });
            }
        }
    }
    broken
}

/// Returns the node that is in every broken pair. Of a single pair, either node could have the fault.
fn common_node(broken: &[BrokenPath]) -> Option<NodeId> {
    let first = broken.first()?;
    let is_in_all = |node| {
        broken
            .iter()
            .all(|pair| pair.from == node || pair.to == node)
    };
    match (is_in_all(first.from), is_in_all(first.to)) {
        (true, false) => Some(first.from),
        (false, true) => Some(first.to),
        (true, true) | (false, false) => None,
    }
}

fn problem(
    state: &State,
    facts: &LeaderFacts<'_>,
    fault: PathFault,
    peers: Vec<String>,
) -> Option<Problem> {
    let detail = match fault.path {
        TrafficPath::NodePort if fault.is_outbound => "at the advertised addresses".to_owned(),
        TrafficPath::NodePort => format!("at {}", state.node(fault.node)?.address),
        TrafficPath::EncryptedNetworks => "in encrypted networks".to_owned(),
        TrafficPath::PlainNetworks => {
            "in unencrypted networks, which use VXLAN over UDP".to_owned()
        }
    };
    let cause = ProblemCause::NodeUnreachable {
        nodes: peers,
        detail,
        is_outbound: fault.is_outbound,
        is_udp: fault.path == TrafficPath::PlainNetworks,
    };
    Some(Problem::new(
        SubjectKind::Node,
        facts.node_name(fault.node),
        cause,
    ))
}
