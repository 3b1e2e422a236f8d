//! Transport of the managers' Raft messages: the interface between [`crate::consensus::network`], which
//! sends, and [`crate::consensus::inbox`], which receives. Implemented over gRPC for the daemon, and by the
//! simulation. [`crate::consensus::wire`] decides what a message contains.
//!
//! A transport may lose, delay and repeat messages, but must not change them. Dropping a future
//! gives up its message.

mod chunks;

use std::{
    collections::BTreeSet,
    fmt::{self, Debug},
};

use futures_util::future::{BoxFuture, ready};
use muster_proto::v1;
use muster_types::id::NodeId;

pub use self::chunks::Chunks;
use crate::platform::Peer;

/// Maximum size of a whole message: as many entries as fit, and the envelope. Both ends reject
/// larger messages.
pub const MESSAGE_BYTES_MAX: usize = 6 << 20;

/// Maximum size of a short message, such as a heartbeat or a vote. Longer messages must not delay
/// short ones.
pub const SHORT_BYTES_MAX: usize = 32 << 10;

/// The member to which a message goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub raft_id: u64,
    pub peer: Peer,
}

impl fmt::Display for Target {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "manager {} ({})", self.raft_id, self.peer)
    }
}

/// Requests to a member. Snapshots are sent separately, because they are longer than one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Call {
    /// Entries, or a heartbeat if there are none.
    Append,
    Vote,
    /// Requests that the member stands for election immediately, because the leader hands over.
    Elect,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// There is no connection. The next attempt comes after a delay.
    #[error("{0}")]
    Unreachable(String),
    /// The same, because no root that this manager trusts has signed the certificate of the other end.
    #[error("{0}")]
    OtherAuthority(String),
    /// The same, because this host's clock is outside of the time of that certificate.
    #[error("{0}")]
    OutOfDate(String),
    /// The connection broke while the message was in transit. The message may have arrived.
    #[error("{0}")]
    Broken(String),
    /// The message arrived, and its receiver rejected it.
    #[error("{0}")]
    Rejected(String),
    /// The message arrived at a member that follows but has no room for the entries.
    #[error("the disk of that manager is nearly full")]
    DiskFull,
}

pub trait Transport: Debug + Send + Sync + 'static {
    /// Delivers a message to [`crate::consensus::inbox::Inbox::take`] of the member and returns the response.
    fn call<'a>(
        &'a self,
        target: &'a Target,
        call: Call,
        message: Vec<u8>,
    ) -> BoxFuture<'a, Result<Vec<u8>, TransportError>>;

    /// Delivers a snapshot to [`crate::consensus::inbox::Inbox::receive_snapshot`] of the member: the offer
    /// first, then its chunks in order. Returns the response. Gives up when nothing moves for a long
    /// time, but never because the whole snapshot takes long.
    fn snapshot<'a>(
        &'a self,
        target: &'a Target,
        offer: Vec<u8>,
        chunks: Chunks,
    ) -> BoxFuture<'a, Result<Vec<u8>, TransportError>>;

    /// Sends the managers' addresses to a node, which may be a worker. The default implementation
    /// suits environments with managers only, and sends nothing.
    fn send_manager_addresses<'a>(
        &'a self,
        peer: &'a Peer,
        _addresses: v1::TellRequest,
    ) -> BoxFuture<'a, Result<(), TransportError>> {
        Box::pin(ready(Err(TransportError::Unreachable(format!(
            "no connection to {peer}"
        )))))
    }

    /// Probes the daemon of a node, which may be a worker. The default implementation sends nothing.
    fn probe_daemon<'a>(
        &'a self,
        peer: &'a Peer,
        _request: v1::ProbeRequest,
    ) -> BoxFuture<'a, Result<v1::ProbeResponse, TransportError>> {
        Box::pin(ready(Err(TransportError::Unreachable(format!(
            "no connection to {peer}"
        )))))
    }

    /// Restricts future calls to these nodes. Connections to others may close.
    fn keep(&self, _nodes: &BTreeSet<NodeId>) {}
}
