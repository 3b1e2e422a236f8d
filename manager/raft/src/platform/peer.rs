//! The identity and address of another manager.

use std::fmt;

use muster_types::id::NodeId;
use serde::{Deserialize, Serialize};

/// A member of the Raft group, as the membership entries name it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    pub node_id: NodeId,
    /// `host:port`.
    pub address: String,
}

/// Openraft requires a default for members that are added without a node. Muster never adds such
/// members.
impl Default for Peer {
    fn default() -> Self {
        Self {
            node_id: NodeId::from_bits(0),
            address: String::new(),
        }
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} at {}", self.node_id, self.address)
    }
}
