//! The shell around [`muster_core`]: it stores and replicates the log, applies it, runs the leader
//! loop and serves the RPCs. This is the only crate that knows openraft.
//!
//! This crate makes no decisions. `muster_core` decides what should happen, and this crate carries
//! it out.
//!
//! The modules depend on each other in one direction, from [`manager`] at the top to [`platform`] near
//! the bottom. `tests/tests/tidy.rs` has the order.

// Openraft's storage traits return its own large error by value. The error is created once, when
// everything stops.
#![allow(clippy::result_large_err)]

pub mod api;
pub mod ca;
pub mod changes;
pub mod dispatcher;
pub mod events;
mod failure;
pub mod handle;
pub mod leader;
pub mod leases;
pub mod manager;
pub mod membership;
mod names;
mod node_copies;
mod notifier;
pub mod platform;
pub mod raft;
pub mod raft_group;
mod raft_types;
pub mod replica;
mod status;
pub mod storage;
mod streams;

pub use api::volumes::stranded_volumes;
pub use ca::bootstrap::Bootstrap;
pub use handle::{Config, Handle};
pub use manager::{Manager, OpenError, RunError, Start};
pub use platform::Platform;
pub use storage::OpenError as StorageError;
