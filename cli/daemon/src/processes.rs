//! Entry points of the processes that run beside the daemon.

pub mod guard;
pub mod ingress;
pub mod network;
pub mod shutdown;

pub use muster_agent::copy_process as copy;
