//! Lets large transfers in unencrypted networks bypass the bridge, the packet rules and the
//! connection table of the host.
//!
//! The bypass only makes connections faster. Where it is missing, on a new interface or with a kernel
//! before 5.16, packets take the usual way. [`rules`] explains how it works.

mod offload;
mod rules;

use std::io;

use muster_types::id::NodeId;

use self::rules::{Bridge, Port};
use super::{
    kernel::{Kernel, Snapshot},
    links::set_kernel_parameter,
    nft,
    wanted::{Tunnel, Wanted},
};

/// The connection table misses the packets that bypass it. Without this setting, it would take the
/// later packets of the connection for invalid, and never see its end.
const ACCEPT_GAPS: &str = "/proc/sys/net/netfilter/nf_conntrack_tcp_be_liberal";

#[derive(Debug)]
pub(super) struct Bypass {
    table: String,
    state: State,
}

#[derive(Debug, PartialEq, Eq)]
enum State {
    /// A previous process may have left its tables.
    Unknown,
    Absent,
    Installed(Vec<Bridge>),
    /// The kernel did not take the rules. Other interfaces get a new attempt.
    Refused(Vec<Bridge>),
}

impl Bypass {
    pub(super) fn new(node: NodeId) -> Self {
        Self {
            table: rules::table(node),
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
            return self.remove().await;
        }
        let snapshot = kernel.snapshot().await?;
        let bridges: Vec<Bridge> = plain.iter().filter_map(|w| bridge(&snapshot, w)).collect();
        if bridges.is_empty() {
            return self.remove().await;
        }
        if matches!(&self.state, State::Refused(refused) if *refused == bridges) {
            return Ok(());
        }
        let result = self.install(&bridges).await;
        if result.is_ok() {
            self.state = State::Installed(bridges);
        } else {
            self.remove().await?;
            self.state = State::Refused(bridges);
        }
        result
    }

    async fn install(&self, bridges: &[Bridge]) -> io::Result<()> {
        let is_same = matches!(&self.state, State::Installed(installed) if installed == bridges);
        if !is_same || self.present().await?.len() < rules::FAMILIES.len() {
            nft::run(&rules::whole(&self.table, bridges)).await?;
        }
        // After the rules, so that a host that cannot have the bypass keeps its setting.
        set_kernel_parameter(ACCEPT_GAPS)
    }

    pub(super) async fn remove(&mut self) -> io::Result<()> {
        if self.state != State::Absent {
            for family in self.present().await? {
                nft::run(&rules::removal(family, &self.table)).await?;
            }
            self.state = State::Absent;
        }
        Ok(())
    }

    /// Returns the families in which the table exists.
    async fn present(&self) -> io::Result<Vec<&'static str>> {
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
