//! Allocates the numbers of networks: subnets, virtual addresses of services, and the addresses of
//! tasks and nodes.
//!
//! Subnets and virtual addresses are allocated when a command is applied, before anything is
//! changed. A task gets its addresses together with its node. The same state yields the same
//! numbers.

mod allocator;
mod fixed;

use std::{collections::BTreeSet, net::Ipv4Addr};

use muster_types::{
    id::{NodeId, ServiceId, TaskId},
    network::{
        AttachedContainer, EndpointMode, Network, NetworkAddress, NetworkAttachment, NetworkSpec,
        Subnet,
    },
    service::{Mode, ServiceSpec},
};

pub(super) use self::allocator::Allocator;
use crate::migrate::replay;
use crate::state::addresses::{attachment_of, reserved_names};
use crate::{
    rejection::Rejection,
    state::{
        State,
        addresses::{self, AddressHolder, HeldAddresses},
    },
};

/// Numbers of networks have 23 bits. On the wire, the 24th bit keeps them apart from those of
/// Docker Swarm.
const NUMBERS: u64 = 1 << 23;

/// Returns the subnet of a new network.
pub(crate) fn subnet(state: &State, spec: &NetworkSpec) -> Result<Subnet, Rejection> {
    if let Some(wanted) = spec.subnet {
        return obstacle(state, wanted).map_or(Ok(wanted), Err);
    }
    let pool = state
        .cluster()
        .map(|cluster| cluster.spec.address_pool)
        .unwrap_or_default();
    pool.range
        .parts(pool.prefix)
        .find(|part| obstacle(state, *part).is_none())
        .ok_or_else(|| {
            // A host's route may cover the whole pool, for example one into a VPN.
            let covered = on_host(state, pool.range, |used| used.covers(pool.range));
            covered.unwrap_or(Rejection::NoFreeSubnet { pool: pool.range })
        })
}

fn obstacle(state: &State, subnet: Subnet) -> Option<Rejection> {
    let network = state.networks().find(|other| other.subnet.overlaps(subnet));
    if let Some(other) = network {
        return Some(Rejection::SubnetTaken {
            subnet,
            taken: other.subnet,
            by: other.spec.name.clone(),
        });
    }
    on_host(state, subnet, |used| used.overlaps(subnet))
}

/// Finds a host route that conflicts with the subnet.
fn on_host(
    state: &State,
    subnet: Subnet,
    is_in_the_way: impl Fn(&Subnet) -> bool,
) -> Option<Rejection> {
    state.nodes().find_map(|node| {
        let description = node.description.as_ref()?;
        let mut used = description.networking.subnets.iter();
        Some(Rejection::SubnetOnHost {
            subnet,
            taken: *used.find(|used| is_in_the_way(used))?,
            node: description.hostname.clone(),
        })
    })
}

/// Returns a number that no network has. `seed` grows with every command so that the number of a
/// removed network is not used again soon.
pub(crate) fn number(state: &State, seed: u64) -> u32 {
    let taken = |number: &u32| state.networks().any(|network| network.number == *number);
    (0..NUMBERS)
        .filter_map(|offset| u32::try_from(seed.wrapping_add(offset) % NUMBERS).ok())
        .find(|number| !taken(number))
        .unwrap_or_default()
}

/// Returns the virtual addresses of a service, after all checks that need its networks. The service
/// keeps the addresses that it has, unless its fixed addresses change.
pub(crate) fn virtual_addresses(
    state: &State,
    id: ServiceId,
    spec: &ServiceSpec,
) -> Result<Vec<NetworkAddress>, Rejection> {
    let mut allocated = Vec::new();
    for attachment in &spec.task.networks {
        let name = &attachment.network;
        let network = state
            .network_named(name)
            .ok_or_else(|| Rejection::NoNetworkNamed(name.clone()))?;
        check_size(network, spec)?;
        check_names(
            state,
            id,
            spec,
            attachment,
            replay::shares_short_names(state),
        )?;
        match spec.endpoint.mode {
            EndpointMode::RoundRobin => {}
            EndpointMode::VirtualAddress => allocated.push(NetworkAddress {
                network_id: network.id,
                address: virtual_address(state, id, spec, network)?,
            }),
        }
    }
    Ok(allocated)
}

/// Returns the fixed address of the spec, or else the one that the managers have chosen before, or else a free one.
fn virtual_address(
    state: &State,
    id: ServiceId,
    spec: &ServiceSpec,
    network: &Network,
) -> Result<Ipv4Addr, Rejection> {
    if let Some(address) = fixed::demanded(state, spec, network) {
        fixed::check(state, id, network, address)?;
        return Ok(address);
    }
    // A service gives up an address that is no longer fixed, because another one may be about to take it.
    if let Some(service) = state.service(id)
        && fixed::demanded(state, &service.spec, network).is_none()
        && let Some(kept) = service
            .virtual_addresses
            .iter()
            .find(|at| at.network_id == network.id)
    {
        return Ok(kept.address);
    }
    let unavailable = fixed::unavailable(state, network);
    addresses::free(network, &unavailable, id.bits()).ok_or_else(|| Rejection::NoFreeAddress {
        network: network.spec.name.clone(),
        subnet: addresses::range(network),
    })
}

/// Rejects a service that could never get an address for each of its tasks.
fn check_size(network: &Network, spec: &ServiceSpec) -> Result<(), Rejection> {
    let tasks = match spec.mode {
        Mode::Replicated { replicas } => u64::from(replicas),
        Mode::ReplicatedJob {
            completions,
            max_concurrent,
        } => u64::from(max_concurrent.unwrap_or(completions).min(completions)),
        Mode::Global | Mode::GlobalJob => 1,
    };
    // One node at least needs an address, too.
    let needs = match spec.endpoint.mode {
        EndpointMode::VirtualAddress => tasks + 2,
        EndpointMode::RoundRobin => tasks + 1,
    };
    let capacity = addresses::capacity(network);
    if needs <= capacity {
        return Ok(());
    }
    Err(Rejection::NetworkTooSmall {
        network: network.spec.name.clone(),
        subnet: addresses::range(network),
        capacity,
        needs,
    })
}

/// Rejects a name that already stands for another service in the network, or is the alias of a
/// container there. Services of one stack can agree to share an alias.
fn check_names(
    state: &State,
    id: ServiceId,
    spec: &ServiceSpec,
    attachment: &NetworkAttachment,
    shares_short_names: bool,
) -> Result<(), Rejection> {
    let names = reserved_names(spec, attachment, shares_short_names);
    let network = &attachment.network;
    // Nobody can have taken a name that the service holds. This saves most updates a pass over all services.
    let holds_them = state.service(id).is_some_and(|own| {
        let held = attachment_of(own, network);
        held.is_some_and(|held| {
            reserved_names(&own.spec, held, shares_short_names).eq(names.clone())
        })
    });
    if holds_them {
        return Ok(());
    }
    if let Some(known) = state.network_named(network) {
        check_containers(known, known.containers.iter(), names.clone())?;
    }
    let others = state.services().filter(|other| other.id != id);
    for other in others {
        let Some(held) = attachment_of(other, network) else {
            continue;
        };
        let has = |name: &str| {
            let mut names = reserved_names(&other.spec, held, shares_short_names);
            names.any(|known| known.eq_ignore_ascii_case(name))
        };
        let is_shared = |name: &str| {
            replay::follows_network_labels(state) && spec.may_share_alias(&other.spec, name)
        };
        if let Some(name) = names.clone().find(|name| has(name) && !is_shared(name)) {
            return Err(Rejection::AliasTaken {
                name: name.clone(),
                network: network.clone(),
                by: other.spec.name.clone(),
            });
        }
    }
    Ok(())
}

/// Rejects a name that is the alias of one of these containers.
pub(crate) fn check_containers<'a>(
    network: &Network,
    mut containers: impl Iterator<Item = &'a AttachedContainer>,
    names: impl Iterator<Item = &'a String> + Clone,
) -> Result<(), Rejection> {
    let taken = containers.find_map(|AttachedContainer { container, .. }| {
        let is_taken = |name: &&String| {
            let mut aliases = container.aliases.iter();
            aliases.any(|alias| alias.eq_ignore_ascii_case(name))
        };
        Some((names.clone().find(is_taken)?, container))
    });
    taken.map_or(Ok(()), |(name, container)| {
        Err(Rejection::AliasOfContainer {
            name: name.clone(),
            network: network.spec.name.clone(),
            container: container.name.clone(),
        })
    })
}

/// Addresses for a container that was started without Muster.
pub(crate) struct OfContainer {
    pub(crate) gateway: Ipv4Addr,
    pub(crate) address: Ipv4Addr,
    /// Idle nodes that give up their address for it, because the network is full.
    pub(crate) vacated: BTreeSet<NodeId>,
}

pub(crate) fn of_container(
    state: &State,
    network: &Network,
    node: NodeId,
    container: TaskId,
) -> Result<OfContainer, Rejection> {
    let held = fixed::unavailable(state, network);
    let known = network.gateways.get(&node).copied();
    let mut vacated = BTreeSet::new();
    let found = pair(network, &held, known, container).or_else(|| {
        vacated = idle_nodes(state, network);
        vacated.remove(&node);
        Some(pair_without(network, &held, &vacated, known, container)?.1)
    });
    let (gateway, address) = found.ok_or_else(|| Rejection::NoFreeAddress {
        network: network.spec.name.clone(),
        subnet: addresses::range(network),
    })?;
    Ok(OfContainer {
        gateway,
        address,
        vacated,
    })
}

/// Returns the gateway of a node and a free address for a task there. `known` is the gateway that the
/// node has already.
fn pair(
    network: &Network,
    held: &HeldAddresses,
    known: Option<Ipv4Addr>,
    task: TaskId,
) -> Option<(Ipv4Addr, Ipv4Addr)> {
    if let Some(gateway) = known {
        return Some((gateway, addresses::free(network, held, task.bits())?));
    }
    let gateway = first_gateway(network, held)?;
    let mut held = held.clone();
    held.insert(gateway, AddressHolder::Gateway);
    Some((gateway, addresses::free(network, &held, task.bits())?))
}

/// Returns what [`pair`] finds once the idle nodes have given up their addresses, and the holders of the
/// others.
fn pair_without(
    network: &Network,
    held: &HeldAddresses,
    idle: &BTreeSet<NodeId>,
    known: Option<Ipv4Addr>,
    task: TaskId,
) -> Option<(HeldAddresses, (Ipv4Addr, Ipv4Addr))> {
    if idle.is_empty() {
        return None;
    }
    let mut less = held.clone();
    less.retain(|_, holder| !matches!(holder, AddressHolder::Node(node) if idle.contains(node)));
    if let Some(reserved) = network.spec.gateway {
        less.entry(reserved).or_insert(AddressHolder::Gateway);
    }
    let found = pair(network, &less, known, task)?;
    Some((less, found))
}

/// Returns the nodes that have an address in the network, and no task or container.
pub(crate) fn idle_nodes(state: &State, network: &Network) -> BTreeSet<NodeId> {
    let mut idle: BTreeSet<NodeId> = network.gateways.keys().copied().collect();
    let tasks = state.tasks_of_network(network.id);
    let of_tasks = tasks.filter_map(|(_, task)| task.node_id);
    let of_containers = network.containers.iter().map(|other| other.node_id);
    for node in of_tasks.chain(of_containers) {
        idle.remove(&node);
    }
    idle
}

/// Returns the address for the next node of the network. The first node gets the gateway that the
/// spec reserves.
fn first_gateway(network: &Network, held: &HeldAddresses) -> Option<Ipv4Addr> {
    let reserved = network.spec.gateway.filter(|reserved| {
        let holder = held.get(reserved);
        holder == Some(&AddressHolder::Gateway)
    });
    reserved.or_else(|| addresses::free(network, held, 0))
}
