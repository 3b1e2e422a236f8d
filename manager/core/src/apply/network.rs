//! Commands about networks, and the addresses that tasks take in them.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    id::{NetworkId, NodeId},
    network::{Network, NetworkAddress, NetworkSpec},
    service::Service,
    version::Version,
};

use super::{EntryStamp, TouchedObjects};
use crate::{
    action::AddressGrant,
    plan::addresses,
    rejection::Rejection,
    state::{State, addresses::AddressHolder},
};

pub(super) fn create(
    state: &mut State,
    stamp: EntryStamp,
    id: NetworkId,
    spec: &NetworkSpec,
) -> Result<Version, Rejection> {
    if let Some(other) = state
        .network_named(&spec.name)
        .or_else(|| state.network(id))
    {
        return Err(Rejection::NetworkNameTaken {
            name: other.spec.name.clone(),
            id: other.id,
        });
    }
    state.put_network(Network {
        id,
        version: stamp.version(),
        created_at: stamp.at,
        spec: spec.clone(),
        subnet: addresses::subnet(state, spec)?,
        number: addresses::number(state, stamp.position.index),
        gateways: BTreeMap::new(),
        containers: Vec::new(),
    });
    Ok(stamp.version())
}

pub(super) fn remove(
    state: &mut State,
    stamp: EntryStamp,
    id: NetworkId,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    let network = state.network(id).ok_or(Rejection::NoSuchNetwork(id))?;
    check_unused(state, network)?;
    // The assignments of finished tasks name the network.
    touched.nodes.extend(network.gateways.keys());
    state.remove_network(id);
    touched.networks = true;
    Ok(stamp.version())
}

pub(super) fn check_unused(state: &State, network: &Network) -> Result<(), Rejection> {
    let name = network.spec.name.clone();
    if let Some(service) = state.services().find(|service| needs(service, &name)) {
        return Err(Rejection::NetworkInUse {
            network: name,
            service: service.spec.name.clone(),
        });
    }
    let tasks = state.tasks_of_network(network.id).count();
    if tasks > 0 {
        return Err(Rejection::NetworkHasTasks {
            network: name,
            tasks,
        });
    }
    if let Some(other) = network.containers.first() {
        let node = state.node(other.node_id);
        let node = node.and_then(|node| Some(node.description.as_ref()?.hostname.clone()));
        return Err(Rejection::NetworkHasContainer {
            network: name,
            container: other.container.name.clone(),
            node: node.unwrap_or_else(|| other.node_id.to_string()),
        });
    }
    Ok(())
}

/// Returns whether the service is in the network, or may go back to a spec that is.
fn needs(service: &Service, network: &str) -> bool {
    let mut names = service
        .specs_in_use()
        .flat_map(|spec| spec.task.network_names());
    names.any(|name| name == network)
}

/// Takes the addresses of a task that is assigned to `node`. Rejects the plan's choice if somebody
/// else has an address by now, and changes nothing then.
pub(super) fn take(
    state: &mut State,
    stamp: EntryStamp,
    node: NodeId,
    grants: &[AddressGrant],
    touched: &mut TouchedObjects,
) -> Result<Vec<NetworkAddress>, Rejection> {
    let mut joined = Vec::new();
    let mut vacated = BTreeSet::new();
    for grant in grants {
        let network = state
            .network(grant.network_id)
            .ok_or(Rejection::NoSuchNetwork(grant.network_id))?;
        let gateway = NetworkAddress {
            address: grant.gateway,
            ..grant.address()
        };
        let is_known = network.gateways.contains_key(&node);
        let mut idle = BTreeSet::new();
        if grant.makes_room {
            idle = addresses::idle_nodes(state, network);
            idle.remove(&node);
        }
        let holder = |at| {
            let holder = state.addresses.holder(at);
            holder.filter(
                |holder| !matches!(holder, AddressHolder::Node(node) if idle.contains(node)),
            )
        };
        let is_free = matches!(holder(gateway), None | Some(AddressHolder::Gateway));
        if !is_known && !is_free
            || holder(grant.address()).is_some()
            || network.spec.gateway == Some(grant.address)
        {
            return Err(Rejection::AddressChanged);
        }
        if !is_known || !idle.is_empty() {
            let mut network = network.clone();
            network.gateways.retain(|node, _| !idle.contains(node));
            network.gateways.entry(node).or_insert(grant.gateway);
            vacated.extend(idle);
            network.version = stamp.version();
            joined.push(network);
        }
    }
    touched.networks |= !joined.is_empty();
    // The assignments of their terminated tasks omit the network.
    touched.nodes.extend(vacated);
    joined
        .into_iter()
        .for_each(|network| state.put_network(network));
    Ok(grants.iter().map(AddressGrant::address).collect())
}

/// Gives back the addresses of a node that leaves the cluster.
pub(super) fn forget_node(
    state: &mut State,
    stamp: EntryStamp,
    node: NodeId,
    touched: &mut TouchedObjects,
) {
    let has_joined = |network: &&Network| network.gateways.contains_key(&node);
    let joined: Vec<Network> = state.networks().filter(has_joined).cloned().collect();
    for mut network in joined {
        network.gateways.remove(&node);
        network.containers.retain(|other| other.node_id != node);
        network.version = stamp.version();
        state.put_network(network);
        touched.networks = true;
    }
}
