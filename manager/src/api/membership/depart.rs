//! Departure of a node at its own request. A manager first leaves the Raft group, as a demoted
//! manager does so that the cluster always has a quorum.

use muster_ca::PeerIdentity;
use muster_core::{
    cluster::lease_timing::LeaseTiming,
    command::{Command, Departure},
    rejection::Rejection,
    state::CommandOutcome,
};
use muster_proto::v1;
use muster_raft::consensus::Peer;
use muster_types::{
    id::NodeId,
    node::{Node, Role},
};
use tonic::Status;

use super::Membership;
use crate::{
    dispatcher::clones::{self, HostVerdict},
    handle::managers::Group,
    status,
};

/// Maximum attempts to demote the node. Its operator may change the node meanwhile, but not this
/// often.
const ATTEMPTS_MAX: u32 = 3;

impl Membership {
    pub(super) async fn let_go(
        &self,
        caller: &PeerIdentity,
        request: v1::DepartRequest,
    ) -> Result<v1::DepartResponse, Status> {
        let force = request.force;
        self.up_to_date().await?;
        let id = caller.node_id;
        let Some(node) = self.node(caller)? else {
            return Ok(v1::DepartResponse {});
        };
        if self.is_from_clone(&node, request).await {
            tracing::info!(node = %id, "a clone of a node has left; the node stays");
            return Ok(v1::DepartResponse {});
        }
        if !force {
            self.handle
                .replica
                .read(|state| crate::api::volumes::check_departure(state, id))?;
        }
        if node.raft_id.is_some() {
            self.demote(&node, force).await?;
        }
        // A node that was demoted a moment ago may still be in the group.
        self.leave_group(id, force).await?;
        let departure = Departure::Left;
        match self.outcome(Command::RemoveNode { id, departure }).await? {
            CommandOutcome::Rejected(Rejection::NoSuchNode(_))
            | CommandOutcome::Done { .. }
            | CommandOutcome::Partly { .. } => {}
            CommandOutcome::Rejected(why) => return Err(status::rejected(&why)),
        }
        tracing::info!(node = %id, "a node has left");
        Ok(v1::DepartResponse {})
    }

    async fn is_from_clone(&self, node: &Node, request: v1::DepartRequest) -> bool {
        let recorded = Peer {
            node_id: node.id,
            address: node.address.clone(),
        };
        match clones::judge(&self.handle.members, &recorded, request.challenge).await {
            HostVerdict::Original => false,
            HostVerdict::Clone => true,
            // A mistake here only leaves the node in the list.
            HostVerdict::Unknown => {
                let timing = self.handle.replica.read(LeaseTiming::of);
                request.lacks_session
                    && clones::has_live_session(&self.handle.sessions, node.id, timing)
            }
        }
    }

    /// Returns None if the node has already been removed.
    fn node(&self, caller: &PeerIdentity) -> Result<Option<Node>, Status> {
        self.handle.replica.read(|state| {
            let id: NodeId = caller.node_id;
            match state.cluster() {
                Some(cluster) if cluster.id == caller.cluster_id => Ok(state.node(id).cloned()),
                Some(_) | None => Err(status::rejected(&Rejection::NoSuchNode(id))),
            }
        })
    }

    async fn demote(&self, node: &Node, force: bool) -> Result<(), Status> {
        let mut version = node.version;
        for _ in 0..ATTEMPTS_MAX {
            let turn = if force {
                None
            } else {
                Some(self.handle.can_do_without(node.id).await?)
            };
            let outcome = self
                .outcome(Command::ChangeRole {
                    id: node.id,
                    version,
                    role: Role::Worker,
                })
                .await?;
            drop(turn);
            match outcome {
                CommandOutcome::Done { .. } | CommandOutcome::Partly { .. } => return Ok(()),
                CommandOutcome::Rejected(Rejection::NodeChanged { now, .. }) => version = now,
                CommandOutcome::Rejected(why) => return Err(status::rejected(&why)),
            }
        }
        Err(status::rejected(&Rejection::NodeChanged {
            read: node.version,
            now: version,
        }))
    }

    async fn leave_group(&self, id: NodeId, force: bool) -> Result<(), Status> {
        match (self.handle.out_of_group(id, None).await?, force) {
            (Group::Out, _) | (Group::In, true) => Ok(()),
            // The user decides what to do, because another manager would only wait as long.
            (Group::In, false) => Err(Status::failed_precondition(
                "the other managers still count this node as one of them; repeat the command in a moment",
            )),
        }
    }
}
