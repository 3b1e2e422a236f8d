//! Nodes as clients list, read and change them.

mod shape;

use std::collections::BTreeMap;

use http::StatusCode;
use muster_core::state::State;
use muster_proto::{rejection::RejectionReason, v1};
use muster_types::{
    id::NodeId,
    node::{Node, Role},
};
use serde_json::Value;
use tonic::Code;

pub(crate) use self::shape::{availability, host};
use crate::{
    api::Api,
    call::Call,
    error::ApiError,
    filters::Filters,
    reference,
    response::{self, Outcome},
};

const FILTERS: [&str; 6] = ["id", "name", "label", "node.label", "role", "membership"];

pub(crate) async fn list(api: &Api, call: &Call) -> Outcome {
    let filters = Filters::of(call, &FILTERS)?;
    check("role", &filters, &["worker", "manager"])?;
    check("membership", &filters, &["accepted", "pending"])?;
    let state = api.daemon.state().await?;
    let nodes = api.daemon.nodes().await?;
    let live: BTreeMap<&str, &v1::Node> =
        nodes.iter().map(|node| (node.id.as_str(), node)).collect();
    let shown: Vec<Value> = state
        .nodes()
        .filter(|node| passes(&filters, node))
        .map(|node| {
            shape::show(
                node,
                live.get(node.id.to_string().as_str()).copied(),
                &state,
            )
        })
        .collect();
    response::ok(&shown)
}

/// Rejects values that no node can have.
fn check(name: &str, filters: &Filters, known: &[&str]) -> Result<(), ApiError> {
    let mut values = filters.values(name).iter();
    match values.find(|value| !known.contains(&value.as_str())) {
        Some(unknown) => Err(ApiError::malformed(format!(
            "invalid {name} filter: '{unknown}'"
        ))),
        None => Ok(()),
    }
}

fn passes(filters: &Filters, node: &Node) -> bool {
    let none = BTreeMap::new();
    let engine = node
        .description
        .as_ref()
        .map_or(&none, |description| &description.engine_labels);
    let id = node.id.to_string();
    // Nodes are accepted as soon as they have a certificate.
    filters.passes("id", |wanted| id.starts_with(wanted))
        && filters.passes("name", |wanted| hostname(node).starts_with(wanted))
        && filters.passes("role", |wanted| node.spec.role.to_string() == wanted)
        && filters.passes("membership", |wanted| wanted == "accepted")
        && filters.passes_labels("label", engine)
        && filters.passes_labels("node.label", &node.spec.labels)
}

fn hostname(node: &Node) -> &str {
    node.description
        .as_ref()
        .map_or("", |description| &description.hostname)
}

pub(crate) fn find<'a>(state: &'a State, wanted: &str) -> Result<&'a Node, ApiError> {
    let nodes: Vec<&Node> = state.nodes().collect();
    reference::find(
        "node",
        wanted,
        nodes.iter(),
        |node| node.id.to_string(),
        |node| hostname(node),
    )
    .copied()
}

pub(crate) async fn inspect(api: &Api, wanted: &str) -> Outcome {
    let state = api.daemon.state().await?;
    let node = find(&state, wanted)?;
    let request = v1::GetNodeRequest {
        node: node.id.to_string(),
    };
    let live = api.control().get_node(request).await?.into_inner().node;
    response::ok(&shape::show(node, live.as_ref(), &state))
}

pub(crate) async fn update(api: &Api, call: &Call, wanted: &str) -> Outcome {
    let version = call.number("version")?;
    let change = call.json::<shape::NodeSpec>()?.change()?;
    let state = api.daemon.state().await?;
    let node = find(&state, wanted)?;
    // A change that names no new role always raises the version of the node.
    let role = change.role.filter(|role| *role != node.spec.role);
    let request = v1::UpdateNodeRequest {
        node: node.id.to_string(),
        version,
        availability: v1::Availability::from(change.availability).into(),
        labels: change.labels,
        role: role.map_or(v1::Role::Unspecified, v1::Role::from).into(),
        as_written: change.as_written.map(|written| written.0),
        keeps_volumes: None,
        system_memory: None,
        public_ips: None,
    };
    match api.control().update_node(request).await {
        Ok(response) => log(&response.into_inner().warnings),
        // A manager that demotes itself may count as a worker before its response has passed. The role is
        // changed last, so the whole change has been made.
        Err(status)
            if status.code() == Code::PermissionDenied
                && role == Some(Role::Worker)
                && is_own(api, node.id) => {}
        Err(status) => return Err(status.into()),
    }
    Ok(response::empty(StatusCode::OK))
}

pub(crate) async fn remove(api: &Api, call: &Call, wanted: &str) -> Outcome {
    let state = api.daemon.state().await?;
    let id = find(&state, wanted)?.id;
    let request = v1::RemoveNodeRequest {
        node: id.to_string(),
        force: call.flag("force"),
    };
    match api.control().remove_node(request).await {
        Ok(response) => log(&response.into_inner().warnings),
        // The other managers no longer talk to this host, so the response was lost.
        Err(status)
            if is_own(api, id)
                && RejectionReason::of(&status) == Some(RejectionReason::NodeRemoved(id)) => {}
        Err(status) => return Err(status.into()),
    }
    Ok(response::empty(StatusCode::OK))
}

fn is_own(api: &Api, id: NodeId) -> bool {
    api.daemon.membership().is_some_and(|own| own.node_id == id)
}

/// Logs advice for which Docker's response has no place.
pub(crate) fn log(warnings: &[String]) {
    for warning in warnings {
        tracing::warn!("a Docker client has changed the cluster: {warning}");
    }
}
