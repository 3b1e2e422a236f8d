//! Shows the containers of Compose projects as Compose would have made them, with either engine.
//!
//! Requests for the engine pass through this module. It replaces Compose's names in a request with the engine's ids,
//! and converts the containers in the response. It also adds the containers of other nodes that share a network with
//! this one. The engine's own objects never change.

mod create;
mod list;
mod restart;
pub(crate) mod shape;
#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;

use http::{Request, StatusCode, Uri, header};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use muster_types::{
    id::TaskId,
    project_containers::{ProjectContainer, ProjectView, RemoteContainer},
};
use serde_json::Value;

use crate::{
    api::Api,
    call::Call,
    daemon::Engine,
    engine::{self, docker},
    error::ApiError,
    response::{self, ApiResponse, Outcome},
};

/// Length of the ids that the docker command shows. A shorter prefix could also be that of a container of this host.
const SHORT_ID_CHARS: usize = 12;

/// Returns this node's present view of the projects.
pub(crate) async fn view(api: &Api) -> Arc<ProjectView> {
    let views = api.daemon.projects().await;
    Arc::clone(&views.borrow())
}

/// Handles a request for the engine.
pub(crate) async fn handle(api: &Api, call: Call, request: Request<Incoming>) -> Outcome {
    let path = call.path.clone();
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    let method = call.method.clone();
    match (method.as_str(), path.as_slice()) {
        ("GET", ["containers", "json"]) => list::list(api, &call, request).await,
        ("POST", ["containers", "create"]) => create::create(api, call, request).await,
        ("POST", ["containers", "prune"]) => engine::handle(api, call, request).await,
        (_, ["containers", wanted, rest @ ..]) => {
            of_container(api, call, request, wanted, rest).await
        }
        _ => engine::handle(api, call, request).await,
    }
}

/// `rest` is the path after the container's name or id.
async fn of_container(
    api: &Api,
    mut call: Call,
    mut request: Request<Incoming>,
    wanted: &str,
    rest: &[&str],
) -> Outcome {
    let view = view(api).await;
    let is_inspection = call.method == http::Method::GET && rest == ["json"];
    if let Some((task, container)) = find(api, &view, wanted).await {
        if let Some(remote) = &container.remote {
            if is_inspection {
                return response::ok(&shape::inspected_remote(&view, task, container, remote));
            }
            return Err(on_other_node(container, remote));
        }
        if call.method == http::Method::POST && rest == ["restart"] {
            return restart::restart(api, &call, task, container).await;
        }
        if let Some(id) = &container.container_id {
            let mut parts = vec![id.as_str()];
            parts.extend(rest);
            let query = request.uri().query().unwrap_or_default().to_owned();
            call = redirect(&mut request, &parts, &query)?;
        }
    }
    let response = engine::handle(api, call, request).await?;
    if !is_inspection {
        return Ok(response);
    }
    rewrite(response, |shown| shape::convert_inspected(&view, shown)).await
}

/// Returns the task of a project that a client names. Returns `None` if the engine has to look the container up.
async fn find<'v>(
    api: &Api,
    view: &'v ProjectView,
    wanted: &str,
) -> Option<(TaskId, &'v ProjectContainer)> {
    let wanted = wanted.strip_prefix('/').unwrap_or(wanted);
    if let Some(named) = view.named(wanted) {
        return (!is_name_in_engine(api, wanted).await).then_some(named);
    }
    let has_id = |id: String| wanted.len() >= SHORT_ID_CHARS && id.starts_with(wanted);
    view.containers
        .iter()
        .find(|(_, container)| {
            container.engine_name == wanted || container.api_id().is_some_and(has_id)
        })
        .map(|(task, container)| (*task, container))
}

/// Returns whether a container that was started without Muster has the name. A project cannot take that name over.
async fn is_name_in_engine(api: &Api, name: &str) -> bool {
    let Engine::Docker(socket) = api.daemon.engine().await else {
        return false;
    };
    let path = format!("/containers/{}/json", encoded(name));
    let found: Result<Value, ApiError> = docker::get(&socket, &path).await;
    found.is_ok_and(|found| found["Name"] == format!("/{name}"))
}

/// Returns the engine's id for a name of Compose on this node, and any other reference unchanged.
async fn engine_reference(api: &Api, view: &ProjectView, wanted: &str) -> Result<String, ApiError> {
    let Some((_, container)) = find(api, view, wanted).await else {
        return Ok(wanted.to_owned());
    };
    if let Some(remote) = &container.remote {
        return Err(on_other_node(container, remote));
    }
    let id = container.container_id.as_deref();
    Ok(id.unwrap_or(wanted).to_owned())
}

fn on_other_node(container: &ProjectContainer, remote: &RemoteContainer) -> ApiError {
    let message = format!(
        "container {name} runs on node {node}, so this socket can only list and inspect it; use the socket of that \
         node, or `muster service logs`, `muster exec` or `muster service restart` with {service}",
        name = shape::name(container),
        node = remote.node_name,
        service = container.service_name,
    );
    ApiError::not_implemented(message)
}

fn encoded(part: &str) -> String {
    const RESERVED: &percent_encoding::AsciiSet =
        &percent_encoding::NON_ALPHANUMERIC.remove(b'-').remove(b'_');
    percent_encoding::utf8_percent_encode(part, RESERVED).to_string()
}

/// Gives the request another path below `/containers` and another query. It keeps its version.
fn redirect(
    request: &mut Request<Incoming>,
    parts: &[&str],
    query: &str,
) -> Result<Call, ApiError> {
    let path = request.uri().path();
    let (version, _) = path.split_once("/containers").unwrap_or_default();
    let parts: Vec<String> = parts.iter().copied().map(encoded).collect();
    let mut target = format!("{version}/containers/{}", parts.join("/"));
    if !query.is_empty() {
        target = format!("{target}?{query}");
    }
    let uri: Uri = target
        .parse()
        .map_err(|error| ApiError::malformed(format!("invalid path: {error}")))?;
    let call = Call::new(request.method().clone(), &uri, request.headers().clone())?;
    *request.uri_mut() = uri;
    Ok(call)
}

/// Lets `convert` change the JSON of a successful response. Any other response stays as it is.
async fn rewrite(response: ApiResponse, convert: impl FnOnce(&mut Value)) -> Outcome {
    if response.status() != StatusCode::OK {
        return Ok(response);
    }
    let (mut parts, body) = response.into_parts();
    let mut text = read(body).await?;
    if let Ok(mut shown) = serde_json::from_slice::<Value>(&text) {
        convert(&mut shown);
        text = response::to_json(&shown)?;
    }
    parts.headers.remove(header::CONTENT_LENGTH);
    Ok(ApiResponse::from_parts(parts, response::whole(text)))
}

async fn read(body: response::Body) -> Result<bytes::Bytes, ApiError> {
    let collected = body.collect().await.map_err(|error| {
        let message = format!("the engine's response is incomplete: {error}");
        ApiError::new(StatusCode::BAD_GATEWAY, message)
    })?;
    Ok(collected.to_bytes())
}
