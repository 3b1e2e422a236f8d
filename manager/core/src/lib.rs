//! Decisions of a manager: the replicated state, the effect of each command on it, and the actions
//! that should follow.
//!
//! Callers are the manager's state machine ([`apply::apply`]), its leader loop ([`plan::plan`]) and
//! its dispatcher ([`assign`]). This crate calls none of them.
//!
//! Deliberately absent: async, IO, clocks, randomness, hash maps and the environment. Time arrives
//! as a value, and ids come from a [`plan::IdSource`]. Every choice ends with a tie-break on an id.
//! `clippy.toml` enforces these rules.

// A state added later must break compilation wherever it matters.
#![cfg_attr(not(test), deny(clippy::wildcard_enum_match_arm))]

pub mod action;
pub mod admission;
pub mod apply;
pub mod assign;
pub mod cluster;
pub mod command;
pub mod formats;
pub mod images;
pub mod migrate;
pub mod plan;
pub mod preview;
pub mod rejection;
pub mod routing;
pub mod services;
pub mod stacks;
pub mod state;
pub mod volumes;
