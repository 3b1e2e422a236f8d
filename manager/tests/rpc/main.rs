//! A whole manager behind its RPCs, with a user on one side and a simulated agent on the other.

mod agent;
mod bench;
mod files;
mod logs;
mod managers;
mod membership;
mod networks;
mod nodes;
mod preview;
mod rebalance;
mod registry_credentials;
mod requests;
mod services;
mod sessions;
mod settings;
mod stacks;
mod standbys;
mod trust;
