//! Grants a host its present role as a node, with a signed certificate and the response that carries
//! it.
//!
//! [`Membership::prepare`] first decides what the state keeps of a certificate.
//! [`Membership::grant`] signs the certificate once the state has this record, because only then is
//! the node's Raft id known.

use muster_ca::{Authority, CertifiedRole, ClusterKey, unlock};
use muster_core::{rejection::Rejection, state::State};
use muster_proto::v1;
use muster_types::{
    id::NodeId,
    node::{Node, Role},
    time::Timestamp,
    trust::{CertificateAuthority, NodeCertificate},
};
use tonic::Status;

use super::Membership;
use crate::{bootstrap, handle::Handle, status};

/// A certificate that is not signed yet.
#[derive(Debug)]
pub(super) struct UnsignedCertificate {
    /// The record that the state keeps of the certificate.
    pub(super) record: NodeCertificate,
    public_key: Vec<u8>,
    signer: Authority,
    authority: CertificateAuthority,
}

impl Membership {
    /// Prepares a certificate under the root that signs at present. Any error in the request is
    /// found here.
    pub(super) fn prepare(
        &self,
        role: Role,
        public_key: Vec<u8>,
    ) -> Result<UnsignedCertificate, Status> {
        let Handle {
            replica,
            config,
            platform,
            ..
        } = &self.handle;
        let (authority, validity) = replica.read(|state| {
            let validity = state
                .cluster()
                .map(|cluster| cluster.spec.certificate_validity);
            state
                .authority()
                .cloned()
                .zip(validity)
                .ok_or_else(|| status::rejected(&Rejection::NoCluster))
        })?;
        let expires_at = platform.clock.now() + validity;
        let signer = bootstrap::unseal(&authority, &config.cluster_key)
            .map_err(|error| status::unsigned(&error))?;
        muster_ca::check_public_key(&public_key)
            .map_err(|error| status::unsigned(&error.into()))?;
        let record = NodeCertificate {
            key: muster_ca::digest_of(&public_key),
            root: authority.root.digest,
            role,
            expires_at,
            shown: None,
        };
        Ok(UnsignedCertificate {
            record,
            public_key,
            signer,
            authority,
        })
    }

    /// Signs the certificate and responds from the present state. Only the root is the one that was
    /// chosen by [`Membership::prepare`].
    pub(super) fn grant(
        &self,
        id: NodeId,
        prepared: &UnsignedCertificate,
    ) -> Result<v1::Grant, Status> {
        let Handle {
            replica,
            config,
            platform,
            ..
        } = &self.handle;
        let now = platform.clock.now();
        replica.read(|state| grant(state, id, prepared, now, &config.cluster_key))
    }
}

fn grant(
    state: &State,
    id: NodeId,
    prepared: &UnsignedCertificate,
    now: Timestamp,
    cluster_key: &ClusterKey,
) -> Result<v1::Grant, Status> {
    let cluster = state
        .cluster()
        .ok_or_else(|| status::rejected(&Rejection::NoCluster))?;
    let node = state
        .node(id)
        .ok_or_else(|| status::rejected(&Rejection::NoSuchNode(id)))?;
    let part = part(node);
    let role = prepared.record.role;
    if part.role() != role {
        return Err(status::rejected(&Rejection::OtherRole(id, node.spec.role)));
    }
    let validity = prepared.record.expires_at.since(now);
    let certificate_pem = prepared
        .signer
        .sign(id, part, &prepared.public_key, now, validity)
        .map_err(|error| status::unsigned(&error.into()))?;
    let (cluster_key, unlock_key) = match role {
        Role::Manager => {
            let unlock_key = unlock::of(state, cluster_key);
            let unlock_key = unlock_key.map_err(|error| status::unsigned(&error.into()))?;
            (Some(cluster_key.bytes()), unlock_key)
        }
        Role::Worker => (None, None),
    };
    Ok(v1::Grant {
        cluster_id: cluster.id.to_string(),
        node_id: id.to_string(),
        role: v1::Role::from(role).into(),
        certificate_pem: prepared.authority.chain(&certificate_pem),
        roots_pem: prepared
            .authority
            .roots()
            .map(|root| root.certificate_pem.clone())
            .collect(),
        raft_id: part.raft_id().map(|id| id.0),
        cluster_key,
        managers: state
            .managers()
            .map(|manager| manager.address.clone())
            .collect(),
        incarnation: cluster.incarnation,
        unlock_key: unlock_key.map(|key| key.to_string()),
    })
}

/// A node has a Raft id if and only if it is a manager.
fn part(node: &Node) -> CertifiedRole {
    match node.raft_id {
        Some(raft_id) => CertifiedRole::Manager(raft_id),
        None => CertifiedRole::Worker,
    }
}
