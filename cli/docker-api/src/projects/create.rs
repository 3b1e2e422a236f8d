//! Creates a container in Docker Engine that refers to the networks and containers of a project, as
//! `docker run --network shop_default --volumes-from shop-db-1` does.
//!
//! Only the managers give out addresses. So the container is created without one, and is connected before the client
//! can start it.

use std::{io, path::Path};

use bytes::Bytes;
use http::{Method, Request, StatusCode, header};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use muster_proto::v1;
use muster_types::{
    id::NetworkId,
    project_containers::{JoinedNetwork, ProjectView},
};
use serde_json::Value;

use super::{engine_reference, read};
use crate::{
    api::Api,
    body,
    call::Call,
    daemon::Engine,
    engine::{self, docker},
    error::ApiError,
    networks,
    response::{self, Outcome},
};

/// A network of the cluster that the new container joins.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RequestedNetwork {
    pub(super) id: NetworkId,
    pub(super) aliases: Vec<String>,
}

pub(super) async fn create(api: &Api, call: Call, request: Request<Incoming>) -> Outcome {
    let Engine::Docker(socket) = api.daemon.engine().await else {
        return engine::handle(api, call, request).await;
    };
    let view = super::view(api).await;
    if view.networks.is_empty() && view.containers.is_empty() {
        return engine::handle(api, call, request).await;
    }
    let query = request.uri().query().unwrap_or_default().to_owned();
    let mut text = body::read(request.into_body()).await?;
    let mut requested = Vec::new();
    // The engine explains what is wrong with any other body.
    if let Ok(mut config @ Value::Object(_)) = serde_json::from_slice::<Value>(&text) {
        replace_container_names(api, &view, &mut config).await?;
        requested = take_networks(&view, &mut config)?;
        text = response::to_json(&config)?;
    }
    let version = api.engine.docker_version(&socket, call.version).await?;
    let path = format!("/v{version}/containers/create?{query}");
    let (status, created) = send(&socket, Method::POST, &path, text).await?;
    let shown: Value = serde_json::from_slice(&created).unwrap_or_default();
    if let Some(container) = shown["Id"].as_str()
        && let Err(error) = connect(api, container, requested).await
    {
        let path = format!("/containers/{container}?force=1&v=1");
        if let Err(left) = send(&socket, Method::DELETE, &path, Bytes::new()).await {
            tracing::warn!(
                container,
                "a container without its network is left: {}",
                left.message
            );
        }
        return Err(error);
    }
    Ok(response::of_json(status, created))
}

async fn connect(
    api: &Api,
    container: &str,
    networks: Vec<RequestedNetwork>,
) -> Result<(), ApiError> {
    for network in networks {
        let request = v1::ConnectContainerRequest {
            network: network.id.to_string(),
            container: container.to_owned(),
            aliases: network.aliases,
        };
        api.local().connect_container(request).await?;
    }
    Ok(())
}

async fn send(
    socket: &Path,
    method: Method,
    path: &str,
    body: Bytes,
) -> Result<(StatusCode, Bytes), ApiError> {
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(header::CONTENT_TYPE, response::JSON)
        .body(response::whole(body))
        .map_err(|error| ApiError::malformed(format!("invalid path: {error}")))?;
    let (response, _connection) = docker::send(socket, request).await?;
    let status = response.status();
    let body = response.into_body().map_err(io::Error::other);
    Ok((status, read(body.boxed_unsync()).await?))
}

/// Replaces Compose's names of the containers whose namespaces or volumes the new one shares.
async fn replace_container_names(
    api: &Api,
    view: &ProjectView,
    config: &mut Value,
) -> Result<(), ApiError> {
    let Some(host) = config.get_mut("HostConfig") else {
        return Ok(());
    };
    for field in ["NetworkMode", "PidMode", "IpcMode"] {
        if let Some(Value::String(mode)) = host.get_mut(field)
            && let Some(name) = mode.strip_prefix("container:").map(str::to_owned)
        {
            let id = engine_reference(api, view, &name).await?;
            *mode = format!("container:{id}");
        }
    }
    if let Some(Value::Array(sources)) = host.get_mut("VolumesFrom") {
        for source in sources {
            let Some(written) = source.as_str().map(str::to_owned) else {
                continue;
            };
            let (name, options) = written.split_at(written.find(':').unwrap_or(written.len()));
            let id = engine_reference(api, view, name).await?;
            *source = format!("{id}{options}").into();
        }
    }
    Ok(())
}

/// Removes the cluster's networks from the request, and returns them.
///
/// If one of them is the container's first network, the request names the engine's part of it instead. The network's
/// DNS server then comes first, so the container resolves the names of services from its first instruction on.
pub(super) fn take_networks(
    view: &ProjectView,
    config: &mut Value,
) -> Result<Vec<RequestedNetwork>, ApiError> {
    let mut requested = Vec::new();
    let mut first = None;
    if let Some(Value::Object(endpoints)) = config.pointer_mut("/NetworkingConfig/EndpointsConfig")
    {
        for (name, endpoint) in std::mem::take(endpoints) {
            let Some((id, network)) = find_network(view, &name) else {
                endpoints.insert(name, endpoint);
                continue;
            };
            let aliases = networks::aliases_of(endpoint)?;
            requested.push(RequestedNetwork { id, aliases });
            first = first.or(Some((id, network)));
        }
    }
    let mode = config["HostConfig"]["NetworkMode"].as_str();
    if let Some(mode) = mode.filter(|mode| !["", "default"].contains(mode)) {
        first = find_network(view, mode);
    }
    let Some((id, network)) = first else {
        return Ok(requested);
    };
    if requested.iter().all(|other| other.id != id) {
        let aliases = Vec::new();
        requested.push(RequestedNetwork { id, aliases });
    }
    let host = &mut config["HostConfig"];
    if !host.is_object() && !host.is_null() {
        return Err(ApiError::malformed("HostConfig is not an object"));
    }
    host["NetworkMode"] = format!("{}.{id}", network.name).into();
    let mut servers = vec![Value::from(network.gateway.to_string())];
    servers.extend(host["Dns"].as_array().cloned().unwrap_or_default());
    host["Dns"] = servers.into();
    Ok(requested)
}

fn find_network<'v>(view: &'v ProjectView, wanted: &str) -> Option<(NetworkId, &'v JoinedNetwork)> {
    view.networks
        .iter()
        .find(|(id, network)| network.name == wanted || id.to_string() == wanted)
        .map(|(id, network)| (*id, network))
}
