//! The shell around [`muster_core`]: it runs the leader loop, holds the nodes' sessions and serves the RPCs.
//! [`muster_raft`] stores, replicates and applies the log.
//!
//! This crate makes no decisions. `muster_core` decides what should happen, and this crate carries
//! it out.
//!
//! The modules depend on each other in one direction, from [`manager`] at the top to [`preflight`] at
//! the bottom. `tests/tests/tidy.rs` has the order.
//!
//! The large entry points return boxed futures and type-erased services from functions that are not generic. The
//! body of an `async fn` or of a generic service is compiled in the crate that polls it, so the daemon and each test
//! would otherwise compile much of the manager again.

// The errors of opening a store are large. They are created once, when everything stops.
#![allow(clippy::result_large_err)]

pub mod api;
pub mod bootstrap;
pub mod dispatcher;
pub mod handle;
pub mod leader;
pub mod leases;
pub mod manager;
pub mod membership;
mod node_copies;
mod notifier;
pub mod preflight;
mod status;
mod streams;

pub use api::volumes::stranded_volumes;
pub use bootstrap::Bootstrap;
pub use handle::{Config, Handle};
pub use manager::{Manager, OpenError, RunError, Start};
pub use muster_raft::{platform::Platform, storage::OpenError as StorageError};
