//! The interfaces and forwarding entries that a view requires. Pure functions.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use muster_types::{
    id::{NetworkId, NodeId},
    network::{NodeNetwork, Presence, Subnet},
};

use super::{
    kernel::Snapshot,
    peers::{PeerLocation, PeerLocations},
    rules::FIRST_VXLAN,
};
use crate::view::{View, bridge, tap, vxlan};

/// VXLAN numbers have 24 bits, and half of them are ours.
const NUMBERS: u32 = (1 << 24) - FIRST_VXLAN;
/// Size of the headers that VXLAN puts before a packet, in bytes.
const VXLAN_BYTES: u32 = 50;

/// One network on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DesiredNetwork {
    pub(super) id: NetworkId,
    /// Name that users know. Only for messages.
    pub(super) name: String,
    pub(super) bridge: String,
    pub(super) subnet: Subnet,
    pub(super) gateway: Ipv4Addr,
    pub(super) mtu: u32,
    pub(super) internal: bool,
    /// Virtual addresses of services, and the addresses of tasks that are gone.
    pub(super) virtual_addresses: BTreeSet<Ipv4Addr>,
    pub(super) tunnel: Tunnel,
    /// Addresses of tasks and nodes on other hosts, with the host if it has an IPv4 address.
    pub(super) remote: BTreeMap<Ipv4Addr, Option<Ipv4Addr>>,
    /// Addresses of tasks and nodes on this host.
    pub(super) local: BTreeSet<Ipv4Addr>,
}

/// Port of the bridge through which frames leave for other hosts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Tunnel {
    Vxlan {
        name: String,
        number: u32,
        /// Address of this host that its peers know. They drop frames from other addresses.
        source: Option<Ipv4Addr>,
    },
    /// Encrypted. Another module makes the device.
    Tap { name: String },
}

impl Tunnel {
    pub(super) fn name(&self) -> &str {
        match self {
            Self::Vxlan { name, .. } | Self::Tap { name } => name,
        }
    }
}

impl DesiredNetwork {
    /// Fails with the reason if no interface can have the network's settings.
    pub(super) fn new(
        view: &View,
        network: &NodeNetwork,
        places: &PeerLocations,
        source: Option<Ipv4Addr>,
    ) -> Result<Self, String> {
        let subnet = network.subnet;
        let gateway = network.gateway;
        let is_host =
            subnet.contains(gateway) && gateway != subnet.first() && gateway != subnet.last();
        if !is_host {
            return Err(format!(
                "the gateway address {gateway} is no address of a host in {subnet}; create the \
                 network again"
            ));
        }
        if network.number >= NUMBERS {
            return Err(format!(
                "the number {} is above the limit of {NUMBERS} networks; create the network again",
                network.number
            ));
        }
        let mut wanted = Self {
            id: network.id,
            name: network.name.clone(),
            bridge: bridge(network.id),
            subnet: network.subnet,
            gateway: network.gateway,
            mtu: network.mtu.into(),
            internal: network.internal,
            virtual_addresses: view
                .services_of(network.id)
                .filter_map(|service| service.virtual_address)
                .collect(),
            tunnel: tunnel(view.node_id, network, source),
            remote: BTreeMap::new(),
            local: BTreeSet::from([network.gateway]),
        };
        for peer in &network.peers {
            wanted.place(peer.gateway, places.get(&peer.node_id));
        }
        for task in view.services_of(network.id).flat_map(|s| &s.tasks) {
            if task.presence == Presence::Gone {
                wanted.virtual_addresses.insert(task.address);
                continue;
            }
            let is_own = task.node_id == view.node_id;
            let place = if is_own {
                Some(&PeerLocation::Here)
            } else {
                places.get(&task.node_id)
            };
            wanted.place(task.address, place);
        }
        Ok(wanted)
    }

    /// Returns a sentence if the largest packets do not fit through the interface to other hosts.
    pub(super) fn too_large_for(&self, snapshot: &Snapshot) -> Option<String> {
        let Tunnel::Vxlan { source, .. } = self.tunnel else {
            return None;
        };
        let source = source.filter(|_| !self.remote.is_empty())?;
        let own = snapshot.addresses.iter().find(|a| a.address == source)?;
        let link = snapshot.links.iter().find(|link| link.index == own.link)?;
        let fits = link.mtu.saturating_sub(VXLAN_BYTES);
        (self.mtu > fits).then(|| {
            format!(
                "network {} has an MTU of {}, but {} has room for {fits} only, so large packets \
                 are split or lost; create the network again with --opt mtu={fits}, or driver_opts in the Compose file",
                self.name, self.mtu, link.name
            )
        })
    }

    fn place(&mut self, address: Ipv4Addr, place: Option<&PeerLocation>) {
        match place {
            Some(PeerLocation::Here) => {
                self.local.insert(address);
            }
            Some(PeerLocation::Host(host)) => {
                self.remote.insert(address, Some(*host));
            }
            Some(PeerLocation::Ipv6Host) => {
                self.remote.insert(address, None);
            }
            // The node's host has no address yet, which is reported.
            None => {}
        }
    }
}

fn tunnel(node: NodeId, network: &NodeNetwork, source: Option<Ipv4Addr>) -> Tunnel {
    if network.encrypted {
        Tunnel::Tap {
            name: tap(network.id, node),
        }
    } else {
        Tunnel::Vxlan {
            name: vxlan(network.id),
            number: FIRST_VXLAN + network.number,
            source,
        }
    }
}
