//! Objects as commands show them. Each module has the JSON of one object. If no domain type fits the response, it also
//! has a view and its conversion from the wire.
//!
//! A view holds domain types for specs, states, slots, addresses and failures. It is not the managers' stored object: a
//! response omits the planner's state, and adds what the leader has observed. A view's own ids stay strings, because
//! commands only compare, shorten and print them.
//!
//! The JSON has the structure and names of the Docker Engine API: durations in nanoseconds, memory in bytes, CPU in
//! billionths of a core. Fields that this API does not have (probes of the agent, pins, evidence) are added. Unset
//! fields are null here and are left out when printed.

pub mod closed_ports;
pub mod cluster;
pub mod file;
pub mod network;
pub mod node;
pub mod primary;
pub mod service;
pub mod spec;
pub mod task;

pub use cluster::ClusterSummary;
pub use file::{FileDetails, FileView};
pub use node::{ManagerStatus, NodeView};
pub use service::ServiceView;
pub use task::TaskView;
