//! Identities between nodes: the cluster's own certificate authority, its certificates, the
//! connections that nodes secure with them, and the information in a presented certificate.
//!
//! A node's identity is the subject of its certificate: common name = node id, organization =
//! cluster id, organizational unit = role, serial number = a manager's Raft id. No other statement
//! of a peer is trusted. Called by the daemon (to create and use identities), by code that connects
//! to another node ([`IdentityKeeper`]), and by RPCs (to get the caller's identity from [`peer`]).
//! Deliberately does not know where keys are stored, nor what a caller may do.

pub mod access;
mod authority;
pub mod backup_stores;
mod cluster_key;
mod credentials;
mod dial;
mod dial_error;
mod digest;
mod error;
pub mod files;
mod handshake;
pub mod https;
mod keeper;
mod names;
mod node_key;
mod peer;
mod pinned;
pub mod registry_credentials;
pub mod routes;
#[cfg(test)]
mod tests;
pub mod unlock;
mod validity;
mod verified;

pub use muster_proto::digest::digest_of;

pub use self::{
    authority::{Authority, check_public_key},
    cluster_key::{ClusterKey, SealError},
    credentials::Credentials,
    dial::{DIAL_MAX, ExpectedPeer, dial_pinned, keep_queues_short},
    dial_error::DialError,
    digest::{digest, digests},
    error::CaError,
    handshake::{Alpn, NETWORK_PREFACE},
    keeper::{IdentityKeeper, InvalidCertificate, PresentedCertificate},
    names::{manager_name, node_name},
    node_key::NodeKey,
    peer::{CertifiedRole, PeerIdentity, peer},
    validity::NODE_VALIDITY,
};
