//! Tests the core against a fake cluster: scenarios as text with their complete trace, and
//! properties of random histories.

mod absences;
mod agents;
mod audit;
mod clocks;
mod erring_operator;
mod events;
mod host_loss;
mod incidents;
mod members;
mod memory;
mod nonsense;
mod operations;
mod preview;
mod problems;
mod progress;
mod promises;
mod properties;
mod rebalancing;
mod runs;
mod scenario;
mod spec;
mod stacks;
mod stopped;
mod trace;
mod unused_images;
mod volumes;
mod world;
