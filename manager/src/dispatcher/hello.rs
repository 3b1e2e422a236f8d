//! Decides whether a session may begin. Pure.

use std::collections::BTreeSet;

use muster_ca::PeerIdentity;
use muster_core::{command::Command, rejection::Rejection, state::State};
use muster_proto::v1::agent_message::Hello;
use muster_types::{
    assignment::SESSION_PROTOCOL,
    id::{ClusterId, ID_TEXT_LEN, NodeId},
    node::Role,
};
use tonic::Status;

use crate::membership::join_request::outdated_program;
use crate::{membership, status};
use muster_proto::SETTINGS_GENERATION;

/// Returns the node that may have a session: a member of this cluster that the certificate names.
pub(super) fn check(hello: &Hello, peer: &PeerIdentity, state: &State) -> Result<NodeId, Status> {
    if hello.protocol != SESSION_PROTOCOL {
        return Err(Status::failed_precondition(format!(
            "the agent speaks session protocol {}, this manager {SESSION_PROTOCOL}; run the same \
             version of muster on both",
            hello.protocol,
        )));
    }
    if let Some(description) = &hello.description
        && description.settings < SETTINGS_GENERATION
    {
        return Err(outdated_program());
    }
    let here = state.cluster().map(|cluster| cluster.id);
    if here.is_none()
        || hello.cluster_id.parse::<ClusterId>().ok() != here
        || Some(peer.cluster_id) != here
    {
        return Err(Status::permission_denied(
            "the node belongs to another cluster; run `muster leave` there before it joins this \
             one",
        ));
    }
    if let Some(here) = state
        .cluster()
        .map(|cluster| cluster.incarnation)
        .filter(|here| *here < hello.incarnation)
    {
        return Err(Status::failed_precondition(format!(
            "this manager was left behind when the cluster was recovered (its incarnation is \
             {here}, the node has seen {}); run `muster leave --force` on the manager and join it \
             again",
            hello.incarnation,
        )));
    }
    if hello.node_id.parse::<NodeId>().ok() != Some(peer.node_id) {
        let said: String = hello.node_id.chars().take(ID_TEXT_LEN).collect();
        return Err(Status::permission_denied(format!(
            "the agent says that it is node {said:?}, and its certificate is that of node {}; \
             give each node its own data directory",
            peer.node_id,
        )));
    }
    if state.node(peer.node_id).is_none() {
        return Err(not_a_member(peer.node_id));
    }
    Ok(peer.node_id)
}

/// Returns the address at which others reach the node. The node may advertise a new one, which must
/// not be the address of another node. `own` is the address of this manager.
pub(super) fn address(
    hello: &Hello,
    node: NodeId,
    state: &State,
    own: &str,
) -> Result<String, Status> {
    let said = &hello.advertise_addr;
    if said.is_empty() {
        return state
            .node(node)
            .map(|row| row.address.clone())
            .ok_or_else(|| not_a_member(node));
    }
    let address = membership::address(said, own)?;
    match state
        .nodes()
        .find(|row| row.id != node && row.address == address)
    {
        Some(other) => Err(status::rejected(&Rejection::AddressTaken {
            address,
            node: other.id,
        })),
        None => Ok(address),
    }
}

/// Returns the command with which a worker gives up its old address while a node that is down still holds its new one.
/// Two nodes that have swapped addresses would otherwise wait for each other. No node can advertise port 0.
pub(super) fn release_address(
    hello: &Hello,
    id: NodeId,
    state: &State,
    down: &BTreeSet<NodeId>,
) -> Option<Command> {
    let mut others = down
        .iter()
        .filter(|other| **other != id)
        .filter_map(|other| state.node(*other));
    others.find(|other| other.address == hello.advertise_addr)?;
    // Raft may still reach a manager at its old address.
    let node = state
        .node(id)
        .filter(|node| node.spec.role == Role::Worker)?;
    let (host, _) = node
        .address
        .rsplit_once(':')
        .filter(|(_, port)| *port != "0")?;
    Some(Command::DescribeNode {
        id,
        description: Box::new(node.description.clone()?),
        address: format!("{host}:0"),
    })
}

pub(super) fn not_a_member(node: NodeId) -> Status {
    Status::permission_denied(format!(
        "node {node} is not a member of this cluster, or was removed from it; run \
         `muster leave --force` there and join it again"
    ))
}
