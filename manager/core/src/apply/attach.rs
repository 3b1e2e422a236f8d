//! Commands about containers that were started without Muster and join a network.

use muster_types::{
    id::{NetworkId, NodeId, TaskId},
    network::{AttachedContainer, ForeignContainer, Network},
    version::Version,
};

use super::{EntryStamp, TouchedObjects};
use crate::migrate::replay;
use crate::{
    plan::addresses::{self, OfContainer},
    rejection::Rejection,
    state::{State, addresses::attachment_of},
};

/// Rejects a container for a network that takes none. [`attach`] rejects a missing network or node.
pub(super) fn check_attachable(
    state: &State,
    network: NetworkId,
    node: NodeId,
    joins_project: bool,
) -> Result<(), Rejection> {
    match state.network(network) {
        Some(known) if !known.spec.attachable && !joins_project && state.node(node).is_some() => {
            Err(Rejection::NotAttachable(known.spec.name.clone()))
        }
        Some(_) | None => Ok(()),
    }
}

/// Gives the container an address, and its node a gateway if it has none. A repetition keeps both and
/// replaces the aliases.
pub(super) fn attach(
    state: &mut State,
    stamp: EntryStamp,
    network: NetworkId,
    node: NodeId,
    task: TaskId,
    container: &ForeignContainer,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    let known = state
        .network(network)
        .ok_or(Rejection::NoSuchNetwork(network))?;
    state.node(node).ok_or(Rejection::NoSuchNode(node))?;
    check_names(state, known, node, container)?;
    let mut changed = known.clone();
    changed.version = stamp.version();
    let earlier = changed
        .containers
        .iter_mut()
        .find(|other| other.is(node, &container.id));
    match earlier {
        Some(earlier) if earlier.container == *container => return Ok(known.version),
        Some(earlier) => earlier.container = container.clone(),
        None => {
            let OfContainer {
                gateway,
                address,
                vacated,
            } = addresses::of_container(state, known, node, task)?;
            changed.gateways.retain(|node, _| !vacated.contains(node));
            changed.gateways.insert(node, gateway);
            // The assignments of their terminated tasks omit the network.
            touched.nodes.extend(vacated);
            changed.containers.push(AttachedContainer {
                task_id: task,
                node_id: node,
                address,
                container: container.clone(),
            });
        }
    }
    state.put_network(changed);
    touched.networks = true;
    Ok(stamp.version())
}

/// Frees the container's address. Nothing happens if it has none.
pub(super) fn detach(
    state: &mut State,
    stamp: EntryStamp,
    network: NetworkId,
    node: NodeId,
    container: &str,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    let known = state
        .network(network)
        .ok_or(Rejection::NoSuchNetwork(network))?;
    let mut changed = known.clone();
    changed
        .containers
        .retain(|other| !other.is(node, container));
    if changed.containers.len() == known.containers.len() {
        return Ok(known.version);
    }
    changed.version = stamp.version();
    state.put_network(changed);
    touched.networks = true;
    // A task may wait for an address.
    touched.capacity = true;
    Ok(stamp.version())
}

/// Rejects an alias that stands for a service or another container in the network.
fn check_names(
    state: &State,
    network: &Network,
    node: NodeId,
    container: &ForeignContainer,
) -> Result<(), Rejection> {
    let others = network.containers.iter();
    let others = others.filter(|other| !other.is(node, &container.id));
    addresses::check_containers(network, others, container.aliases.iter())?;
    for service in state.services() {
        let Some(attachment) = attachment_of(service, &network.spec.name) else {
            continue;
        };
        let is_taken = |alias: &&String| {
            let mut names = crate::state::addresses::reserved_names(
                &service.spec,
                attachment,
                replay::shares_short_names(state),
            );
            names.any(|known| known.eq_ignore_ascii_case(alias))
        };
        if let Some(alias) = container.aliases.iter().find(is_taken) {
            return Err(Rejection::AliasTaken {
                name: alias.clone(),
                network: network.spec.name.clone(),
                by: service.spec.name.clone(),
            });
        }
    }
    Ok(())
}
