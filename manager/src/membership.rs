//! The rules for hosts that join the cluster and for managers that leave it. [`crate::api::membership`] has
//! the RPCs, and [`muster_raft::recovery`] has the recovery from a lost quorum.

pub(crate) mod attempts;
pub(crate) mod join_request;
pub mod leaderless;
pub mod quorum;
pub mod reachability;

pub use self::join_request::{JOIN_PROTOCOL, address};
