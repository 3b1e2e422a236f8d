//! Renewal of a node's certificate, in the role that the node has at present.

use muster_ca::PeerIdentity;
use muster_core::{
    command::{Command, KeyCommand},
    rejection::Rejection,
    state::CommandOutcome,
};
use muster_proto::v1;
use muster_types::{id::NodeId, node::Role, trust::NodeCertificate, version::RaftId};
use tonic::Status;

use super::Membership;
use crate::{
    handle::{Handle, managers::Group},
    membership::join_request,
    status,
};

/// Maximum attempts. The node's role may change while its certificate is signed, but not this
/// often.
const ATTEMPTS_MAX: u32 = 3;

impl Membership {
    pub(super) async fn certify(
        &self,
        caller: &PeerIdentity,
        request: v1::RenewRequest,
    ) -> Result<v1::Grant, Status> {
        let public_key = join_request::public_key(request.public_key)?;
        let log_format = join_request::log_format(request.log_format)?;
        self.up_to_date().await?;
        let mut rejected = Rejection::NoSuchNode(caller.node_id);
        for _ in 0..ATTEMPTS_MAX {
            let (role, raft_id) = self.role_of(caller)?;
            self.former_is_out(caller.node_id, raft_id).await?;
            if let Some(manager) = raft_id
                && let Some(key) = self
                    .handle
                    .replica
                    .read(|state| state.keys().offered_to(manager))
                && request.cluster_keys.contains(&key.0)
            {
                // After a rejection, the orders name the next offer.
                self.outcome(KeyCommand::NoteHolder { manager, key }.into())
                    .await?;
            }
            let prepared = self.prepare(role, public_key.clone())?;
            // A node never changes its key, and a forged renewal must not do so.
            let joined_with = self
                .handle
                .replica
                .read(|state| Some(state.node(caller.node_id)?.certificate.as_ref()?.key));
            let certificate = NodeCertificate {
                key: joined_with.unwrap_or(prepared.record.key),
                shown: caller.root,
                ..prepared.record.clone()
            };
            let command = Command::CertifyNode {
                id: caller.node_id,
                certificate,
                log_format,
            };
            match self.outcome(command).await? {
                CommandOutcome::Done { .. } | CommandOutcome::Partly { .. } => {
                    return self.grant(caller.node_id, &prepared);
                }
                CommandOutcome::Rejected(why @ Rejection::OtherRole(..)) => rejected = why,
                CommandOutcome::Rejected(why) => return Err(status::rejected(&why)),
            }
        }
        Err(status::rejected(&rejected))
    }

    /// Waits until the Raft group has let go of the manager that the node was before. A node that
    /// learns that it is no manager, or another one than before, stops its former manager. Until
    /// the group has let go of that manager, its vote may be needed for this very change.
    async fn former_is_out(&self, id: NodeId, now: Option<RaftId>) -> Result<(), Status> {
        match self.handle.out_of_group(id, now).await? {
            Group::Out => Ok(()),
            Group::In => Err(Status::unavailable(
                "the managers still count this node as one of them; its daemon tries again by itself",
            )),
        }
    }

    fn role_of(&self, caller: &PeerIdentity) -> Result<(Role, Option<RaftId>), Status> {
        let id: NodeId = caller.node_id;
        self.handle.replica.read(|state| {
            let here = state.cluster().map(|cluster| cluster.id);
            match state.node(id) {
                Some(node) if here == Some(caller.cluster_id) => Ok((node.spec.role, node.raft_id)),
                Some(_) | None => Err(status::rejected(&Rejection::NodeRemoved(id))),
            }
        })
    }
}

impl Handle {
    /// Signs this manager's own next certificate from its own data. Needed if the certificate has
    /// expired, or if it belongs to the manager from before a recovery, because no other node would
    /// then accept this manager. The state does not record the certificate, so renew it as soon as
    /// the others accept it.
    pub fn certify_self(&self, public_key_der: &[u8]) -> Result<v1::Grant, Status> {
        let membership = Membership {
            handle: self.clone(),
        };
        let own = self.config.node_id;
        let prepared = membership.prepare(Role::Manager, public_key_der.to_vec())?;
        membership.grant(own, &prepared)
    }
}
