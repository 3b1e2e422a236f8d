//! Decisions about the cluster as a whole: its nodes and their leases, access and keys, its recovery, and what it
//! reports to users.

pub mod access;
pub mod audit;
pub mod drain;
pub mod events;
pub mod host_loss;
pub mod keys;
pub mod lease_timing;
pub mod liveness;
pub mod notifications;
pub mod problems;
pub mod recovery;
