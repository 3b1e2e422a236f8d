//! Removes what earlier releases have left on a host.
//!
//! They set up a bypass for large transfers, which consists of one nftables table for each node and two settings of
//! the host's connection tracking. [`super::Plumbing`] calls this module after its start, and when the node leaves.

use std::{fs, io, time::Instant};

use muster_types::id::NodeId;

use super::{nft, rules};

const TABLE_PREFIX: &str = "muster-bypass-";
/// Table with an empty chain for each setting that was changed from 0 to 1. The nodes of a host share it.
const CHANGED_SETTINGS_TABLE: &str = "muster-changed-settings";
const SETTINGS: [&str; 2] = [
    "nf_conntrack_tcp_be_liberal",
    "nf_conntrack_tcp_ignore_invalid_rst",
];

/// The progress of the removal after the start of a process.
#[derive(Debug)]
pub(super) struct HostMigration {
    /// Time until which the previous process may create its bypass again. `None` once the bypass is gone for good.
    bypass_until: Option<Instant>,
}

impl HostMigration {
    /// `takeover_until` is the time by which the previous process has exited.
    pub(super) fn new(takeover_until: Instant) -> Self {
        Self {
            bypass_until: Some(takeover_until),
        }
    }

    /// Removes the bypass. Does nothing once a removal has succeeded after the exit of the previous process.
    pub(super) async fn advance(&mut self, node: NodeId) {
        let Some(until) = self.bypass_until else {
            return;
        };
        let is_last = until <= Instant::now();
        match remove_bypass(node).await {
            Ok(()) if is_last => self.bypass_until = None,
            Ok(()) => {}
            Err(error) => tracing::debug!(%error, "cannot remove the bypass of an earlier version"),
        }
    }
}

/// Deletes the bypass table of this node. Restores the settings once no other node of the host has such a table.
pub(super) async fn remove_bypass(node: NodeId) -> io::Result<()> {
    let node_table = rules::table(node).replacen("muster-", TABLE_PREFIX, 1);
    let tables = nft::list(&["tables"]).await?.unwrap_or_default();
    let mut has_other_bypass = false;
    for table in tables.lines().map(str::trim) {
        if table.ends_with(&node_table) {
            nft::run(&format!("add {table}\ndelete {table}\n")).await?;
        } else {
            has_other_bypass |= table.contains(TABLE_PREFIX);
        }
    }
    if has_other_bypass || !tables.contains(CHANGED_SETTINGS_TABLE) {
        return Ok(());
    }
    let changed = nft::list(&["table", "ip", CHANGED_SETTINGS_TABLE])
        .await?
        .unwrap_or_default();
    for setting in SETTINGS.into_iter().filter(|name| changed.contains(name)) {
        // A setting was noted before it was written, also where the kernel lacks it.
        match fs::write(format!("/proc/sys/net/netfilter/{setting}"), "0") {
            Err(error) => tracing::debug!(%error, setting, "cannot restore a setting"),
            Ok(()) => tracing::info!("{setting} is 0 again"),
        }
    }
    nft::run(&format!(
        "add table ip {CHANGED_SETTINGS_TABLE}\ndelete table ip {CHANGED_SETTINGS_TABLE}\n"
    ))
    .await
}
