//! The way between containers and the world outside of the cluster's networks: addresses in the node's
//! own bridge, and ports that are published on this host.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr},
    sync::{Arc, Weak},
    time::Duration,
};

use muster_engine::{
    Containers, Definition, Interface, Network, Protocol, StartedContainer, State,
};
use muster_network::plumbing::{self, HostBridge, PublishedPort};
use muster_types::{
    assignment::Assignment,
    endpoint,
    lock::MutexExt,
    network::{Subnet, ethernet_address},
};
use tokio::{sync::Mutex, time::sleep};
use tracing::{info, warn};

use super::define;
use crate::executor::{ExecutorError, Identity, Result, labels};

/// Interval between two checks whether somebody has removed the bridge or its nftables rules. The kernel
/// reports the removal of a whole table at once.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// Beginning of the names of bridges of the cluster's networks.
const CLUSTER_BRIDGE: &str = "mu-";

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct ExternalNetwork(Arc<ExternalNetworkState>);

#[derive(Debug)]
struct ExternalNetworkState {
    identity: Identity,
    state: Mutex<BridgeAllocations>,
    /// Reason why containers do not reach the outside, with the remedy.
    problem: std::sync::Mutex<Option<String>>,
}

#[derive(Debug, Default)]
struct BridgeAllocations {
    /// `None` until a container needs it.
    bridge: Option<HostBridge>,
    /// Subnet of the bridge. Running containers keep it when the bridge has to be made again.
    subnet: Option<Subnet>,
    /// Containers by their addresses in the bridge.
    taken: BTreeMap<Ipv4Addr, String>,
    /// Last address that was given away. The next one is another, because clients may still know it.
    last: Option<Ipv4Addr>,
    /// Containers in networks of the cluster.
    joined: BTreeSet<String>,
    /// An earlier daemon may have left rules.
    has_rules: bool,
    /// Published ports of running containers.
    ports: BTreeMap<String, Vec<PublishedPort>>,
}

impl ExternalNetwork {
    pub(super) fn new(identity: Identity) -> Self {
        Self(Arc::new(ExternalNetworkState {
            identity,
            state: Mutex::default(),
            problem: std::sync::Mutex::default(),
        }))
    }

    pub(super) fn problem(&self) -> Option<String> {
        self.0.problem.locked().clone()
    }

    /// Takes over the containers of an earlier daemon. Blocking.
    pub(super) fn take_over(&self, containers: &Containers) -> io::Result<()> {
        let mut state = BridgeAllocations::default();
        for id in containers.ids()? {
            let Some(definition) = containers.definition(&id)? else {
                continue;
            };
            // Containers of an earlier membership are not the node's.
            if labels::owner(&self.0.identity, |name| definition.labels.get(name)).is_none() {
                continue;
            }
            // The rules for its ports may still be there.
            state.has_rules |= !definition.ports.is_empty();
            if let Ok(State::Exited(_)) = containers.state(&id) {
                continue;
            }
            if matches!(definition.network, Network::Own(_)) {
                state.joined.insert(id.clone());
            }
            if let Some(own) = own_interface(&definition) {
                state.joined.remove(&id);
                state.subnet = Some(Subnet::around(own.address, own.prefix));
                state.taken.insert(own.address, id.clone());
            }
            if let Ok(State::Running(started)) = containers.state(&id) {
                state.ports.insert(id, ports(&definition, &started));
            }
        }
        state.ports.retain(|_, ports| !ports.is_empty());
        // Nobody else has the engine yet.
        if let Ok(mut present) = self.0.state.try_lock() {
            *present = state;
        }
        Ok(())
    }

    /// Prepares the host for a container. Gives a place in the node's bridge to a task without networks.
    pub(super) async fn place(&self, assignment: &Assignment) -> Result<Option<Interface>> {
        let container = &assignment.template.spec.container;
        if !container.has_own_network() {
            return Ok(None);
        }
        let mut state = self.0.state.lock().await;
        // Containers in networks of the cluster need the rules for the host's firewall, too.
        if state.bridge.is_none() {
            self.0.settle(&mut state).await;
        }
        if !assignment.networks.is_empty() {
            state.joined.insert(assignment.task_id.to_string());
            return Ok(None);
        }
        let Some(bridge) = state.bridge.clone() else {
            return Err(ExecutorError::Failed(self.problem().unwrap_or_default()));
        };
        let id = assignment.task_id.to_string();
        let address = free(&bridge, &state).ok_or_else(|| {
            ExecutorError::Failed(format!(
                "all addresses of the bridge {} are in use; put the service into a network",
                bridge.name
            ))
        })?;
        state.taken.insert(address, id.clone());
        state.last = Some(address);
        Ok(Some(Interface {
            port: define::port_name(&id, 0),
            address,
            prefix: bridge.subnet.prefix(),
            ethernet: ethernet_address(address),
            mtu: bridge.mtu,
            gateway: Some(bridge.address),
            bridge: bridge.name,
        }))
    }

    /// Takes the address and the ports back from a container that has exited or was removed.
    pub(super) async fn release(&self, id: &str) {
        let shared = Arc::clone(&self.0);
        let id = id.to_owned();
        // The rules must follow even if the caller is cancelled.
        let released = tokio::spawn(async move {
            let mut state = shared.state.lock().await;
            state.taken.retain(|_, holder| *holder != id);
            state.joined.remove(&id);
            if state.ports.remove(&id).is_some() {
                shared.settle(&mut state).await;
            }
        });
        // It fails only when the daemon stops.
        drop(released.await);
    }

    /// Makes the nftables rules for the ports of a container that has started.
    pub(super) async fn publish(&self, definition: &Definition, started: &StartedContainer) {
        let mut state = self.0.state.lock().await;
        state
            .ports
            .insert(definition.id.clone(), ports(definition, started));
        self.0.settle(&mut state).await;
    }

    /// Removes the bridge and its nftables rules.
    pub(super) async fn remove(&self) -> Result<()> {
        // A check of the bridge would make it again.
        let mut state = self.0.state.lock().await;
        let removed = plumbing::remove_host_bridge(self.0.identity.node_id).await;
        *state = BridgeAllocations::default();
        removed.map_err(|error| {
            ExecutorError::Failed(format!("cannot remove the bridge for containers: {error}"))
        })
    }

    /// Keeps the bridge and its nftables rules up, as long as the engine is open.
    pub(super) fn keep_up(&self) {
        let shared = Arc::downgrade(&self.0);
        tokio::spawn(async move {
            let mut removals = plumbing::RemovalWatcher::of_host_tables();
            while let Some(shared) = Weak::upgrade(&shared) {
                let mut state = shared.state.lock().await;
                if std::mem::take(&mut state.has_rules)
                    || !state.taken.is_empty()
                    || !state.joined.is_empty()
                {
                    // Checks the bridge again.
                    state.bridge = None;
                    shared.settle(&mut state).await;
                }
                drop(state);
                drop(shared);
                tokio::select! {
                    () = removals.next() => {}
                    () = sleep(POLL_INTERVAL) => {}
                }
            }
        });
    }
}

impl ExternalNetworkState {
    /// Makes the bridge, unless it is known, and the nftables rules for the present containers.
    async fn settle(&self, state: &mut BridgeAllocations) {
        let problem = self.try_settle(state).await.err();
        let mut known = self.problem.locked();
        match &problem {
            Some(why) if *known != problem => warn!("{why}"),
            None if known.is_some() => info!("containers reach the outside again"),
            Some(_) | None => {}
        }
        *known = problem;
    }

    async fn try_settle(&self, state: &mut BridgeAllocations) -> std::result::Result<(), String> {
        let node = self.identity.node_id;
        let bridge = match &state.bridge {
            Some(bridge) => bridge.clone(),
            None => plumbing::host_bridge(node, state.subnet).await?,
        };
        state.subnet = Some(bridge.subnet);
        state.bridge = Some(bridge.clone());
        let ports = state.ports.values().flatten().cloned().collect();
        plumbing::publish(node, &bridge, &ports).await
    }
}

/// Returns the next free address after the last one.
fn free(bridge: &HostBridge, state: &BridgeAllocations) -> Option<Ipv4Addr> {
    // The first and the last address of a subnet have other meanings.
    let first = bridge.subnet.first().to_bits() + 1;
    let last = bridge.subnet.last().to_bits() - 1;
    let begin = state.last.map_or(first, |last| last.to_bits() + 1);
    let candidates = (begin..=last).chain(first..=last);
    let mut candidates = candidates.map(Ipv4Addr::from_bits);
    candidates.find(|address| *address != bridge.address && !state.taken.contains_key(address))
}

/// Returns the container's interface in the node's own bridge.
fn own_interface(definition: &Definition) -> Option<&Interface> {
    match &definition.network {
        Network::Own(interfaces) => interfaces
            .iter()
            .find(|interface| !interface.bridge.starts_with(CLUSTER_BRIDGE)),
        Network::Host | Network::Shared(_) => None,
    }
}

fn ports(definition: &Definition, started: &StartedContainer) -> Vec<PublishedPort> {
    let (Network::Own(_), Some(IpAddr::V4(address))) =
        (&definition.network, define::address(definition))
    else {
        return Vec::new();
    };
    let ports = started.ports.iter().map(|port| PublishedPort {
        host_ip: port.host_ip,
        published: port.published,
        protocol: match port.protocol {
            Protocol::Tcp => endpoint::Protocol::Tcp,
            Protocol::Udp => endpoint::Protocol::Udp,
        },
        address,
        target: port.target,
    });
    ports.collect()
}
