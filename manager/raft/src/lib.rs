//! A manager's copy of the replicated state: this crate stores the log, replicates it with openraft, and applies it.
//!
//! `muster_manager` starts it through [`replication`], and then reads and proposes through [`replica`]. This is the
//! only crate that depends on openraft. It knows nothing of the users' RPCs, the nodes' sessions or the leader loop.
//! It reaches the clock, the network and the disk only through [`platform`].
//!
//! The modules depend on each other in one direction. `tests/tests/tidy.rs` has the order.

// Openraft's storage traits return its own large error by value. The error is created once, when
// everything stops.
#![allow(clippy::result_large_err)]

pub mod changes;
pub mod consensus;
pub mod events;
pub mod failure;
pub mod group;
mod host;
pub mod names;
pub mod platform;
mod raft_types;
pub mod recovery;
pub mod replica;
pub mod replication;
pub mod storage;
