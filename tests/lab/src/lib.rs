//! Test hosts, and the sandbox in which a test runs. Tests, chaos runs and benchmarks use this crate.
//!
//! It depends on no crate that it helps to test, so the tests of each crate can use it.

// The attribute names this crate, also in its own tests.
#[cfg(test)]
extern crate self as muster_lab;

pub mod command;
pub mod docker;
pub mod ext4;
pub mod hosts;
#[cfg(feature = "http")]
pub mod http;
pub mod ledger;
pub mod machine;
pub mod namespace;
mod ports;
pub mod require;
pub mod sandbox;
pub mod server;
pub mod wait;

pub use muster_lab_macros::test;
pub use ports::{reserve_address, reserve_port};

/// A script for `bash -ec` that runs its arguments as the first process of a machine of their own.
const BOOT_SCRIPT: &str = include_str!("boot.sh");
