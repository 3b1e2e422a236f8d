//! The shell around [`muster_core`]: it stores and replicates the log, applies it, runs the leader
//! loop and serves the RPCs. This is the only crate that knows openraft.
//!
//! This crate makes no decisions. `muster_core` decides what should happen, and this crate carries
//! it out.

// Openraft's storage traits return its own large error by value. The error is created once, when
// everything ends.
#![allow(clippy::result_large_err)]

pub mod api;
pub mod ca;
pub mod changes;
pub mod dispatcher;
pub mod events;
mod failure;
pub mod leader;
pub mod manager;
pub mod membership;
pub mod platform;
pub mod raft;
pub mod replica;
pub mod storage;

pub use api::control::volumes::stranded_volumes;
pub use ca::bootstrap::Bootstrap;
pub use manager::{Config, Handle, Manager, OpenError, RunError, Start};
pub use platform::Platform;
pub use storage::OpenError as StorageError;
