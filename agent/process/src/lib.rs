//! Processes that run beside the daemon and outlive it: the network process, the ingress process and the guard.
//!
//! Each takes over from its predecessor in its own way. They share the start, and the form of their messages.

mod command;
pub mod descriptor;
pub mod message;

pub use command::{Command, OWN_BINARY, program};
