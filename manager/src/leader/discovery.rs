//! Contacts nodes that have no session with the leader, at their last known addresses.
//!
//! Each of these nodes is sent the present addresses of the managers. A node whose cluster was
//! restored on another host, or whose managers have all moved, could not find them otherwise. In a
//! cluster that was recovered or restored, nodes that are not managers also get a message of the
//! present incarnation. A manager of an earlier incarnation rejects this message and stops
//! ([`muster_raft::consensus::peer_authorization`]). Without the message, returning managers would elect a
//! leader of their own, and two clusters with one id would run.
//!
//! Only the leader contacts nodes. If all progress is lost, the cost is one round. Each round
//! closes the connections to nodes that are neither members of the Raft group nor absent.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use muster_core::assign;
use muster_proto::v1;
use muster_raft::{
    consensus::{Peer, members::Members},
    replica::Replica,
};
use muster_types::node::{Node, NodeState};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::leases::Leases;

/// Interval between two rounds. A manager of an earlier incarnation that comes back is notified within
/// one lease, and so before managers like it could replace any task.
const ROUND: Duration = Duration::from_secs(1);
/// Maximum wait for a response. The message may have arrived even without one.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum nodes contacted at once.
const AT_ONCE: usize = 64;

pub(crate) struct Discovery {
    pub(crate) members: Members,
    pub(crate) replica: Replica,
    pub(crate) leases: Leases,
}

struct AbsentNode {
    peer: Peer,
    /// The node may consider itself a manager of an earlier incarnation.
    may_lead: bool,
}

impl Discovery {
    pub(crate) async fn run(self, stop: CancellationToken) {
        tokio::select! {
            () = stop.cancelled() => {}
            () = self.go_round() => {}
        }
    }

    async fn go_round(&self) {
        loop {
            let (absent, addresses) = if self.replica.leading().is_some() {
                self.absent()
            } else {
                Default::default()
            };
            self.members
                .keep_connections(absent.iter().map(|absent| absent.peer.node_id));
            notify_all(absent, |absent| self.call(absent, &addresses)).await;
            sleep(ROUND).await;
        }
    }

    async fn call(&self, absent: AbsentNode, addresses: &v1::TellRequest) {
        let AbsentNode { peer, may_lead } = absent;
        let announcement = async {
            if may_lead {
                self.members.announce_incarnation(peer.clone()).await;
            }
        };
        tokio::join!(
            announcement,
            self.members
                .send_manager_addresses(&peer, addresses.clone())
        );
    }

    fn absent(&self) -> (Vec<AbsentNode>, v1::TellRequest) {
        let is_absent = |node: &&Node| self.leases.state(node.id) != NodeState::Ready;
        self.replica.read(|state| {
            let incarnation = state.cluster().map_or(0, |cluster| cluster.incarnation);
            let absent = |node: &Node| AbsentNode {
                peer: Peer {
                    node_id: node.id,
                    address: node.address.clone(),
                },
                may_lead: incarnation > 1 && node.raft_id.is_none(),
            };
            let nodes = state.nodes().filter(is_absent).map(absent).collect();
            (
                nodes,
                v1::TellRequest {
                    managers: assign::manager_addresses(state),
                    incarnation,
                },
            )
        })
    }
}

async fn notify_all<T, F: Future<Output = ()>>(absent: Vec<T>, notify: impl Fn(T) -> F) {
    let sending = absent
        .into_iter()
        .map(|node| timeout(NOTIFY_TIMEOUT, notify(node)));
    stream::iter(sending)
        .buffer_unordered(AT_ONCE)
        .for_each(async |_| {})
        .await;
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::future::Either;
    use muster_types::{cluster::ClusterSpec, id::NodeId};
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_returning_node_is_notified_within_a_lease_while_many_others_are_down() {
        let peer = |id| Peer {
            node_id: NodeId::from_bits(id),
            address: String::new(),
        };
        let begun = Instant::now();
        let notify = |peer: Peer| {
            if peer.node_id.bits() == 100 {
                Either::Left(ready(()))
            } else {
                Either::Right(pending())
            }
        };
        notify_all((1..=100).map(peer).collect(), notify).await;
        assert!(begun.elapsed() + ROUND <= ClusterSpec::default().lease);
    }
}
