//! Classifies a caller by its certificate, the time, and this manager's copy of the state.

use std::net::{IpAddr, SocketAddr};

use futures_util::future::BoxFuture;
use muster_ca::{InvalidCertificate, PeerIdentity, PresentedCertificate};
use muster_core::cluster::liveness::NodeRejection;
use muster_raft::replica::Replica;
use muster_types::{id::NodeId, node::Role, time::Timestamp};

use crate::handle::Handle;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// A connection through the port, without a certificate.
    Nobody,
    Invalid(InvalidCertificate),
    /// The certificate has expired, but recently enough that the node may still renew it. The node
    /// may do nothing else.
    Expired(NodeId),
    /// The time of the certificate has not begun. The node may only renew it.
    NotYetValid(NodeId),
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

    /// Returns whether another certificate of this key would still be renewed. The presented one then has the dates of
    /// a clock that was behind.
    fn has_renewable_certificate(&self, _identity: &PeerIdentity, _now: Timestamp) -> bool {
        false
    }

    /// Records a connection whose certificate is outside of its time, for the list of problems.
    fn note_rejected(&self, _presented: PresentedCertificate) {}

    /// Records that a host has rejected the dates of this node's certificate.
    fn note_rejected_by(&self, _host: IpAddr) {}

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

    fn has_renewable_certificate(&self, identity: &PeerIdentity, now: Timestamp) -> bool {
        self.read(|state| {
            state.node(identity.node_id).is_some_and(|node| {
                let recorded_key = node.certificate.as_ref().map(|certificate| certificate.key);
                recorded_key == identity.key
                    && node.certified_until.is_some_and(|until| now < until)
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

/// The list of the replica, which also gives the leader the reasons why nodes cannot connect.
impl MemberList for Handle {
    fn membership(&self, node: NodeId) -> NodeMembership {
        MemberList::membership(&self.replica, node)
    }

    fn may_be_forged(&self, identity: &PeerIdentity) -> bool {
        self.replica.may_be_forged(identity)
    }

    fn has_renewable_certificate(&self, identity: &PeerIdentity, now: Timestamp) -> bool {
        self.replica.has_renewable_certificate(identity, now)
    }

    fn note_rejected(&self, presented: PresentedCertificate) {
        match presented {
            PresentedCertificate::NotYetValid(identity) => {
                self.leases
                    .note_rejection(identity.node_id, NodeRejection::NotYetValid);
            }
            // A manager signs a new certificate itself.
            PresentedCertificate::LongExpired(identity)
                if identity.role == Role::Worker
                    && !self.has_renewable_certificate(&identity, self.platform.clock.now()) =>
            {
                let expires_at = identity.expires_at;
                self.leases
                    .note_rejection(identity.node_id, NodeRejection::LongExpired { expires_at });
            }
            PresentedCertificate::LongExpired(_)
            | PresentedCertificate::Certificate(_)
            | PresentedCertificate::Invalid(_)
            | PresentedCertificate::Nothing => {}
        }
    }

    fn note_rejected_by(&self, host: IpAddr) {
        let is_at_host = |address: &str| {
            address
                .parse::<SocketAddr>()
                .is_ok_and(|address| address.ip() == host)
        };
        let nodes: Vec<NodeId> = self.replica.read(|state| {
            let nodes = state.nodes().filter(|node| is_at_host(&node.address));
            nodes.map(|node| node.id).collect()
        });
        if let [node] = nodes[..] {
            self.leases
                .note_rejection(node, NodeRejection::RejectsLeader);
        }
    }

    fn changed(&self) -> BoxFuture<'static, ()> {
        MemberList::changed(&self.replica)
    }
}

impl Caller {
    /// Classifies the caller of a connection through the port.
    #[must_use]
    pub fn of(presented: PresentedCertificate, now: Timestamp, roll: &dyn MemberList) -> Self {
        let identity = match presented {
            PresentedCertificate::Nothing => return Self::Nobody,
            PresentedCertificate::Invalid(why) => return Self::Invalid(why),
            PresentedCertificate::LongExpired(identity)
                if !roll.has_renewable_certificate(&identity, now) =>
            {
                return Self::Invalid(InvalidCertificate::LongExpired);
            }
            PresentedCertificate::Certificate(identity)
            | PresentedCertificate::NotYetValid(identity)
            | PresentedCertificate::LongExpired(identity) => identity,
        };
        let node = identity.node_id;
        match (roll.membership(node), identity.role) {
            (NodeMembership::Removed, _) => Self::Removed(node),
            _ if roll.may_be_forged(&identity) => Self::Invalid(InvalidCertificate::UnknownKey),
            _ if matches!(presented, PresentedCertificate::NotYetValid(_)) => {
                Self::NotYetValid(node)
            }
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
