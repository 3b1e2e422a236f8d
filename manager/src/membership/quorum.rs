//! Checks that the managers keep a quorum without one of them, and advises the user who takes it
//! out. Pure.
//!
//! The RPCs that demote or remove a manager call this module before they propose. A manager counts
//! as up if it has responded since the command arrived. If it fails a moment later, the quorum
//! tolerates this failure like any other.

use std::collections::BTreeMap;

use muster_proto::convert::ManagerNow;
use muster_types::id::NodeId;

/// The managers of the Raft group, as the leader sees them.
pub(crate) type Managers = BTreeMap<NodeId, ManagerNow>;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum QuorumLost {
    #[error(
        "without node {node} no manager would have all of the cluster's state; wait until another \
         has caught up (`muster node ls` shows it as reachable), then repeat the command"
    )]
    NobodyLeft { node: NodeId },
    #[error(
        "without node {node} only {up} of {left} managers would be up, and the cluster needs \
         {needed}; start the others again first, or promote a node that is up with `muster node promote NODE`"
    )]
    TooFewUp {
        node: NodeId,
        up: usize,
        left: usize,
        needed: usize,
    },
}

/// Checks that the managers can do without this one.
pub(crate) fn without(managers: &Managers, leaving: NodeId) -> Result<(), QuorumLost> {
    if managers.get(&leaving).is_none_or(|manager| !manager.voter) {
        return Ok(());
    }
    let voters = || {
        managers
            .iter()
            .filter(|(node, manager)| manager.voter && **node != leaving)
    };
    let left = voters().count();
    let up = voters().filter(|(_, manager)| manager.reachable).count();
    let needed = left / 2 + 1;
    match left {
        0 => Err(QuorumLost::NobodyLeft { node: leaving }),
        _ if up < needed => Err(QuorumLost::TooFewUp {
            node: leaving,
            up,
            left,
            needed,
        }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use muster_types::version::RaftId;

    use super::*;

    const UP: (bool, bool) = (true, true);
    const DOWN: (bool, bool) = (true, false);
    const LEARNER: (bool, bool) = (false, true);

    fn node(number: usize) -> NodeId {
        NodeId::from_bits(number as u128)
    }

    fn managers(all: &[(bool, bool)]) -> Managers {
        let row = |(number, &(voter, reachable)): (usize, &(bool, bool))| {
            (
                node(number),
                ManagerNow {
                    raft_id: RaftId(number as u64),
                    voter,
                    reachable,
                    lag: 0,
                },
            )
        };
        all.iter().enumerate().map(row).collect()
    }

    #[test]
    fn a_quorum_of_those_left_must_be_up() {
        let can_go = |all: &[(bool, bool)]| without(&managers(all), node(0)).is_ok();
        assert!(can_go(&[UP, UP]) && can_go(&[UP, UP, UP]));
        assert!(
            !can_go(&[UP]) && !can_go(&[UP, LEARNER]),
            "nobody would be left"
        );
        assert!(!can_go(&[UP, DOWN]) && !can_go(&[UP, UP, DOWN]));
        assert!(can_go(&[DOWN, UP, UP]), "who is down may go");
        assert!(can_go(&[UP, UP, UP, DOWN]) && !can_go(&[UP, UP, DOWN, DOWN]));
        assert!(can_go(&[LEARNER, DOWN, UP]), "a learner decides nothing");
        assert!(
            without(&managers(&[UP, DOWN]), node(9)).is_ok(),
            "a worker decides nothing"
        );
    }
}
