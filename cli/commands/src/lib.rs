//! The commands of `muster` for users.
//!
//! One of the [`commands`] turns flags into a request ([`spec`]), sends it to a daemon
//! ([`connect`]), reads the [`response`] into a [`view`] and lays it out ([`format`]). [`wait`]
//! follows a service until it has reached the requested state. All output goes through [`out`], and
//! all failures go through [`error`]. [`app`] parses and explains the command line.
//!
//! This crate deliberately does not know how a cluster makes decisions: it depends on the messages
//! and the domain types alone. Commands take everything they report about a service from the
//! daemon's responses. [`commands::standalone`] holds the flags of those that talk to no daemon.

pub mod app;
pub mod commands;
pub mod connect;
pub mod context;
pub mod environment;
pub mod error;
pub mod filter;
pub mod flags;
pub mod format;
pub mod out;
pub mod preview;
pub mod response;
mod sending;
pub mod spec;
mod task_name;
#[cfg(test)]
mod testing;
pub mod view;
pub mod wait;

pub use app::run;
