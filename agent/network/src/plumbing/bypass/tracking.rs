//! Settings of the host that let its connection table live with gaps in a TCP connection.
//!
//! The table misses the packets that bypass it. With the kernel's defaults, it would take the later
//! packets for invalid. It would never see the end of the connection, and a firewall could drop them.
//!
//! A table of nftables remembers which settings Muster has changed, so that any later process can
//! set them back. The table has an empty chain for each. The nodes of a host share it.

use std::{fs, io};

use crate::plumbing::{links::set_kernel_parameter, nft};

const SETTINGS: [&str; 2] = [
    "nf_conntrack_tcp_be_liberal",
    // The first setting does not cover a reset after more than 2 GiB.
    "nf_conntrack_tcp_ignore_invalid_rst",
];
const CHANGED: &str = "muster-changed-settings";

fn path(setting: &str) -> String {
    format!("/proc/sys/net/netfilter/{setting}")
}

fn is_on(setting: &str) -> bool {
    fs::read_to_string(path(setting)).is_ok_and(|value| value.trim() != "0")
}

pub(super) fn accepts_gaps() -> bool {
    SETTINGS.into_iter().all(is_on)
}

pub(super) async fn accept_gaps() -> io::Result<()> {
    for setting in SETTINGS.into_iter().filter(|setting| !is_on(setting)) {
        let note = format!("add table ip {CHANGED}\nadd chain ip {CHANGED} {setting}\n");
        nft::run(&note).await?;
        set_kernel_parameter(&path(setting))?;
        tracing::info!("{setting} is now 1, so that large transfers can bypass the packet rules");
    }
    Ok(())
}

/// Sets back what [`accept_gaps`] has changed.
pub(super) async fn restore() -> io::Result<()> {
    let Some(changed) = nft::list(&["table", "ip", CHANGED]).await? else {
        return Ok(());
    };
    // A setting is noted before it is written, and the write can fail.
    let is_changed = |name: &&str| changed.contains(name) && is_on(name);
    for setting in SETTINGS.into_iter().filter(is_changed) {
        fs::write(path(setting), "0")?;
    }
    nft::run(&super::rules::removal("ip", CHANGED)).await
}
