//! Turns flags into a [`muster_types::service::ServiceSpec`], with pure functions for `service
//! create` and `service update`. `muster_types::parse` defines the form of single values, and
//! `muster_types::validate` checks whether a spec is consistent.

pub mod build;
pub mod change;
pub mod difference;
pub mod engine;
pub mod env;
pub mod files;
pub mod flags;
pub mod health;
mod job;
pub mod keyed;
pub mod members;
pub mod mounts;
pub mod name;
pub mod networks;
pub mod order;
pub mod rollout;
pub mod runs;
#[cfg(test)]
mod tests;
pub mod words;
