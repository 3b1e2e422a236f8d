//! Objects as JSON, with the structure and names of the Docker Engine API: durations in
//! nanoseconds, memory in bytes, CPU in billionths of a core. Fields that this API does not have
//! (probes of the agent, pins, evidence) are added. Unset fields are null here and are left out
//! when printed.

pub mod closed_ports;
pub mod cluster;
pub mod file;
pub mod network;
pub mod node;
pub mod primary;
pub mod service;
pub mod spec;
