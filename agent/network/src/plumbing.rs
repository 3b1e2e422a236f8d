//! The kernel's part of a node's networks: bridges, tunnels between hosts, forwarding entries and
//! nftables rules.
//!
//! [`Plumbing::apply`] compares the kernel's state with the view and changes what differs. It can be
//! called at any time, and should also be called every now and then without a new view: other
//! tools flush rules and remove bridges, and the tunnel of an encrypted network appears later.
//! All of it happens in the network namespace in which the runtime's threads are.
//!
//! Nodes can share a host. They share the bridge and the VXLAN device of a network. Each has its own
//! gateway address on the bridge and its own table of rules. While other gateway addresses are on a
//! bridge, a node only removes what it has added itself, or what its view says is somewhere else.
//!
//! Deliberately absent: containers, whose engine attaches them to the bridge, and names.

mod changes;
pub mod clients;
pub mod confinement;
mod container;
mod desired;
mod entries;
mod firewall;
mod host_bridge;
mod kernel;
mod leave;
mod leftovers;
mod links;
mod migrate;
mod needed;
mod network;
mod nft;
mod peers;
mod probe;
mod published;
mod redirect;
mod routes;
mod rules;

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    io,
    time::{Duration, Instant},
};

use muster_types::id::{NetworkId, NodeId};

pub use self::{
    changes::RemovalWatcher,
    container::set_ethernet_addresses,
    firewall::Firewalls,
    host_bridge::{HostBridge, host_bridge, remove_host_bridge},
    leftovers::remove_leftover_bridge,
    probe::{probe, probe_modules, probe_nft, probe_tap},
    published::{PublishedPort, publish},
    redirect::{NameRedirect, ResolverPorts, redirect_names},
    routes::{default_mtu, path_mtu, routes_of_host},
};
use self::{
    desired::DesiredNetwork,
    entries::ForwardingEntries,
    kernel::{Kernel, Snapshot},
    migrate::HostMigration,
    network::NetworkState,
    peers::{HostAddressCache, PeerLocations},
    rules::{Gateways, Rules},
};
use crate::view::{View, bridge};

/// Time in which the process that this one replaces has exited for certain.
const TAKEOVER_MAX: Duration = Duration::from_secs(4);
/// Minimum time between two checks of the host's firewalls, each of which runs several commands.
const FIREWALL_INTERVAL: Duration = Duration::from_secs(9);

#[derive(Debug, thiserror::Error)]
pub enum PlumbingError {
    #[error("the kernel cannot be queried for interfaces: {0}; run the daemon as root")]
    Interfaces(#[source] io::Error),
    #[error("cannot change the nftables rules: {0}")]
    Rules(#[source] io::Error),
    #[error("cannot remove the bridge {bridge}: {error}; remove it with \"ip link del {bridge}\"")]
    Bridge { bridge: String, error: io::Error },
    #[error("containers are still attached to {0}; remove them and try again")]
    InUse(String),
}

#[derive(Debug)]
pub struct Plumbing {
    node: NodeId,
    kernel: Kernel,
    names: HostAddressCache,
    /// Bridges on which this node has its gateway address.
    gateways: Gateways,
    /// Bridges of the previous process that this one has not checked yet.
    inherited: BTreeSet<String>,
    installed: Option<InstalledRules>,
    migration: HostMigration,
    /// Until this time, other rules are those of the previous process, and no damage.
    takeover_until: Instant,
    /// State of each network after the last call.
    settled: BTreeMap<NetworkId, NetworkState>,
    /// Time of the last check of the host's firewalls, and the obstacles that it found.
    firewall: Option<(Instant, Vec<String>)>,
}

/// The rules in the kernel.
#[derive(Debug)]
struct InstalledRules {
    rules: Rules,
    /// The latest listing of the table.
    listing: Option<String>,
    /// Sets or chains of services were changed after that listing.
    is_changed: bool,
}

impl InstalledRules {
    /// Compares a new listing with the parts of the latest one that this process has not changed since.
    fn is_intact(&self, listing: Option<&str>) -> bool {
        match (self.listing.as_deref(), listing) {
            (Some(old), Some(new)) if self.is_changed => rules::base_in(old) == rules::base_in(new),
            (Some(old), Some(new)) => old == new,
            (None, _) | (_, None) => false,
        }
    }
}

/// Result of [`Plumbing::apply`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApplyOutcome {
    /// One sentence for each thing that somebody else had removed or changed.
    pub repaired: Vec<String>,
    /// Networks that do not work completely, each with the cause and the next step.
    pub problems: Vec<(NetworkId, String)>,
    /// Settings with which a network works badly, each with the next step.
    pub warnings: Vec<String>,
}

impl Plumbing {
    /// Finds the networks that a previous process of this node has left in the kernel.
    pub async fn open(node: NodeId) -> Result<Self, PlumbingError> {
        let gateways = leave::read_gateways(&rules::table(node))
            .await
            .map_err(PlumbingError::Rules)?;
        Ok(Self {
            node,
            kernel: Kernel::connect().map_err(PlumbingError::Interfaces)?,
            names: HostAddressCache::default(),
            inherited: gateways.keys().cloned().collect(),
            takeover_until: Instant::now() + TAKEOVER_MAX * u32::from(!gateways.is_empty()),
            gateways,
            installed: None,
            migration: HostMigration::new(Instant::now() + TAKEOVER_MAX),
            settled: BTreeMap::new(),
            firewall: None,
        })
    }

    /// Makes the kernel's state equal the view. A second call with the same view changes nothing.
    pub async fn apply(&mut self, view: &View) -> ApplyOutcome {
        let mut applied = ApplyOutcome::default();
        if let Err(error) = self.try_apply(view, &mut applied).await {
            let all = view.networks.iter();
            let problems = all.map(|network| (network.id, error.to_string()));
            applied.problems.extend(problems);
        }
        if !view.networks.is_empty() {
            applied.warnings.extend(self.open_firewall().await);
        }
        applied
    }

    /// Returns the obstacles that remain in the host's firewalls.
    async fn open_firewall(&mut self) -> Vec<String> {
        match &self.firewall {
            Some((at, obstacles)) if at.elapsed() < FIREWALL_INTERVAL => obstacles.clone(),
            Some(_) | None => {
                let obstacles = firewall::open_networks(self.node).await;
                self.firewall = Some((Instant::now(), obstacles.clone()));
                obstacles
            }
        }
    }

    async fn try_apply(
        &mut self,
        view: &View,
        out: &mut ApplyOutcome,
    ) -> Result<(), PlumbingError> {
        let snapshot = self.snapshot().await?;
        let own = snapshot.own_addresses();
        let (places, problems) = self.names.places(view, &own).await;
        out.problems.extend(problems);

        let bridges: BTreeSet<String> = view.networks.iter().map(|n| bridge(n.id)).collect();
        if let Err(error) = self.leave_others(&bridges, &snapshot).await {
            // The next call tries again. It is no problem of the networks in the view.
            tracing::warn!("{error}");
        }
        let kept: BTreeSet<NetworkId> = view.networks.iter().map(|n| n.id).collect();
        self.settled.retain(|network, _| kept.contains(network));

        let wanted = self.wanted(view, &snapshot, &places, out).await?;
        let old_gateways = self.gateways.clone();
        let gateways = wanted
            .iter()
            .map(|want| (want.bridge.clone(), want.gateway));
        self.gateways.extend(gateways);

        // Rules come first so that no network is open before it is isolated.
        let usable = View {
            networks: view
                .networks
                .iter()
                .filter(|network| wanted.iter().any(|want| want.id == network.id))
                .cloned()
                .collect(),
            ..view.clone()
        };
        out.repaired.extend(self.set_rules(&usable, &places).await?);

        let entries = ForwardingEntries::read(&self.kernel)
            .await
            .map_err(PlumbingError::Interfaces)?;
        for want in wanted {
            let old = self.settled.get(&want.id);
            let old_gateway = old_gateways.get(&want.bridge).copied();
            let work = network::NetworkReconciler {
                kernel: &self.kernel,
                snapshot: &snapshot,
                entries: &entries,
                want: &want,
                old,
                old_gateway,
                is_inherited: self.inherited.remove(&want.bridge),
            };
            let mut repaired = Vec::new();
            let result = work.settle(&mut repaired).await;
            let name = &want.name;
            let named = |text: String| format!("network {name}: {text}");
            out.repaired.extend(repaired.into_iter().map(named));
            let is_complete = result.is_ok();
            if let Err(error) = result {
                let problem = format!("network {name} is incomplete on this host: {error}");
                out.problems.push((want.id, problem));
            }
            let settled = NetworkState { want, is_complete };
            self.settled.insert(settled.want.id, settled);
        }
        self.migration.advance(self.node).await;
        Ok(())
    }

    /// Returns the networks of the view that this host can have. The others become problems.
    async fn wanted(
        &self,
        view: &View,
        snapshot: &Snapshot,
        places: &PeerLocations,
        out: &mut ApplyOutcome,
    ) -> Result<Vec<DesiredNetwork>, PlumbingError> {
        // A second route to the same addresses would cut the host off from its own networks.
        let used = routes::used(&self.kernel, snapshot).await;
        let used = used.map_err(PlumbingError::Interfaces)?;
        let own = snapshot.own_addresses();
        let mut wanted = Vec::new();
        for network in &view.networks {
            let is_new = snapshot.link(&bridge(network.id)).is_none();
            let taken = used.iter().find(|used| used.overlaps(network.subnet));
            let checked = match taken.filter(|_| is_new) {
                Some(taken) => Err(format!(
                    "the subnet {} {}",
                    network.subnet,
                    taken.describe_conflict()
                )),
                None => {
                    DesiredNetwork::new(view, network, places, self.names.source(network, &own))
                }
            };
            match checked {
                Ok(want) => {
                    out.warnings.extend(want.too_large_for(snapshot));
                    wanted.push(want);
                }
                Err(problem) => {
                    let problem = format!("network {}: {problem}", network.name);
                    out.problems.push((network.id, problem));
                }
            }
        }
        Ok(wanted)
    }

    /// Removes everything of this node. Bridges that other nodes of this host use stay.
    pub async fn remove_all(&mut self) -> Result<(), PlumbingError> {
        let snapshot = self.snapshot().await?;
        self.leave_others(&BTreeSet::new(), &snapshot).await?;
        self.settled.clear();
        if let Some(bridge) = self.gateways.keys().next().cloned() {
            // The table remembers the bridges for the next attempt.
            self.set_rules(&View::empty(self.node), &PeerLocations::new())
                .await?;
            return Err(PlumbingError::InUse(bridge));
        }
        migrate::remove_bypass(self.node)
            .await
            .map_err(PlumbingError::Rules)?;
        self.installed = None;
        self.firewall = None;
        if let Err(error) = firewall::close(self.node, firewall::Hook::Input).await {
            tracing::warn!(%error, "cannot remove the rules for DNS queries from iptables");
        }
        let table = rules::table(self.node);
        nft::run(&format!("add table ip {table}\ndelete table ip {table}\n"))
            .await
            .map_err(PlumbingError::Rules)
    }

    async fn snapshot(&self) -> Result<Snapshot, PlumbingError> {
        let snapshot = self.kernel.snapshot().await;
        snapshot.map_err(PlumbingError::Interfaces)
    }

    /// Leaves the networks whose bridges are not among these. A bridge that stays because of
    /// containers or an error is tried again next time.
    async fn leave_others(
        &mut self,
        bridges: &BTreeSet<String>,
        snapshot: &Snapshot,
    ) -> Result<(), PlumbingError> {
        let mut result = Ok(());
        for (bridge, gateway) in self.gateways.clone() {
            if bridges.contains(&bridge) {
                continue;
            }
            let left = leave::leave(&self.kernel, snapshot, &bridge, gateway).await;
            match left {
                Ok(true) => {
                    self.gateways.remove(&bridge);
                    self.inherited.remove(&bridge);
                }
                Ok(false) => {}
                Err(error) => result = Err(PlumbingError::Bridge { bridge, error }),
            }
        }
        result
    }

    /// Returns a sentence if somebody else had changed the rules.
    async fn set_rules(
        &mut self,
        view: &View,
        places: &PeerLocations,
    ) -> Result<Option<String>, PlumbingError> {
        let rules = Rules::new(view, places, &self.gateways);
        // With other chains, the whole table is replaced anyway.
        let old = self.installed.take();
        let old = old.filter(|old| rules.has_chains_of(&old.rules));
        let was_installed = old.is_some();
        if let Some(old) = old {
            let change = rules.change_from(&old.rules);
            let is_changed = !change.is_empty();
            let (is_right, listing) = if is_changed {
                // The change fails if the table is gone. It is not worth a listing, which takes
                // longer than the change itself. The next call without a change makes it.
                (nft::run(&change).await.is_ok(), old.listing)
            } else {
                let listing = self.listing().await?;
                (old.is_intact(listing.as_deref()), listing)
            };
            if is_right {
                self.installed = Some(InstalledRules {
                    rules,
                    listing,
                    is_changed,
                });
                return Ok(None);
            }
        }
        // During an upgrade, the previous process can replace the table again before it is listed. An empty chain
        // shows whose rules the listing has.
        let table = rules::table(self.node);
        let whole = rules.whole();
        let checksum = BuildHasherDefault::<DefaultHasher>::new().hash_one(&whole);
        let stamp = format!("written-{checksum:x}");
        nft::run(&format!("{whole}add chain ip {table} {stamp}\n"))
            .await
            .map_err(PlumbingError::Rules)?;
        let listing = self.listing().await?.filter(|text| text.contains(&stamp));
        self.installed = Some(InstalledRules {
            rules,
            listing,
            is_changed: false,
        });
        let is_takeover = Instant::now() < self.takeover_until;
        Ok((was_installed && !is_takeover).then(|| {
            format!(
                "the nftables rules of the table {table} were missing or changed and have been \
                 restored"
            )
        }))
    }

    async fn listing(&self) -> Result<Option<String>, PlumbingError> {
        let listing = nft::list_stateless(&["table", "ip", &rules::table(self.node)]).await;
        listing.map_err(PlumbingError::Rules)
    }
}
