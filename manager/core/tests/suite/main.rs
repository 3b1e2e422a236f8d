//! Tests the core against a fake cluster: scenarios as text with their complete trace, and
//! properties of random histories.

mod agents;
mod events;
mod nonsense;
mod progress;
mod promises;
mod properties;
mod rebalancing;
mod scenario;
mod spec;
mod trace;
mod volumes;
mod world;
