//! Interfaces, forwarding entries and nftables rules. The containers are namespaces, as an engine
//! makes them.

mod between_hosts;
mod clients;
mod cluster;
mod container;
mod draining;
mod host_bridge;
mod isolation;
mod leftovers;
mod node;
mod published;
mod repair;
mod shared_host;

use muster_lab::hosts;

/// Checks that this machine can make hosts with nftables rules.
fn present() -> Result<(), String> {
    hosts::present()?;
    ["nft", "iptables-legacy", "iptables-nft", "sysctl"]
        .iter()
        .try_for_each(|program| muster_lab::require::command(&[program, "--version"]))
}
