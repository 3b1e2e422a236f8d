//! Interfaces, forwarding entries and packet rules. The containers are namespaces, as an engine
//! makes them.

mod between_hosts;
mod bypass;
mod clients;
mod cluster;
mod container;
mod draining;
mod host_bridge;
mod isolation;
mod node;
mod published;
mod repair;
mod shared_host;

use std::process::Command;

use muster_chaos::hosts;

/// Returns `None` and prints the reason if this machine cannot make hosts with packet rules. Panics
/// instead with `CI=true`.
fn present(test: &str) -> Option<()> {
    hosts::present(test)?;
    let version = Command::new("nft").arg("--version").output();
    if version.is_ok_and(|output| output.status.success()) {
        return Some(());
    }
    let why = "it needs the program nft of the package nftables";
    assert!(
        !std::env::var("CI").is_ok_and(|ci| ci == "true"),
        "{test} cannot run: {why}"
    );
    eprintln!("skipped {test}: {why}");
    None
}
