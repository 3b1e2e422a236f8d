//! The nftables table that keeps the containers of a restored cluster from reaching anything outside of their networks.
//!
//! Connections to the containers still work, and so does the DNS server. The table is apart from the node's others,
//! because a packet that one table refuses is refused, whatever the rest accept.

use std::io;

use muster_types::id::{NodeId, TaskId};

use super::{nft, rules};
use crate::names::DNS_PORT;

/// Start of the [`ethernet_address`] of each confined container. It is a locally administered one.
const ETHERNET_PREFIX: &str = "06:4d:75";

/// Returns the address by which the table knows a task on Docker's default bridge, which has other containers too.
#[must_use]
pub fn ethernet_address(task: TaskId) -> String {
    let [.., first, second, third] = task.bits().to_be_bytes();
    format!("{ETHERNET_PREFIX}:{first:02x}:{second:02x}:{third:02x}")
}

/// Creates the table, or repairs it.
pub async fn impose(node: NodeId) -> io::Result<()> {
    nft::run(&script(node)).await
}

/// Removes the table if it exists.
pub async fn lift(node: NodeId) -> io::Result<()> {
    nft::run(&removal(node)).await
}

fn table(node: NodeId) -> String {
    format!("{}-confined", rules::table(node))
}

fn removal(node: NodeId) -> String {
    let table = table(node);
    format!("add table inet {table}\ndelete table inet {table}\n")
}

fn script(node: NodeId) -> String {
    let default_bridge = rules::table(node);
    format!(
        r#"{removal}table inet {table} {{
  chain refuse {{
    meta l4proto tcp reject with tcp reset
    reject
  }}
  chain containers {{
    ct direction reply accept
    iifname "mu-*" goto refuse
    iifname "{default_bridge}" goto refuse
    meta iifkind "bridge" ether saddr & ff:ff:ff:00:00:00 == {ETHERNET_PREFIX}:00:00:00 goto refuse
  }}
  chain forward {{
    type filter hook forward priority filter - 20;
    iifname "mu-*" oifname "mu-*" accept
    goto containers
  }}
  chain input {{
    type filter hook input priority filter - 20;
    iifname "mu-*" meta l4proto {{ tcp, udp }} th dport {DNS_PORT} accept
    goto containers
  }}
}}
"#,
        removal = removal(node),
        table = table(node),
    )
}
