//! Changes the managers' Raft group to match the managers in the state. This service adds learners,
//! makes them voters once they have caught up, updates the addresses of members, and removes former
//! managers. It hands leadership over if the leader itself must leave.
//!
//! Level-triggered, on the leader only, one change at a time: if all progress is lost at any point,
//! the cost is one pass. [`step`] decides on the next change, and this module carries it out.

pub(crate) mod disk_watch;
mod hand_over;
pub(crate) mod step;

use std::{collections::BTreeMap, time::Duration};

use muster_types::version::Term;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

pub use self::hand_over::{HandOverError, Succession};
use self::step::{GroupStep, next_step};
use crate::{
    consensus::{
        Peer,
        leadership::Leadership,
        members::{Group, Members, MembersError},
    },
    replica::Replica,
};

/// Maximum time for a change. A change that takes longer has lost its quorum, and its outcome shows
/// in the group.
const CHANGE_MAX: Duration = Duration::from_secs(10);
/// Delay after a failed change, and interval between passes while the group differs from the state.
/// The progress of a learner is not announced.
const UNSETTLED: Duration = Duration::from_millis(100);
/// Interval between passes while the group matches the state. Every change is announced, except the
/// silence of a member.
const SETTLED: Duration = Duration::from_secs(2);

pub(crate) struct Service {
    pub(crate) members: Members,
    pub(crate) replica: Replica,
    pub(crate) succession: Succession,
}

impl Service {
    pub(crate) async fn run(self, stop: CancellationToken) {
        tokio::select! {
            () = stop.cancelled() => {}
            () = self.follow() => {}
        }
    }

    async fn follow(&self) {
        let mut leadership = self.replica.leadership();
        loop {
            let term = match leadership
                .wait_for(|now| now.leading().is_some())
                .await
                .as_deref()
                .map(Leadership::leading)
            {
                Ok(Some(term)) => term,
                Ok(None) => continue,
                Err(_closed) => return,
            };
            // The entries of earlier leaders determine the managers, so they must be applied first.
            match self.replica.barrier().await {
                Ok(()) => self.lead(term).await,
                Err(_) => sleep(UNSETTLED).await,
            }
        }
    }

    async fn lead(&self, term: Term) {
        let mut changes = self.replica.changes();
        while self.replica.leading() == Some(term) {
            changes.mark_unchanged();
            let group = self.members.now();
            let wanted = self.wanted();
            let step = match next_step(&group, &wanted, self.members.me()) {
                // A manager that has just died still looks alive. A change that needs its vote
                // would never complete.
                Some(GroupStep::SetVoters(voters))
                    if !voters.is_superset(&group.voters) && group.joint.is_none() =>
                {
                    let wanted = self.wanted();
                    next_step(
                        &self.members.probe_group().await,
                        &wanted,
                        self.members.me(),
                    )
                }
                step => step,
            };
            let Some(step) = step else {
                let delay = if is_settled(&group, &wanted) {
                    SETTLED
                } else {
                    UNSETTLED
                };
                // A change and a timeout are both reasons to check again.
                let _ = timeout(delay, changes.changed()).await;
                // Debounces a burst of changes.
                sleep(UNSETTLED).await;
                continue;
            };
            tracing::info!(%step, "changing the managers");
            match timeout(CHANGE_MAX, self.carry_out(step)).await {
                Ok(Ok(())) => {}
                Ok(Err(why)) => {
                    tracing::warn!(%why, "a change of the managers failed; trying again");
                    sleep(UNSETTLED).await;
                }
                Err(_elapsed) => tracing::warn!("a change of the managers timed out; trying again"),
            }
        }
    }

    fn wanted(&self) -> BTreeMap<u64, Peer> {
        self.replica.read(|state| {
            let peer = |node: &muster_types::node::Node| Peer {
                node_id: node.id,
                address: node.address.clone(),
            };
            state
                .managers()
                .filter_map(|node| node.raft_id.map(|id| (id.0, peer(node))))
                .collect()
        })
    }

    async fn carry_out(&self, step: GroupStep) -> Result<(), String> {
        let text = |why: MembersError| why.to_string();
        match step {
            GroupStep::AddLearner { raft_id, peer } => {
                self.members.add_learner(raft_id, peer).await.map_err(text)
            }
            GroupStep::Readdress { raft_id, peer } => self
                .members
                .readdress(BTreeMap::from([(raft_id, peer)]))
                .await
                .map_err(text),
            GroupStep::SetVoters(voters) => self.members.set_voters(voters).await.map_err(text),
            GroupStep::RemoveLearner(raft_id) => {
                self.members.remove_learner(raft_id).await.map_err(text)
            }
            GroupStep::HandOver => self
                .succession
                .hand_over()
                .await
                .map_err(|why| why.to_string()),
        }
    }
}

fn is_settled(group: &Group, wanted: &BTreeMap<u64, Peer>) -> bool {
    !group.changing && group.learners.is_empty() && group.voters.iter().eq(wanted.keys())
}
