//! Decides on the next change of the managers' Raft group. Pure: the input is the present group,
//! the wanted group, and the members that were seen recently. [`super::Service`] is the shell
//! around it.
//!
//! No step leaves the reachable voters without a majority, and the leader never removes itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use crate::consensus::{Peer, members::Group};

/// Maximum entries that a member may lack to count as caught up. A learner gets the missing ones
/// while the change is committed.
const LAG_MAX: u64 = 200;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GroupStep {
    AddLearner {
        raft_id: u64,
        peer: Peer,
    },
    Readdress {
        raft_id: u64,
        peer: Peer,
    },
    /// Also completes such a change that an earlier leader has left half-way.
    SetVoters(BTreeSet<u64>),
    RemoveLearner(u64),
    /// This leader must leave the group.
    HandOver,
}

impl fmt::Display for GroupStep {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            GroupStep::AddLearner { raft_id, peer } => {
                write!(out, "manager {raft_id} ({peer}) becomes a learner")
            }
            GroupStep::Readdress { raft_id, peer } => {
                write!(out, "manager {raft_id} is now {peer}")
            }
            GroupStep::SetVoters(voters) => {
                out.write_str("the voters are")?;
                voters.iter().try_for_each(|id| write!(out, " {id}"))
            }
            GroupStep::RemoveLearner(raft_id) => write!(out, "learner {raft_id} is removed"),
            GroupStep::HandOver => out.write_str("this manager hands over the leadership"),
        }
    }
}

/// `wanted` holds the managers in the state by Raft id. `me` is the leader.
pub(crate) fn next_step(group: &Group, wanted: &BTreeMap<u64, Peer>, me: u64) -> Option<GroupStep> {
    if let Some(goal) = group.joint.as_ref().filter(|_| !group.uncommitted) {
        return Some(GroupStep::SetVoters(goal.clone()));
    }
    if group.changing || group.voters.iter().all(|id| !wanted.contains_key(id)) {
        return None;
    }
    let view = GroupView { group, wanted, me };
    view.readdress()
        .or_else(|| {
            group
                .learners
                .iter()
                .find(|id| !wanted.contains_key(id))
                .map(|id| GroupStep::RemoveLearner(*id))
        })
        .or_else(|| view.remove_voter(Presence::Silent))
        .or_else(|| view.add_learner())
        .or_else(|| view.promote())
        .or_else(|| view.remove_voter(Presence::Reachable))
        .or_else(|| view.hand_over())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presence {
    Reachable,
    Silent,
}

struct GroupView<'a> {
    group: &'a Group,
    wanted: &'a BTreeMap<u64, Peer>,
    me: u64,
}

impl GroupView<'_> {
    fn readdress(&self) -> Option<GroupStep> {
        let moved = self
            .wanted
            .iter()
            .find(|(id, peer)| self.group.peers.get(id).is_some_and(|known| known != *peer));
        moved.map(|(id, peer)| GroupStep::Readdress {
            raft_id: *id,
            peer: peer.clone(),
        })
    }

    fn add_learner(&self) -> Option<GroupStep> {
        let missing = self
            .wanted
            .iter()
            .find(|(id, _)| !self.group.peers.contains_key(id));
        missing.map(|(id, peer)| GroupStep::AddLearner {
            raft_id: *id,
            peer: peer.clone(),
        })
    }

    fn promote(&self) -> Option<GroupStep> {
        let ready = |id: &&u64| {
            self.wanted.contains_key(id) && self.group.is_current(**id, self.me, LAG_MAX)
        };
        let mut promoted = self.group.learners.iter().filter(ready).map(|id| {
            let mut voters = self.group.voters.clone();
            voters.insert(*id);
            voters
        });
        promoted
            .find(|voters| self.keeps_quorum(voters))
            .map(GroupStep::SetVoters)
    }

    /// Removes a voter that is no longer wanted. Silent voters go first, because without them the
    /// others need fewer votes for a majority.
    fn remove_voter(&self, presence: Presence) -> Option<GroupStep> {
        let of_presence = |id: u64| match presence {
            Presence::Reachable => self.group.is_reachable(id, self.me),
            Presence::Silent => !self.group.is_reachable(id, self.me),
        };
        let leaving = self
            .group
            .voters
            .iter()
            .filter(|id| **id != self.me && !self.wanted.contains_key(id));
        let mut left = leaving.filter(|id| of_presence(**id)).map(|id| {
            let mut voters = self.group.voters.clone();
            voters.remove(id);
            voters
        });
        left.find(|voters| self.keeps_quorum(voters))
            .map(GroupStep::SetVoters)
    }

    fn hand_over(&self) -> Option<GroupStep> {
        let mut successors = self
            .group
            .voters
            .iter()
            .filter(|id| **id != self.me && self.wanted.contains_key(id));
        let leaves = !self.wanted.contains_key(&self.me);
        (leaves && successors.any(|id| self.group.is_current(*id, self.me, LAG_MAX)))
            .then_some(GroupStep::HandOver)
    }

    fn keeps_quorum(&self, voters: &BTreeSet<u64>) -> bool {
        let reachable = voters
            .iter()
            .filter(|id| self.group.is_reachable(**id, self.me))
            .count();
        reachable > voters.len() / 2
    }
}

#[cfg(test)]
mod tests;
