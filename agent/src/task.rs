//! One task of this node, from its assignment to its removal.
//!
//! [`machine`] decides the next step, [`verdict`] interprets an executor's error, and [`outcome`]
//! describes how a task finished. All three are pure. [`actor`] carries out the steps. Each task has
//! one actor, which the roster owns.

pub(crate) mod actor;
mod after_error;
pub(crate) mod context;
mod deadlines;
pub(crate) mod directory;
pub(crate) mod drain;
#[cfg(test)]
pub(crate) mod fixture;
mod log_tail;
mod machine;
mod network_owners;
pub(crate) mod order;
mod outcome;
mod status_reporter;
mod steps;
#[cfg(test)]
mod tests;

pub use self::directory::ContainerCounts;
pub(crate) use self::{context::Context, deadlines::StepDeadlines, directory::ContainerDirectory};
