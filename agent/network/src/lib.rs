//! The networks of one node. The parts of this crate turn a [`View`] into interfaces, nftables rules,
//! names and tunnels.
//!
//! They run in a process of their own beside the daemon so that traffic between containers and
//! their names survive a restart of the daemon. The process gets a complete view whenever something
//! changes, and keeps acting on the last one. Deliberately absent: managers, tasks' states,
//! containers and their engine.

pub mod activity;
mod client;
pub mod conntrack;
mod departed;
mod drain;
mod flows;
mod holds;
mod lost_nodes;
mod names;
pub mod namespace;
mod netlink;
mod passed;
pub mod plumbing;
mod process;
pub mod protocol;
mod reset;
mod secured;
mod tunnels;
mod view;

pub use client::{Client, DesiredView, pass};
pub use drain::Drains;
pub use flows::Flows;
pub use lost_nodes::connect_to_gateway;
pub use names::{DnsPorts, DnsServer};
pub use process::{LinkAcceptor, Settings, remove_networks, run};
pub use protocol::Status;
pub use secured::{Duplex, TlsLink};
pub use tunnels::{LinkConnector, Tunnels, is_of_this_host, limit_unsent_bytes};
pub use view::{LocalTask, View, bridge, tap, vxlan};
