//! Notices that the engine's nftables rules are gone. It makes them only when it starts, so a command
//! like `nft flush ruleset` cuts its containers off until then.
//!
//! Engines that use the older `iptables` have no such rules in nftables. Only rules that were there
//! once count as missing.

use std::{
    process::Stdio,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use tokio::{process::Command, time::timeout};

/// Engine 29 can have a table of its own. Others use the tables of `iptables`.
const CHAINS: [&[&str]; 2] = [
    &["chain", "ip", "nat", "DOCKER"],
    &["table", "ip", "docker-bridges"],
];
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

const GONE: &str = "Docker Engine's nftables rules are gone, for example after \
                    `nft flush ruleset`: containers without a network of the cluster do not reach \
                    the outside, and ports that the engine publishes are closed; restart Docker \
                    Engine, which makes its rules again";

#[derive(Debug, Default)]
pub(super) struct OwnRules {
    were_there: AtomicBool,
}

impl OwnRules {
    /// Returns a sentence if the rules are gone.
    pub(super) async fn problem(&self) -> Option<String> {
        for chain in CHAINS {
            // An unknown result must not look like a problem.
            if exists(chain).await? {
                self.were_there.store(true, Ordering::Relaxed);
                return None;
            }
        }
        let were_there = self.were_there.load(Ordering::Relaxed);
        were_there.then(|| GONE.to_owned())
    }
}

async fn exists(what: &[&str]) -> Option<bool> {
    let query = Command::new("nft")
        .arg("list")
        .args(what)
        .env("LC_ALL", "C")
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    let output = timeout(RESPONSE_TIMEOUT, query).await.ok()?.ok()?;
    if output.status.success() {
        return Some(true);
    }
    let said = String::from_utf8_lossy(&output.stderr);
    said.contains("No such file or directory").then_some(false)
}
