//! Outgoing connections, for the command line, managers and agents alike.

pub mod docker;
pub mod log_sink;
pub mod tls;
