//! Makes one network on this host equal the view.

use std::{collections::BTreeSet, io, net::Ipv4Addr};

use super::{
    desired::{DesiredNetwork, Tunnel},
    entries::{ForwardingEntries, NetworkPorts},
    kernel::{Kernel, Link, Snapshot, addresses_of},
    leave::is_tunnel,
    links,
};

/// State of a network after the last call.
#[derive(Debug)]
pub(super) struct NetworkState {
    pub(super) want: DesiredNetwork,
    /// Everything that the view requires was there.
    pub(super) is_complete: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct NetworkReconciler<'a> {
    pub(super) kernel: &'a Kernel,
    pub(super) snapshot: &'a Snapshot,
    pub(super) entries: &'a ForwardingEntries,
    pub(super) want: &'a DesiredNetwork,
    pub(super) old: Option<&'a NetworkState>,
    /// This node's address on the bridge before the call.
    pub(super) old_gateway: Option<Ipv4Addr>,
    /// The previous process had the bridge.
    pub(super) is_inherited: bool,
}

impl NetworkReconciler<'_> {
    /// Adds a sentence to `repaired` for each thing that was there after the last call and is not any
    /// more.
    pub(super) async fn settle(self, repaired: &mut Vec<String>) -> io::Result<()> {
        let Self { kernel, want, .. } = self;
        let (bridge, is_new) = links::bridge(kernel, self.snapshot, want).await?;
        // Everything else is gone with the bridge.
        let before = self.before().filter(|_| !is_new);
        let count = links::attach_released(kernel, self.snapshot, &bridge).await?;
        if is_new && (count > 0 || self.is_inherited || self.before().is_some()) {
            repaired.push(format!(
                "the bridge {} was missing and has been made again, with {count} interfaces of \
                 containers",
                want.bridge
            ));
        } else if count > 0 {
            repaired.push(format!(
                "{count} interfaces of containers were not in the bridge {} and have been put back",
                want.bridge
            ));
        }
        let wrong = links::set_up_bridge(kernel, &bridge, want, is_new).await?;
        let is_expected = is_new || before.is_some_and(|before| before.mtu != want.mtu);
        if !wrong.is_empty() && !is_expected {
            let wrong = wrong.join(", ");
            repaired.push(format!("settings of {} were wrong: {wrong}", want.bridge));
        }
        let is_shared = self.is_shared(&bridge);
        self.set_addresses(&bridge, is_new, is_shared, before, repaired)
            .await?;

        let (tunnel, is_new_tunnel) = links::tunnel(kernel, self.snapshot, want).await?;
        let had_tunnel =
            |before: &DesiredNetwork| !before.remote.is_empty() && before.tunnel == want.tunnel;
        if is_new_tunnel && before.is_some_and(had_tunnel) {
            let name = want.tunnel.name();
            repaired.push(format!(
                "the interface {name} was missing and has been made again"
            ));
        }
        if let Some(tunnel) = tunnel {
            let has_changed = links::set_up_tunnel(kernel, &bridge, &tunnel, want).await?;
            // The kernel removes entries itself when it loses what they depend on.
            let before = before.filter(|_| !has_changed && repaired.is_empty());
            self.set_entries(&bridge, &tunnel, is_shared, before, repaired)
                .await?;
        }
        if count > 0 {
            links::settle_ports(kernel, &kernel.snapshot().await?, &bridge).await
        } else {
            links::settle_ports(kernel, self.snapshot, &bridge).await
        }
    }

    /// Returns the network as it was after the last call, if that was complete.
    fn before(&self) -> Option<&DesiredNetwork> {
        self.old.filter(|old| old.is_complete).map(|old| &old.want)
    }

    /// Returns true if another node has its gateway address on the bridge.
    fn is_shared(&self, bridge: &Link) -> bool {
        addresses_of(&self.snapshot.addresses, bridge.index).any(|(address, found)| {
            found.prefix < 32 && address != self.want.gateway && Some(address) != self.old_gateway
        })
    }

    async fn set_addresses(
        &self,
        bridge: &Link,
        is_new: bool,
        is_shared: bool,
        before: Option<&DesiredNetwork>,
        repaired: &mut Vec<String>,
    ) -> io::Result<()> {
        let is_stale = |address: Ipv4Addr| {
            !is_shared
                || Some(address) == self.old_gateway
                || self.want.remote.contains_key(&address)
                || self
                    .old
                    .is_some_and(|old| old.want.virtual_addresses.contains(&address))
        };
        let present = &self.snapshot.addresses;
        let missing =
            links::set_addresses(self.kernel, bridge, present, self.want, is_stale).await?;
        for address in &missing {
            let was_there = |before: &DesiredNetwork| {
                before.gateway == *address || before.virtual_addresses.contains(address)
            };
            if before.is_some_and(was_there) {
                repaired.push(format!(
                    "the address {address} was missing on {} and has been added",
                    self.want.bridge
                ));
            }
        }
        let addresses = self.kernel.addresses().await?;
        if links::set_mac(self.kernel, bridge, &addresses).await? && !is_new {
            repaired.push(format!(
                "the bridge {} had another Ethernet address, which has been corrected",
                self.want.bridge
            ));
        }
        Ok(())
    }

    async fn set_entries(
        &self,
        bridge: &Link,
        tunnel: &Link,
        is_shared: bool,
        before: Option<&DesiredNetwork>,
        repaired: &mut Vec<String>,
    ) -> io::Result<()> {
        let others: BTreeSet<u32> = self
            .snapshot
            .ports(bridge.index)
            .filter(|port| is_tunnel(&port.name, &self.want.bridge))
            .map(|port| port.index)
            .collect();
        let ports = NetworkPorts {
            bridge,
            tunnel,
            is_vxlan: matches!(self.want.tunnel, Tunnel::Vxlan { .. }),
            others: &others,
        };
        let is_stale = |address: Ipv4Addr| {
            !is_shared
                || self.want.local.contains(&address)
                || self
                    .old
                    .is_some_and(|old| old.want.remote.contains_key(&address))
        };
        let missing = self
            .entries
            .settle(self.kernel, ports, &self.want.remote, is_stale)
            .await?;
        let lost = missing.iter().filter(|address| {
            before.is_some_and(|old| old.remote.get(address) == self.want.remote.get(address))
        });
        let lost = lost.count();
        if lost > 0 {
            repaired.push(format!(
                "forwarding entries of {lost} addresses on other hosts were missing or wrong and \
                 have been restored"
            ));
        }
        Ok(())
    }
}
