//! Lets packets of containers pass a firewall of the host that drops packets by default.
//!
//! Docker Engine and ufw configure the host's `iptables` like this. A packet that one table drops is
//! lost, whatever Muster's own table says. Therefore each node has two chains in the table of `iptables`.
//! One accepts the forwarded packets that Muster's nftables rules have let through, and the other the DNS
//! queries of containers. The rules of other firewalls are left alone, and a sentence names the command
//! that opens them.

mod chains;
mod filter;
mod iptables;
#[cfg(test)]
mod listings;
mod obstacles;

use std::{collections::BTreeSet, io, time::Duration};

use muster_types::id::NodeId;
use tokio::time::timeout;

pub(super) use self::chains::Hook;
pub use self::obstacles::Firewalls;
use self::{
    chains::{Chain, filtering},
    iptables::Variant,
};
use super::{host_bridge::HostBridge, nft, published::TABLE_PREFIX, rules::table};

/// Maximum time for opening the firewall to DNS queries. `iptables` waits for a lock that other processes
/// can hold, and changes of networks wait meanwhile.
const OPEN_MAX: Duration = Duration::from_secs(10);

impl Firewalls {
    /// Reads the rules. Needs root.
    pub async fn read() -> io::Result<Self> {
        let listing = nft::list(&["chains"]).await?.unwrap_or_default();
        let chains = filtering(&listing);
        let mut firewalls = Self::read_nftables(&chains).await?;
        for (variant, _) in variants(&chains, Hook::Input).await {
            firewalls.iptables.push(variant.list().await?);
        }
        for chain in chains.iter().filter(|c| c.table.starts_with(TABLE_PREFIX)) {
            let ports = nft::list(&["chain", "ip", chain.table, "published"]).await?;
            firewalls.published += &ports.unwrap_or_default();
        }
        Ok(firewalls)
    }

    async fn read_nftables(chains: &[Chain<'_>]) -> io::Result<Self> {
        let foreign = chains
            .iter()
            .filter(|chain| !chain.is_of_iptables() && !chain.table.starts_with("muster-"));
        let names: BTreeSet<_> = foreign.map(|chain| (chain.family, chain.table)).collect();
        let mut firewalls = Self::default();
        for (family, table) in names {
            let listing = nft::list_terse(&["table", family, table]).await?;
            firewalls.tables.extend(listing);
        }
        Ok(firewalls)
    }
}

/// Accepts the forwarded packets of the node's containers in the host's firewalls. The error is a sentence
/// with the remedy.
pub(super) async fn open(node: NodeId, bridge: &HostBridge) -> Result<(), String> {
    let listing = list_chains().await.map_err(|error| error.to_string())?;
    let chains = filtering(&listing);
    let rules = iptables::forwarding(&bridge.name);
    let accepted = accept(node, &chains, Hook::Forward, &rules).await;
    accepted.map_err(|error| {
        format!(
            "the firewall of this host may keep containers from reaching other hosts, because its \
             chain FORWARD cannot be changed: {error}"
        )
    })?;
    let firewalls = Firewalls::read_nftables(&chains).await;
    let firewalls = firewalls.map_err(|error| error.to_string())?;
    let obstacles = firewalls.against_default_bridge(Some(&bridge.name));
    obstacles.into_iter().next().map_or(Ok(()), Err)
}

/// Accepts the DNS queries of containers in cluster networks. Returns a sentence with the remedy for each
/// firewall that still blocks these networks.
pub(super) async fn open_networks(node: NodeId) -> Vec<String> {
    let opened = async {
        let listing = list_chains().await?;
        let chains = filtering(&listing);
        accept(node, &chains, Hook::Input, &iptables::queries()).await?;
        Firewalls::read_nftables(&chains).await
    };
    let opened = timeout(OPEN_MAX, opened).await;
    match opened.unwrap_or_else(|_elapsed| Err(io::ErrorKind::TimedOut.into())) {
        Ok(firewalls) => firewalls.against_networks(),
        Err(error) => vec![format!(
            "the firewall of this host may block DNS queries of containers, because its chain INPUT cannot \
             be changed ({error}); accept port 53 from the interfaces mu-* there, as with `ufw allow in on \
             mu-+ to any port 53`"
        )],
    }
}

async fn accept(
    node: NodeId,
    chains: &[Chain<'_>],
    hook: Hook,
    rules: &[String],
) -> io::Result<()> {
    for (variant, drops) in variants(chains, hook).await {
        match variant.list().await {
            // Nothing shows that the command is needed.
            Err(error) if error.kind() == io::ErrorKind::NotFound && !drops => {}
            listing => {
                let change = iptables::accept(&listing?, hook, &chain(node, hook), rules);
                variant.change(&change).await?;
            }
        }
    }
    Ok(())
}

/// Removes the node's chain for this hook.
pub(super) async fn close(node: NodeId, hook: Hook) -> io::Result<()> {
    let listing = list_chains().await?;
    for (variant, _) in variants(&filtering(&listing), hook).await {
        match variant.list().await {
            // Without the command, there never was a chain.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            listing => {
                let change = iptables::remove(&listing?, hook, &chain(node, hook));
                variant.change(&change).await?;
            }
        }
    }
    Ok(())
}

/// A node's chains have a suffix of its id in their names, like its nftables table.
fn chain(node: NodeId, hook: Hook) -> String {
    match hook {
        Hook::Input => format!("{}-dns", table(node)),
        Hook::Forward => table(node),
    }
}

async fn list_chains() -> io::Result<String> {
    match nft::list(&["chains"]).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        other => Ok(other?.unwrap_or_default()),
    }
}

/// Returns the variants of `iptables` that have rules on this host, and whether they are known to drop
/// packets at this hook.
async fn variants(chains: &[Chain<'_>], hook: Hook) -> Vec<(Variant, bool)> {
    let mut chains = chains.iter();
    let nft = chains.find(|chain| chain.is_of_iptables() && chain.hook == hook);
    let nft = nft.map(|chain| (Variant::Nft, chain.drops));
    let old = iptables::has_old_rules().await;
    nft.into_iter()
        .chain(old.then_some((Variant::Old, false)))
        .collect()
}
