//! Lets large transfers in unencrypted networks bypass the bridge, the packet rules and the
//! connection table of the host.
//!
//! The bypass only makes connections faster. Where it is missing, on a new interface or with a kernel
//! before 5.16, packets take the usual way. [`rules`] explains how it works.

mod offload;
mod rules;
mod tracking;

use std::{env, io, time::Duration};

use muster_types::id::NodeId;
use rtnetlink::LinkBridge;
use tokio::time::Instant;

pub(crate) use self::rules::RESET_MARK;
use self::rules::{Bridge, Port};
use super::{
    kernel::{Kernel, Snapshot},
    links, nft,
    wanted::{Tunnel, Wanted},
};
use crate::protocol::BYPASS_SWITCH;

/// Time until the next attempt after a failure, unless the interfaces change.
const RETRY: Duration = Duration::from_secs(60);
/// Time for which a bridge remembers the port of a silent container, in hundredths of a second: a
/// year. It would send the next packet to all ports, and the bypass would note the wrong one.
const AGEING: u32 = 365 * 24 * 3600 * 100;

#[derive(Debug)]
pub(super) struct Bypass {
    table: String,
    is_wanted: bool,
    state: State,
}

#[derive(Debug, PartialEq, Eq)]
enum State {
    /// A previous process may have left its tables.
    Unknown,
    Absent,
    Installed(Vec<Bridge>),
    /// The last attempt, for these bridges and at this time, has failed.
    Failed(Vec<Bridge>, Instant),
}

impl Bypass {
    pub(super) fn new(node: NodeId) -> Self {
        let switch = env::var(BYPASS_SWITCH).unwrap_or_default().to_lowercase();
        if !["", "on", "off"].contains(&switch.as_str()) {
            tracing::warn!(
                "{BYPASS_SWITCH} is {switch:?}, which counts as off; set it to on or off"
            );
        }
        Self {
            table: rules::table(node),
            is_wanted: ["", "on"].contains(&switch.as_str()),
            state: State::Unknown,
        }
    }

    /// Makes the rules fit the present interfaces of the networks.
    pub(super) async fn settle<'a>(
        &mut self,
        kernel: &Kernel,
        networks: impl Iterator<Item = &'a Wanted>,
    ) -> io::Result<()> {
        let is_plain = |want: &&Wanted| matches!(want.tunnel, Tunnel::Vxlan { .. });
        let plain: Vec<&Wanted> = networks.filter(is_plain).collect();
        if plain.is_empty() {
            return self.remove_tables().await;
        }
        if !self.is_wanted {
            // The previous process repairs its tables until it has ended.
            self.state = State::Unknown;
            return self.remove_tables().await;
        }
        let snapshot = kernel.snapshot().await?;
        let bridges: Vec<Bridge> = plain.iter().filter_map(|w| bridge(&snapshot, w)).collect();
        if bridges.is_empty() {
            return self.remove_tables().await;
        }
        if matches!(&self.state, State::Failed(old, at) if *old == bridges && at.elapsed() < RETRY)
        {
            return Ok(());
        }
        let result = self.install(kernel, &bridges).await;
        if result.is_ok() {
            self.state = State::Installed(bridges);
        } else {
            self.remove_tables().await?;
            self.state = State::Failed(bridges, Instant::now());
        }
        result
    }

    async fn install(&self, kernel: &Kernel, bridges: &[Bridge]) -> io::Result<()> {
        let rules = rules::whole(&self.table, bridges);
        if !tracking::accepts_gaps() {
            // A host that cannot have the bypass keeps its settings.
            nft::check(&rules).await?;
            tracking::accept_gaps().await?;
        }
        let is_same = matches!(&self.state, State::Installed(installed) if installed == bridges);
        if is_same && self.families().await?.len() == rules::FAMILIES.len() {
            return Ok(());
        }
        for bridge in bridges {
            let message = LinkBridge::new(&bridge.name).ageing_time(AGEING).build();
            links::change(kernel, message).await?;
        }
        nft::run(&rules).await
    }

    /// Removes the rules. The last node of the host also restores the host's settings, so this node's
    /// containers must be gone.
    pub(super) async fn remove(&mut self) -> io::Result<()> {
        self.remove_tables().await?;
        let tables = nft::list(&["tables"]).await?.unwrap_or_default();
        if tables.contains(rules::TABLE_PREFIX) {
            return Ok(());
        }
        tracking::restore().await
    }

    async fn remove_tables(&mut self) -> io::Result<()> {
        if self.state != State::Absent {
            for family in self.families().await? {
                nft::run(&rules::removal(family, &self.table)).await?;
            }
            self.state = State::Absent;
        }
        Ok(())
    }

    /// Returns the families in which the table exists.
    async fn families(&self) -> io::Result<Vec<&'static str>> {
        let tables = nft::list(&["tables"]).await?.unwrap_or_default();
        let exists = |family: &&str| {
            let name = format!("table {family} {}", self.table);
            tables.lines().any(|line| line.trim() == name)
        };
        Ok(rules::FAMILIES.into_iter().filter(exists).collect())
    }
}

/// Returns the bridge of a network that has containers here and leads to other hosts.
fn bridge(snapshot: &Snapshot, want: &Wanted) -> Option<Bridge> {
    let link = snapshot.link(&want.bridge)?;
    // Other programs choose the names, and they go into the rules.
    let is_simple = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let (mut tunnel, containers): (Vec<Port>, Vec<Port>) = snapshot
        .ports(link.index)
        .filter(|port| port.name.chars().all(is_simple))
        .map(|port| Port {
            index: port.index,
            name: port.name.clone(),
        })
        .partition(|port| port.name == want.tunnel.name());
    let tunnel = tunnel.pop()?;
    // Without GRO, a packet from VXLAN still points to the outer UDP header. Newer kernels drop a
    // large packet that is sent on like this.
    let is_safe = offload::has_gro(&tunnel.name).unwrap_or(false);
    (is_safe && !containers.is_empty()).then(|| Bridge {
        name: want.bridge.clone(),
        mac: link.mac.clone(),
        tunnel,
        containers,
    })
}
