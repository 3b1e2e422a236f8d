//! Decisions about single services and their tasks, which the planner, `apply` and the API share.
//!
//! The planner itself is in [`crate::plan`]. Each module here is a set of pure functions of the state, so all of its
//! callers reach the same answer.

pub mod constraints;
pub mod members;
pub mod memory;
pub mod predicates;
pub mod progress;
pub mod runs;
pub mod sidecar_owners;
pub(crate) mod task_steps;
