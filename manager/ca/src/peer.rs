//! Identity of a caller: the information in a verified certificate, and the way in which an RPC
//! requests it.

use std::time::Duration;

use muster_types::{
    id::{ClusterId, NodeId},
    node::Role,
    time::Timestamp,
    trust::Digest,
    version::RaftId,
};
use tonic::{Request, Status};
use x509_parser::{
    asn1_rs::Oid,
    certificate::X509Certificate,
    parse_x509_certificate,
    x509::{AttributeTypeAndValue, X509Name},
};

use super::validity::CLOCK_SKEW;

/// X.520's serial number, which distinguishes several subjects. Not to be confused with the serial
/// number of the certificate.
pub(super) const RAFT_ID: &[u64] = &[2, 5, 4, 5];

/// The part that a certificate lets its node play.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertifiedRole {
    Worker,
    /// The manager with this Raft id only, and none that the node was before or will be later.
    Manager(RaftId),
}

impl CertifiedRole {
    #[must_use]
    pub fn role(self) -> Role {
        match self {
            Self::Worker => Role::Worker,
            Self::Manager(_) => Role::Manager,
        }
    }

    #[must_use]
    pub fn raft_id(self) -> Option<RaftId> {
        match self {
            Self::Worker => None,
            Self::Manager(raft_id) => Some(raft_id),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerIdentity {
    pub cluster_id: ClusterId,
    pub node_id: NodeId,
    /// Role that the certificate allows. The state may restrict the node further.
    pub role: Role,
    /// Raft id under which a manager may speak in the Raft group.
    pub raft_id: Option<RaftId>,
    /// The root that signed the certificate, if it is trusted here. None if a trusted root vouches
    /// for that root.
    pub root: Option<Digest>,
    /// Digest of the public key. None in a forwarded call, whose first manager has checked it.
    pub key: Option<Digest>,
    pub expires_at: Timestamp,
}

/// Returns the caller's identity. The server that accepted the connection has put it into the
/// request's extensions. A remote caller cannot do that.
pub fn peer<T>(request: &Request<T>) -> Result<PeerIdentity, Status> {
    request
        .extensions()
        .get::<PeerIdentity>()
        .copied()
        .ok_or_else(|| {
            Status::unauthenticated(
                "the call carries no certificate; only members of the cluster may make it",
            )
        })
}

/// Returns the identity in a certificate. None if the certificate names no node of a cluster. The
/// result says nothing about the signer, so it names no root.
pub(super) fn identity(certificate_der: &[u8]) -> Option<PeerIdentity> {
    let (_, certificate) = parse_x509_certificate(certificate_der).ok()?;
    let subject = certificate.subject();
    Some(PeerIdentity {
        cluster_id: only(subject.iter_organization())?.parse().ok()?,
        node_id: only(subject.iter_common_name())?.parse().ok()?,
        role: match only(subject.iter_organizational_unit())? {
            "worker" => Role::Worker,
            "manager" => Role::Manager,
            _ => return None,
        },
        raft_id: raft_id(subject)?,
        root: None,
        key: Some(super::digest_of(certificate.public_key().raw)),
        expires_at: span(&certificate)?.1,
    })
}

/// The outer None means that the subject was not written by a CA of muster.
fn raft_id(subject: &X509Name<'_>) -> Option<Option<RaftId>> {
    let oid = Oid::from(RAFT_ID).ok()?;
    let mut said = subject.iter_by_oid(&oid).peekable();
    if said.peek().is_none() {
        return Some(None);
    }
    only(said)?.parse().ok().map(|id| Some(RaftId(id)))
}

/// Returns the life of a certificate, from its issue.
pub(super) fn life(certificate_der: &[u8]) -> Option<Duration> {
    let (_, certificate) = parse_x509_certificate(certificate_der).ok()?;
    let (issued_at, expires_at) = span(&certificate)?;
    Some(expires_at.since(issued_at))
}

pub(super) fn issued_at(certificate_der: &[u8]) -> Option<Timestamp> {
    let (_, certificate) = parse_x509_certificate(certificate_der).ok()?;
    Some(span(&certificate)?.0)
}

/// Returns the times of issue and of expiry. The beginning in the certificate lies [`CLOCK_SKEW`]
/// before the issue, which is longer than a short-lived certificate lives.
pub(super) fn span(certificate: &X509Certificate<'_>) -> Option<(Timestamp, Timestamp)> {
    let millis = |seconds: i64| {
        Some(Timestamp::from_millis(
            u64::try_from(seconds).ok()?.checked_mul(1_000)?,
        ))
    };
    let validity = certificate.validity();
    Some((
        millis(validity.not_before.timestamp())? + CLOCK_SKEW,
        millis(validity.not_after.timestamp())?,
    ))
}

/// Returns the only value. Two values would leave open which one was meant.
pub(super) fn only<'a>(
    mut values: impl Iterator<Item = &'a AttributeTypeAndValue<'a>>,
) -> Option<&'a str> {
    let value = values.next()?;
    if values.next().is_some() {
        return None;
    }
    value.as_str().ok()
}
