//! Removal of all networks that nobody uses.

use bytes::Bytes;
use http::{Method, StatusCode};
use muster_proto::v1;
use muster_types::network::Network;
use serde_json::{Value, json};
use tonic::Code;

use super::{host, lookup, shown, usage};
use crate::{
    api::Api,
    call::Call,
    daemon::Engine,
    error::ApiError,
    filters::Filters,
    response::{self, Outcome},
};

pub(crate) async fn prune(api: &Api, call: &Call) -> Outcome {
    let filters = Filters::of(call, &["until", "label", "label!"])?;
    let mut removed = of_cluster(api, &filters).await?;
    if let Engine::Docker(_) = api.daemon.engine().await {
        removed.extend(of_host(api, &filters).await?);
    }
    response::ok(&json!({"NetworksDeleted": removed}))
}

async fn of_cluster(api: &Api, filters: &Filters) -> Result<Vec<String>, ApiError> {
    let Some(state) = lookup::state(api).await? else {
        return Ok(Vec::new());
    };
    let until = filters.until()?;
    let mut removed = Vec::new();
    for network in state.networks() {
        if !filters.selects_labels(&network.spec.labels)
            || network.created_at > until
            || usage::is_used(&state, network)
            || is_ingress(network)
        {
            continue;
        }
        let request = v1::RemoveNetworkRequest {
            network: network.id.to_string(),
        };
        match api.control().remove_network(request).await {
            Ok(_) => removed.push(network.spec.name.clone()),
            // Somebody has begun to use it, or has removed it.
            Err(status) if matches!(status.code(), Code::FailedPrecondition | Code::NotFound) => {}
            Err(status) => return Err(status.into()),
        }
    }
    Ok(removed)
}

/// Networks for published ports are never in use, and stay.
fn is_ingress(network: &Network) -> bool {
    shown::network(network)["Ingress"] == true
}

async fn of_host(api: &Api, filters: &Filters) -> Result<Vec<String>, ApiError> {
    // Tasks that are about to start need the engine's part in their networks.
    let mut unwanted = filters.values("label!").to_vec();
    unwanted.push(host::OF_CLUSTER.to_owned());
    let mut question = json!({"label!": unwanted});
    for name in ["until", "label"] {
        if !filters.values(name).is_empty() {
            question[name] = json!(filters.values(name));
        }
    }
    let question: String =
        form_urlencoded::byte_serialize(question.to_string().as_bytes()).collect();
    let path = format!("/networks/prune?filters={question}");
    let (status, text) = host::call_engine(api, Method::POST, &path, Bytes::new()).await?;
    if status != StatusCode::OK {
        return Err(host::rejected(status, &text));
    }
    let response: Value = serde_json::from_slice(&text).unwrap_or_default();
    let names = response["NetworksDeleted"].as_array().into_iter().flatten();
    Ok(names
        .filter_map(|name| name.as_str().map(str::to_owned))
        .collect())
}
