//! Networks of the host's container engine.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Method, Request, StatusCode, header};
use http_body_util::BodyExt;
use muster_docker::network::{DRIVER, HOST, SCOPE};
use muster_types::{id::NetworkId, project_containers::JoinedNetwork};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::{
    api::Api,
    daemon::Engine,
    engine::docker,
    error::ApiError,
    projects,
    response::{self, ApiResponse, JSON, Outcome},
};

/// Label of the networks that Docker Engine has for those of the cluster. Its value is the id there.
pub(super) const OF_CLUSTER: &str = "muster.network";

/// Maximum time for the list of the engine's networks. Those of the cluster can be listed without it.
const LIST_MAX: Duration = Duration::from_secs(5);

/// Returns the engine's networks. `filters` is for Docker Engine.
pub(super) async fn networks(api: &Api, filters: &Value) -> Result<Vec<Value>, ApiError> {
    if api.daemon.engine().await == Engine::Embedded {
        let mut networks = vec![embedded("bridge"), embedded(HOST)];
        if filters["dangling"][0] != "true" {
            let view = projects::view(api).await;
            networks.extend(
                view.networks
                    .iter()
                    .map(|(id, network)| joined(*id, network)),
            );
        }
        return Ok(networks);
    }
    let query: String = form_urlencoded::byte_serialize(filters.to_string().as_bytes()).collect();
    let path = format!("/networks?filters={query}");
    let listed = timeout(LIST_MAX, call_engine(api, Method::GET, &path, Bytes::new())).await;
    let (status, text) = listed.map_err(|_elapsed| {
        let message = "Docker Engine does not list its networks in time";
        ApiError::new(StatusCode::GATEWAY_TIMEOUT, message)
    })??;
    if status != StatusCode::OK {
        return Err(rejected(status, &text));
    }
    serde_json::from_slice(&text).map_err(|error| {
        let message = format!("Docker Engine lists its networks in an unknown form: {error}");
        ApiError::new(StatusCode::BAD_GATEWAY, message)
    })
}

/// Returns a network that containers of the embedded engine can be in: the bridge of tasks without
/// networks, or the host's own. Its id is the name in hexadecimal digits.
fn embedded(name: &str) -> Value {
    let digits: String = name.bytes().map(|byte| format!("{byte:02x}")).collect();
    json!({
        "Name": name,
        "Id": format!("{digits:0<64}"),
        "Created": crate::cluster::NO_TIME,
        "Scope": "local",
        "Driver": name,
        "EnableIPv4": true,
        "EnableIPv6": false,
        "IPAM": {"Driver": "default", "Options": {}, "Config": []},
        "Internal": false,
        "Attachable": false,
        "Ingress": false,
        "ConfigFrom": {"Network": ""},
        "ConfigOnly": false,
        "Containers": {},
        "Options": {},
        "Labels": {},
    })
}

/// Returns the embedded engine's part in a network of the cluster, in the form that Docker Engine has for its own.
fn joined(id: NetworkId, network: &JoinedNetwork) -> Value {
    let mut shown = embedded("bridge");
    shown["Name"] = format!("{}.{id}", network.name).into();
    shown["Id"] = id.to_string().into();
    shown["Internal"] = network.internal.into();
    shown["IPAM"]["Config"] =
        json!([{"Subnet": network.subnet.to_string(), "Gateway": network.gateway.to_string()}]);
    shown["Labels"][OF_CLUSTER] = id.to_string().into();
    shown
}

/// Returns the network that services name to be in the network of their nodes. The docker command requests
/// it in the scope of the cluster, and sends its id. No list has it.
pub(super) fn for_services() -> Value {
    let mut shown = embedded(HOST);
    shown["Id"] = HOST.into();
    shown["Scope"] = SCOPE.into();
    shown["Labels"] = json!({"com.docker.swarm.predefined": "true"});
    shown
}

/// Returns the id of the cluster network that this local network backs.
pub(super) fn cluster_id(network: &Value) -> Option<NetworkId> {
    network["Labels"][OF_CLUSTER].as_str()?.parse().ok()
}

/// Shows the engine's part in a network of the cluster like the whole network. Workers know no more of it.
pub(super) fn as_of_cluster(mut network: Value, id: NetworkId) -> Value {
    let id = id.to_string();
    let name = network["Name"].as_str().unwrap_or_default();
    let name = name
        .strip_suffix(&format!(".{id}"))
        .unwrap_or(name)
        .to_owned();
    network["Name"] = name.into();
    network["Id"] = id.into();
    network["Scope"] = SCOPE.into();
    network["Driver"] = DRIVER.into();
    network["Options"] = json!({});
    network["Labels"] = json!({});
    network
}

/// Forwards the request to Docker Engine, and returns its response to the client.
pub(super) async fn pass_on(api: &Api, method: Method, path: &str, body: Bytes) -> Outcome {
    let (status, text) = call_engine(api, method, path, body).await?;
    if text.is_empty() {
        return Ok(response::empty(status));
    }
    let mut response = ApiResponse::new(response::whole(text));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, JSON);
    Ok(response)
}

/// Returns Docker Engine's whole response. Responses about networks are small.
pub(super) async fn call_engine(
    api: &Api,
    method: Method,
    path: &str,
    body: Bytes,
) -> Result<(StatusCode, Bytes), ApiError> {
    let Engine::Docker(socket) = api.daemon.engine().await else {
        return Err(ApiError::not_implemented(
            "this host has no Docker Engine, and its local networks are read-only; create a \
             network of the cluster with `docker network create --driver overlay`",
        ));
    };
    let mut request = Request::new(response::whole(body));
    *request.method_mut() = method;
    *request.uri_mut() = path
        .parse()
        .map_err(|error| ApiError::malformed(format!("invalid path: {error}")))?;
    let json = HeaderValue::from_static("application/json");
    request.headers_mut().insert(header::CONTENT_TYPE, json);
    let (response, _connection) = docker::send(&socket, request).await?;
    let status = response.status();
    let text = response.into_body().collect().await.map_err(|error| {
        let message = format!("Docker Engine's response is incomplete: {error}");
        ApiError::new(StatusCode::BAD_GATEWAY, message)
    })?;
    Ok((status, text.to_bytes()))
}

pub(super) fn rejected(status: StatusCode, text: &[u8]) -> ApiError {
    let response: Value = serde_json::from_slice(text).unwrap_or_default();
    ApiError::new(
        status,
        response["message"]
            .as_str()
            .unwrap_or("Docker Engine gives no reason"),
    )
}
