//! Nodes as Docker shows them, and the changes that clients send.

use std::collections::BTreeMap;

use muster_core::state::State;
use muster_docker::node::write_spec;
use muster_proto::v1;
use muster_types::{
    node::{Availability, EngineHealth, Node, NodeChange, NodeDescription, Role},
    parse,
    trust::Digest,
};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    as_written,
    cluster::{given, or_default, tls_info},
    error::ApiError,
    value,
};

/// Settings of a node as clients write them. They always send all of them.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct NodeSpec {
    #[serde(deserialize_with = "given")]
    name: Option<String>,
    #[serde(deserialize_with = "or_default")]
    labels: BTreeMap<String, String>,
    #[serde(deserialize_with = "or_default")]
    role: String,
    #[serde(deserialize_with = "or_default")]
    availability: String,
}

impl NodeSpec {
    pub(super) fn change(self) -> Result<NodeChange, ApiError> {
        let role = self.role.to_ascii_lowercase();
        let role = parse::role(&role)
            .map_err(|_| ApiError::malformed(format!("invalid Role: {:?}", self.role)))?;
        let availability = availability(&self.availability)?;
        let shown = write_spec(role, availability, &self.labels);
        let mut written = shown.clone();
        if let Some(name) = self.name {
            written["Name"] = json!(name);
        }
        Ok(NodeChange {
            role: Some(role),
            availability,
            labels: self.labels,
            as_written: Some(as_written::difference(&shown, &written)),
            system_memory: None,
            public_ips: None,
        })
    }
}

pub(crate) fn availability(text: &str) -> Result<Availability, ApiError> {
    parse::availability(&text.to_ascii_lowercase())
        .map_err(|_| ApiError::malformed(format!("invalid Availability: {text:?}")))
}

/// Returns a node. `live` is the leader's view of it, if the leader has one.
pub(super) fn show(node: &Node, live: Option<&v1::Node>, state: &State) -> Value {
    let mut written = write_spec(node.spec.role, node.spec.availability, &node.spec.labels);
    as_written::apply(&node.spec.as_written, &mut written);
    let mut shown = json!({
        "ID": node.id,
        "Version": {"Index": node.version},
        "CreatedAt": value::time(node.created_at),
        "UpdatedAt": value::time(node.updated_at),
        "Spec": written,
        "Description": node.description.as_ref().map_or_else(|| json!({"Hostname": ""}), description),
        "Status": status(node, live),
    });
    let root = node
        .certificate
        .as_ref()
        .map(|certificate| certificate.root);
    if let Some(info) = root.and_then(|root| root_info(state, root)) {
        shown["Description"]["TLSInfo"] = info;
    }
    if node.spec.role == Role::Manager {
        shown["ManagerStatus"] = manager_status(node, live);
    }
    shown
}

fn root_info(state: &State, root: Digest) -> Option<Value> {
    let mut roots = state.authority()?.roots();
    roots.find(|known| known.digest == root).map(tls_info)
}

fn description(of: &NodeDescription) -> Value {
    let mut engine = json!({"EngineVersion": of.engine_version});
    if !of.engine_labels.is_empty() {
        engine["Labels"] = json!(of.engine_labels);
    }
    json!({
        "Hostname": of.hostname,
        "Platform": {"Architecture": of.arch, "OS": of.os},
        "Resources": {"NanoCPUs": of.resources.nano_cpus, "MemoryBytes": of.resources.memory_bytes},
        "Engine": engine,
    })
}

fn status(node: &Node, live: Option<&v1::Node>) -> Value {
    let state = match live.map(v1::Node::state) {
        Some(v1::NodeState::Ready) => "ready",
        Some(v1::NodeState::Down) => "down",
        Some(v1::NodeState::Unknown | v1::NodeState::Unspecified) | None => "unknown",
    };
    let mut status = json!({"State": state, "Addr": host(&node.address)});
    let health = node
        .description
        .as_ref()
        .map(|description| &description.engine_health);
    if let Some(EngineHealth::Unavailable(why)) = health {
        status["Message"] = json!(format!("the node takes no tasks: {why}"));
    }
    status
}

/// Every manager has a status, because clients read it without checking.
fn manager_status(node: &Node, live: Option<&v1::Node>) -> Value {
    let reachability = match live.and_then(|live| live.manager.as_ref()) {
        Some(manager) if manager.reachable => "reachable",
        Some(_) => "unreachable",
        None => "unknown",
    };
    let mut status = json!({"Reachability": reachability, "Addr": node.address});
    if live.is_some_and(|live| live.leader) {
        status["Leader"] = json!(true);
    }
    status
}

/// Returns an address without its port.
pub(crate) fn host(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

#[cfg(test)]
mod tests;
