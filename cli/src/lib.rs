//! The commands of `muster` for users.
//!
//! A command turns flags into a request ([`spec`]), sends it to a daemon
//! ([`connect`]), reads the response ([`object`]) and lays it out ([`format`], [`view`]). [`wait`]
//! follows a service until it has reached the requested state. All output goes through [`out`], and
//! all failures go through [`error`]. `usage` and `help` explain the command line itself.
//!
//! This crate deliberately does not know how a cluster makes decisions: it depends on the messages
//! and the domain types alone. Commands take everything they report about a service from the
//! daemon's responses. [`standalone`] holds the flags of the commands that do not talk to a daemon.

pub mod app;
pub mod audit;
pub mod backup;
pub mod ca;
pub mod cert;
pub mod cluster;
mod completion;
pub mod connect;
pub mod context;
pub mod contexts;
pub mod dial_stdio;
pub mod environment;
pub mod error;
pub mod events;
pub mod exec;
pub mod file;
pub mod filter;
pub mod flags;
pub mod format;
mod help;
pub mod image;
pub mod import;
pub mod job;
pub mod join_token;
pub mod live;
pub mod local;
pub mod network;
pub mod node;
pub mod notify;
pub mod object;
pub mod out;
pub mod preview;
pub mod rebalance;
pub mod registry;
mod retry;
pub mod route;
mod sending;
pub mod service;
pub mod spec;
pub mod stack;
pub mod standalone;
pub mod stats;
pub mod status;
mod task_name;
pub mod terminal;
#[cfg(test)]
mod testing;
pub mod token;
pub mod unlock_key;
mod usage;
pub mod view;
pub mod volume;
pub mod wait;

pub use app::run;
