//! Commands about the cluster and its nodes.

use std::time::Duration;

use muster_types::{
    cluster::{Cluster, ClusterSpec},
    id::{ClusterId, NodeId, TaskId, TokenId},
    node::{Node, NodeDescription, NodeSpec, Role},
    time::Timestamp,
    trust::NodeCertificate,
    version::{RaftId, Version},
};

use super::{EntryStamp, TouchedObjects, job, keys, network, trust};
use crate::{
    cluster::{lease_timing, lease_timing::LeaseTiming},
    command::{Departure, InitialTrust},
    migrate,
    rejection::Rejection,
    services::task_steps,
    state::State,
};

/// Maximum number of removed nodes whose certificates are remembered as void.
const REMOVED_MAX: usize = 4_096;
/// Minimum time for which the manager's `ca` accepts a node's expired certificate for a renewal.
const GRACE_MIN: Duration = Duration::from_secs(24 * 60 * 60);

pub(super) fn create_cluster(
    state: &mut State,
    stamp: EntryStamp,
    id: ClusterId,
    spec: &ClusterSpec,
    first: &JoiningNode<'_>,
    trust: &InitialTrust,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    if state.cluster.is_some() {
        return Err(Rejection::ClusterExists);
    }
    state.cluster = Some(Cluster {
        id,
        version: stamp.version(),
        created_at: stamp.at,
        spec: spec.clone(),
        next_raft_id: RaftId(1),
        former_lease: None,
        incarnation: 1,
        unlock_key: trust.unlock_key.clone(),
    });
    state.authority = Some(trust.authority.clone());
    state.tokens = trust
        .tokens
        .iter()
        .map(|token| (token.id, token.clone()))
        .collect();
    // No older manager may join it.
    if migrate::is_recorded(trust.log_format) {
        state.newest_entry = trust.log_format;
    }
    join(state, stamp, first, first.spec.role, touched)
}

pub(super) fn update_cluster(
    state: &mut State,
    stamp: EntryStamp,
    read: Version,
    spec: &ClusterSpec,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    let before = LeaseTiming::of(state);
    let cluster = state.cluster.as_mut().ok_or(Rejection::NoCluster)?;
    if cluster.version != read {
        return Err(Rejection::ClusterChanged {
            read,
            now: cluster.version,
        });
    }
    if cluster.spec != *spec {
        cluster.spec = spec.clone();
        cluster.version = stamp.version();
        // Leases, limits and history lengths follow the settings, and agents need the new values.
        touched.capacity = true;
        touched.orders = true;
        touched.every_service(state.services.keys().copied());
        note_lease_timing(state, stamp, before, touched);
    }
    Ok(state
        .cluster
        .as_ref()
        .map_or(read, |cluster| cluster.version))
}

/// Notifies every agent of a changed lease timing. If the lease became shorter, the former one is
/// remembered, because agents that have not received the change still rely on it.
fn note_lease_timing(
    state: &mut State,
    stamp: EntryStamp,
    before: LeaseTiming,
    touched: &mut TouchedObjects,
) {
    if LeaseTiming::of(state) == before {
        return;
    }
    touched.orders = true;
    let former = lease_timing::former_lease(state, before, stamp.at);
    if let Some(cluster) = &mut state.cluster {
        cluster.former_lease = former.or(cluster.former_lease);
    }
}

/// A host that becomes a node.
pub(super) struct JoiningNode<'a> {
    pub(super) id: NodeId,
    pub(super) spec: &'a NodeSpec,
    pub(super) address: &'a str,
    pub(super) certificate: &'a NodeCertificate,
    pub(super) log_format: u16,
}

fn join(
    state: &mut State,
    stamp: EntryStamp,
    newcomer: &JoiningNode<'_>,
    role: Role,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    let id = newcomer.id;
    if state.nodes.contains_key(&id) {
        return Err(Rejection::NodeExists(id));
    }
    let raft_id = match role {
        Role::Manager => Some(next_raft_id(state)?),
        Role::Worker => None,
    };
    let certificate = NodeCertificate {
        role,
        ..newcomer.certificate.clone()
    };
    let node = Node {
        id,
        version: stamp.version(),
        created_at: stamp.at,
        updated_at: stamp.at,
        spec: NodeSpec {
            role,
            ..newcomer.spec.clone()
        },
        description: None,
        address: newcomer.address.to_owned(),
        raft_id,
        certified_until: Some(good_until(&certificate, validity(state))),
        certificate: Some(certificate),
        log_format: newcomer.log_format,
        last_seen: None,
    };
    touched.node(None, Some(&node));
    let before = LeaseTiming::of(state);
    state.nodes.insert(id, node);
    note_lease_timing(state, stamp, before, touched);
    touched.nodes.insert(id);
    Ok(stamp.version())
}

fn next_raft_id(state: &mut State) -> Result<RaftId, Rejection> {
    let cluster = state.cluster.as_mut().ok_or(Rejection::NoCluster)?;
    let given = cluster.next_raft_id;
    cluster.next_raft_id = RaftId(given.0.saturating_add(1));
    Ok(given)
}

/// Admits a host as a node. A host that lost the response retries with the same key and is not
/// admitted twice.
pub(super) fn admit(
    state: &mut State,
    stamp: EntryStamp,
    newcomer: &JoiningNode<'_>,
    token: TokenId,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    let &JoiningNode {
        id,
        address,
        certificate,
        log_format,
        ..
    } = newcomer;
    if state.was_removed(id) {
        return Err(Rejection::NodeRemoved(id));
    }
    if let Some(node) = state.node(id) {
        let same = node
            .certificate
            .as_ref()
            .is_some_and(|held| held.key == certificate.key);
        if !same {
            return Err(Rejection::OtherKey(id));
        }
        return certify(state, stamp, id, certificate, log_format, touched);
    }
    if let Some(other) = state.nodes().find(|node| node.address == address) {
        return Err(Rejection::AddressTaken {
            address: address.to_owned(),
            node: other.id,
        });
    }
    if state
        .tokens
        .get(&token)
        .is_some_and(|token| token.role == Role::Manager)
    {
        reads_the_log(state, log_format)?;
    }
    let role = trust::redeem(state, stamp, token)?;
    join(state, stamp, newcomer, role, touched)
}

/// Stores a node's new certificate. The node's version stays the same so that a renewal does not
/// conflict with an edit of the node.
pub(super) fn certify(
    state: &mut State,
    stamp: EntryStamp,
    id: NodeId,
    certificate: &NodeCertificate,
    log_format: u16,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    let is_rotating = state
        .authority
        .as_ref()
        .is_some_and(|authority| authority.previous.is_some());
    let validity = validity(state);
    let node = state.nodes.get_mut(&id).ok_or(Rejection::NoSuchNode(id))?;
    if node.spec.role != certificate.role {
        return Err(Rejection::OtherRole(id, node.spec.role));
    }
    node.certified_until = node
        .certified_until
        .max(Some(good_until(certificate, validity)));
    node.certificate = Some(certificate.clone());
    let has_other_format = node.log_format != log_format;
    node.log_format = log_format;
    node.updated_at = stamp.at;
    if is_rotating || has_other_format {
        // The node is notified of whether it has to show this certificate.
        touched.nodes.insert(id);
    }
    Ok(node.version)
}

pub(super) fn change_role(
    state: &mut State,
    stamp: EntryStamp,
    id: NodeId,
    read: Version,
    role: Role,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    let node = state.node(id).ok_or(Rejection::NoSuchNode(id))?;
    if node.version != read {
        return Err(Rejection::NodeChanged {
            read,
            now: node.version,
        });
    }
    let raft_id = match (node.spec.role, role) {
        (Role::Worker, Role::Worker) | (Role::Manager, Role::Manager) => return Ok(node.version),
        (Role::Worker, Role::Manager) => {
            reads_the_log(state, node.log_format)?;
            Some(next_raft_id(state)?)
        }
        (Role::Manager, Role::Worker) => {
            not_the_last_manager(state, id)?;
            None
        }
    };
    let node = state.nodes.get_mut(&id).ok_or(Rejection::NoSuchNode(id))?;
    let before = node.clone();
    node.spec.role = role;
    node.raft_id = raft_id;
    node.version = stamp.version();
    node.updated_at = stamp.at;
    touched.node(Some(&before), Some(node));
    touched.nodes.insert(id);
    if role == Role::Worker {
        keys::note_departure(state, &before, stamp.version(), stamp.at);
    }
    Ok(stamp.version())
}

/// Removes a node. The managers get no further reports about its tasks.
pub(super) fn remove(
    state: &mut State,
    stamp: EntryStamp,
    id: NodeId,
    departure: Departure,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    let node = state.node(id).ok_or(Rejection::NoSuchNode(id))?;
    let hostname = match departure {
        Departure::Unspecified => None,
        Departure::TakenOut | Departure::Left => {
            node.description.as_ref().map(|said| said.hostname.clone())
        }
    };
    if node.raft_id.is_some() {
        not_the_last_manager(state, id)?;
    }
    let until = void_until(state, node);
    let tasks: Vec<TaskId> = state.tasks_of_node(id).map(|task| task.id).collect();
    let before = LeaseTiming::of(state);
    let removed = state.nodes.remove(&id);
    note_lease_timing(state, stamp, before, touched);
    touched.node(removed.as_ref(), None);
    remember_removed(state, stamp, id, until);
    if let Some(node) = &removed {
        keys::note_departure(state, node, stamp.version(), stamp.at);
    }
    // Every node is instructed to cut off the removed one.
    touched.orders = true;
    for task in tasks {
        let changed = state.edit_task(task, |task| {
            if task.status.state.is_final() {
                task.status.removed = true;
            } else {
                match departure {
                    Departure::Unspecified | Departure::TakenOut => {
                        task_steps::orphan(task, stamp.at)
                    }
                    Departure::Left => task_steps::leave(task, stamp.at),
                }
            }
            task.node_hostname.clone_from(&hostname);
            task.version = stamp.version();
        });
        let Some((before, after)) = changed else {
            continue;
        };
        touched.task(state, Some(&before), Some(&after));
    }
    // Tasks may have waited because of its copies.
    let known = state.volumes();
    touched
        .nodes
        .extend(known.names_on(id).filter_map(|name| known.get(name)?.node));
    state.volumes_mut().forget_node(id, hostname.as_deref());
    super::volume::stop_awaiting(state, id, touched);
    network::forget_node(state, stamp, id, touched);
    job::forget_node(state, id, touched);
    super::standby::forget_node(state, id, touched);
    touched.nodes.insert(id);
    Ok(stamp.version())
}

/// Returns how long the cluster's certificates are valid.
fn validity(state: &State) -> Duration {
    state
        .cluster
        .as_ref()
        .map(|cluster| cluster.spec.certificate_validity)
        .unwrap_or_default()
}

/// Returns when a certificate loses its last use. After its expiry, it is still accepted for a
/// renewal: for as long again as it was valid, and for at least a day.
fn good_until(certificate: &NodeCertificate, validity: Duration) -> Timestamp {
    certificate.expires_at + validity.max(GRACE_MIN)
}

/// Returns until when the removal of the node has to be remembered.
pub(crate) fn void_until(state: &State, node: &Node) -> Timestamp {
    let validity = validity(state);
    let newest = node
        .certificate
        .as_ref()
        .map_or(Timestamp::MAX, |held| good_until(held, validity));
    node.certified_until
        .map_or(newest, |until| until.max(newest))
}

/// Remembers a removed node. If there are too many, the node whose certificates expire first is
/// forgotten first.
fn remember_removed(state: &mut State, stamp: EntryStamp, id: NodeId, until: Timestamp) {
    state.removed_nodes.retain(|_, until| *until > stamp.at);
    while state.removed_nodes.len() >= REMOVED_MAX {
        let first = state
            .removed_nodes
            .iter()
            .min_by_key(|(id, until)| (**until, **id))
            .map(|(id, _)| *id);
        let Some(first) = first else { break };
        state.removed_nodes.remove(&first);
    }
    state.removed_nodes.insert(id, until);
}

/// Checks that a future manager can read the cluster's log. A manager stops at an entry of a newer
/// format than it reads.
fn reads_the_log(state: &State, reads: u16) -> Result<(), Rejection> {
    let uses = state.log_format();
    if reads >= uses {
        Ok(())
    } else {
        Err(Rejection::ReadsOlderLog { reads, uses })
    }
}

fn not_the_last_manager(state: &State, id: NodeId) -> Result<(), Rejection> {
    if state.managers().any(|node| node.id != id) {
        Ok(())
    } else {
        Err(Rejection::LastManager(id))
    }
}

pub(super) fn update(
    state: &mut State,
    stamp: EntryStamp,
    id: NodeId,
    read: Version,
    spec: &NodeSpec,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    super::dns::check_public_ips(state, id, spec)?;
    let node = state.nodes.get_mut(&id).ok_or(Rejection::NoSuchNode(id))?;
    if node.version != read {
        return Err(Rejection::NodeChanged {
            read,
            now: node.version,
        });
    }
    let spec = NodeSpec {
        role: node.spec.role,
        ..spec.clone()
    };
    if node.spec != spec {
        let before = node.clone();
        node.spec = spec;
        node.version = stamp.version();
        node.updated_at = stamp.at;
        touched.node(Some(&before), Some(node));
    }
    let version = node.version;
    if node.spec.availability != muster_types::node::Availability::Drain {
        state.operations_mut().drains.remove(&id);
    }
    Ok(version)
}

/// Stores an agent's description of its node. Agents send it at every session, so an unchanged
/// description changes nothing.
pub(super) fn describe(
    state: &mut State,
    stamp: EntryStamp,
    id: NodeId,
    description: &NodeDescription,
    address: &str,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    let other = state
        .nodes()
        .find(|other| other.id != id && other.address == address)
        .map(|other| other.id);
    let node = state.nodes.get_mut(&id).ok_or(Rejection::NoSuchNode(id))?;
    if let Some(other) = other.filter(|_| node.address != address) {
        return Err(Rejection::AddressTaken {
            address: address.to_owned(),
            node: other,
        });
    }
    if node.description.as_ref() != Some(description) || node.address != address {
        let before = node.clone();
        node.description = Some(description.clone());
        node.address = address.to_owned();
        node.version = stamp.version();
        node.updated_at = stamp.at;
        touched.node(Some(&before), Some(node));
        if before
            .description
            .is_some_and(|before| before.muster_version != description.muster_version)
        {
            // The node is ordered to report the log format of its new version.
            touched.nodes.insert(id);
        }
    }
    Ok(node.version)
}

/// Records when nodes were last seen. Plans and assignments do not depend on it, so nothing
/// is marked as touched and the node's version stays the same.
pub(super) fn note_last_seen(
    state: &mut State,
    stamp: EntryStamp,
    nodes: &[(NodeId, Option<Timestamp>)],
) -> Version {
    for (id, last_seen) in nodes {
        if let Some(node) = state.nodes.get_mut(id) {
            node.last_seen = *last_seen;
        }
    }
    stamp.version()
}
