//! Classifies a caller by its certificate, the time, and this manager's copy of the state. Pure.

use futures_util::future::BoxFuture;
use muster_ca::{InvalidCertificate, PeerIdentity, PresentedCertificate};
use muster_raft::replica::Replica;
use muster_types::{id::NodeId, node::Role, time::Timestamp};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// A connection through the port, without a certificate.
    Nobody,
    Invalid(InvalidCertificate),
    /// The certificate has expired, but recently enough that the node may still renew it. The node
    /// may do nothing else.
    Expired(NodeId),
    Removed(NodeId),
    /// A member in this role by its certificate. This copy of the state does not contain the node
    /// yet.
    Unlisted {
        node: NodeId,
        role: Role,
    },
    Worker(NodeId),
    /// A manager by its certificate and a worker by this copy of the state. The node was demoted,
    /// or it was promoted and the copy lags behind.
    Demoted(NodeId),
    Manager(NodeId),
    /// A connection through the local socket.
    Local,
    /// An authenticated call at the access port.
    Token(muster_types::id::TokenId),
}

/// Among a call's extensions: `user@host` of a local caller, or the address from which a token came.
#[derive(Clone, Debug)]
pub struct CallerName(pub String);

/// Membership of a node, according to the replicated state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeMembership {
    Unlisted,
    Removed,
    Member(Role),
}

/// Member list of this host.
pub trait MemberList: std::fmt::Debug + Send + Sync + 'static {
    fn membership(&self, node: NodeId) -> NodeMembership;

    /// Returns whether a removed manager may have signed this valid certificate.
    fn may_be_forged(&self, _identity: &PeerIdentity) -> bool {
        false
    }

    /// Resolves once a membership may have changed since the call.
    fn changed(&self) -> BoxFuture<'static, ()>;
}

impl MemberList for Replica {
    fn membership(&self, node: NodeId) -> NodeMembership {
        self.read(|state| match state.node(node) {
            _ if state.was_removed(node) => NodeMembership::Removed,
            Some(row) => NodeMembership::Member(row.spec.role),
            None => NodeMembership::Unlisted,
        })
    }

    fn may_be_forged(&self, identity: &PeerIdentity) -> bool {
        identity.key.is_some_and(|key| {
            self.read(|state| {
                muster_core::cluster::keys::may_be_forged(
                    state,
                    identity.node_id,
                    key,
                    identity.root,
                )
            })
        })
    }

    fn changed(&self) -> BoxFuture<'static, ()> {
        let mut applied = self.changes();
        Box::pin(async move {
            if applied.changed().await.is_err() {
                // The manager has stopped, so its state no longer changes.
                std::future::pending().await
            }
        })
    }
}

impl Caller {
    /// Classifies the caller of a connection through the port.
    #[must_use]
    pub fn of(presented: PresentedCertificate, now: Timestamp, roll: &dyn MemberList) -> Self {
        let identity = match presented {
            PresentedCertificate::Nothing => return Self::Nobody,
            PresentedCertificate::Invalid(why) => return Self::Invalid(why),
            PresentedCertificate::Certificate(identity) => identity,
        };
        let node = identity.node_id;
        match (roll.membership(node), identity.role) {
            (NodeMembership::Removed, _) => Self::Removed(node),
            _ if roll.may_be_forged(&identity) => Self::Invalid(InvalidCertificate::UnknownKey),
            _ if identity.expires_at < now => Self::Expired(node),
            (NodeMembership::Unlisted, role) => Self::Unlisted { node, role },
            (NodeMembership::Member(Role::Manager), Role::Manager) => Self::Manager(node),
            (NodeMembership::Member(Role::Worker), Role::Manager) => Self::Demoted(node),
            // A worker, or a promoted node whose certificate is still that of a worker.
            (NodeMembership::Member(Role::Worker | Role::Manager), Role::Worker) => {
                Self::Worker(node)
            }
        }
    }
}
