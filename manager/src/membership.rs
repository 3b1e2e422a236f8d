//! The rules for hosts that join the cluster and for managers that leave it, and the recovery from a
//! lost quorum. [`crate::api::membership`] has the RPCs.

pub(crate) mod attempts;
pub(crate) mod join_request;
pub mod leaderless;
pub mod quorum;
pub mod reachability;
pub mod recovery;

pub use self::join_request::{JOIN_PROTOCOL, address};
