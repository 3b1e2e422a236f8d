//! Removes what earlier versions have left on a host for their bypass of large transfers: their tables, and
//! two settings of the host's connection tracking.

use std::{fs, io};

use muster_types::id::NodeId;

use super::{nft, rules};

const TABLE_PREFIX: &str = "muster-bypass-";
/// Table with an empty chain for each setting that was changed from 0 to 1. The nodes of a host share it.
const CHANGED: &str = "muster-changed-settings";
const SETTINGS: [&str; 2] = [
    "nf_conntrack_tcp_be_liberal",
    "nf_conntrack_tcp_ignore_invalid_rst",
];

/// Restores the settings once no node of the host has a bypass.
pub(super) async fn remove(node: NodeId) -> io::Result<()> {
    let own = rules::table(node).replacen("muster-", TABLE_PREFIX, 1);
    let tables = nft::list(&["tables"]).await?.unwrap_or_default();
    let mut has_others = false;
    for table in tables.lines().map(str::trim) {
        if table.ends_with(&own) {
            nft::run(&format!("add {table}\ndelete {table}\n")).await?;
        } else {
            has_others |= table.contains(TABLE_PREFIX);
        }
    }
    if has_others || !tables.contains(CHANGED) {
        return Ok(());
    }
    let changed = nft::list(&["table", "ip", CHANGED])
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
        "add table ip {CHANGED}\ndelete table ip {CHANGED}\n"
    ))
    .await
}
