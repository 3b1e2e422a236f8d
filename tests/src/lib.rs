//! Shared code of the end-to-end tests and the benchmarks: daemons as real processes, the command
//! line, and the engine.
//!
//! All resources are removed by the id that they were created with, even if a test fails.

pub mod backup_store;
mod binary;
pub mod busybox;
pub mod cluster;
pub mod control;
pub mod daemon;
pub mod engine;
pub mod knot;
pub mod laptop;
pub mod ledger;
pub mod machines;
pub mod next_steps;
pub mod registry;
pub mod released;
pub mod routes;
pub mod shop;
pub mod site;
pub mod small_disk;

pub use binary::binary;
