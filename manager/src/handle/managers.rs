//! The managers as the leader sees them: their votes, whether they are up, and their lag.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use muster_core::rejection::Rejection;
use muster_proto::convert::ManagerNow;
use muster_raft::consensus;
use muster_types::{id::NodeId, version::RaftId};
use tokio::{sync::OwnedSemaphorePermit, time::timeout};
use tonic::Status;

use crate::{
    handle::Handle,
    membership::quorum::{self, Managers},
    status,
};

/// Maximum wait for a node to leave the Raft group. A change of the group takes far less while a
/// quorum is up.
const OUT_OF_GROUP_MAX: Duration = Duration::from_secs(10);

/// Permit to take a manager out. There is only one.
pub(crate) type Turn = OwnedSemaphorePermit;

/// Indicates whether the Raft group still contains a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Group {
    Out,
    /// The group still contains the node after the maximum wait.
    In,
}

impl Handle {
    /// Checks that the cluster can lose a manager: others must remain, and a quorum of them must be
    /// up. Keep the turn until the resulting change is applied. Otherwise two managers that leave
    /// at once would each see that the other stays.
    pub(crate) async fn can_do_without(&self, id: NodeId) -> Result<Turn, Status> {
        let Ok(permit) = Arc::clone(&self.manager_changes).acquire_owned().await else {
            return Err(status::stopping());
        };
        if self
            .replica
            .read(|state| state.managers().all(|node| node.id == id))
        {
            return Err(status::rejected(&Rejection::LastManager(id)));
        }
        let group = self.members.probe_group().await;
        quorum::without(&self.staying(&group), id).map_err(|error| status::quorum(&error))?;
        Ok(permit)
    }

    /// Returns advice about the managers that remain without this one. Returns None if the node is
    /// not a manager, or if there is no advice.
    #[must_use]
    pub fn advice_without(&self, id: NodeId) -> Option<String> {
        let (own, others) = self.replica.read(|state| {
            let (own, others): (Vec<NodeId>, Vec<NodeId>) = state
                .managers()
                .map(|node| node.id)
                .partition(|manager| *manager == id);
            (own.len(), others.len())
        });
        if own == 0 {
            None
        } else {
            muster_types::quorum::advice(others)
        }
    }

    /// Returns the members that are managers in the state too. A demoted manager is on its way out.
    fn staying(&self, group: &consensus::members::Group) -> Managers {
        let wanted: BTreeSet<RaftId> = self
            .replica
            .read(|state| state.managers().filter_map(|node| node.raft_id).collect());
        self.rows(group)
            .filter(|(_, now)| wanted.contains(&now.raft_id))
            .collect()
    }

    /// Waits until the Raft group no longer contains the node, or only under its present Raft id
    /// `now`. A leader that was demoted hands over meanwhile. The wait then fails, and the caller
    /// continues with the next leader.
    pub(crate) async fn out_of_group(
        &self,
        node: NodeId,
        now: Option<RaftId>,
    ) -> Result<Group, Status> {
        let mut leadership = self.replica.leadership();
        let is_now = |raft_id: u64| now == Some(RaftId(raft_id));
        let gone = self.members.until(|group| {
            group
                .peers
                .iter()
                .all(|(id, peer)| peer.node_id != node || is_now(*id))
        });
        tokio::select! {
            biased;
            waited = timeout(OUT_OF_GROUP_MAX, gone) => Ok(if waited.is_ok() { Group::Out } else { Group::In }),
            lost = leadership.wait_for(|now| now.leading().is_none()) => {
                Err(lost.map_or_else(|_closed| status::stopping(), |now| status::not_leading(&now)))
            }
        }
    }

    /// Returns the managers of the Raft group. Only the leader knows more about them than their
    /// identity.
    pub(crate) fn managers(&self) -> Managers {
        self.rows(&self.members.now()).collect()
    }

    /// Returns the rows in order of Raft id, which only grows. If a node was demoted and promoted
    /// again, its last row counts.
    fn rows<'a>(
        &'a self,
        group: &'a consensus::members::Group,
    ) -> impl Iterator<Item = (NodeId, ManagerNow)> + 'a {
        let own = self.config.node_id;
        let row = move |(raft_id, peer): (&u64, &consensus::Peer)| {
            let is_self = peer.node_id == own;
            let matched = group.matched.get(raft_id).copied();
            let lag = if is_self {
                0
            } else {
                matched.map_or(group.last, |index| group.last.saturating_sub(index))
            };
            let reachable = group.is_reachable(*raft_id, self.members.me());
            let now = ManagerNow {
                raft_id: RaftId(*raft_id),
                voter: group.voters.contains(raft_id),
                reachable,
                lag,
            };
            (peer.node_id, now)
        };
        group.peers.iter().map(row)
    }

    /// Returns once this manager is a voter.
    pub async fn until_voter(&self) {
        let own = self.config.raft_id;
        self.members
            .until(|group| group.voters.contains(&own))
            .await;
    }
}
