//! The routes. Requests that no route of the cluster takes are for the container engine of this host.

use http::{Method, Request, StatusCode};
use hyper::body::Incoming;
use muster_proto::rights::Rpc;
use muster_types::file::FileKind;

use crate::{
    api::{Access, Api},
    body,
    call::Call,
    distribution,
    error::{ApiError, no_such_page},
    events, files, logs, metrics, networks, nodes, projects,
    response::Outcome,
    services, swarm, system, tasks,
};

pub(crate) async fn handle(api: &Api, request: Request<Incoming>) -> Outcome {
    let (parts, body) = request.into_parts();
    let call = Call::new(parts.method.clone(), &parts.uri, parts.headers.clone())?;
    if api.access == Access::Full {
        return respond(api, call, Request::from_parts(parts, body)).await;
    }
    if !reads(&call) {
        let reason = "this socket is for reading only; use the daemon's other socket for changes";
        api.daemon
            .note_denial(&format!("{} {}", call.method, parts.uri.path()), reason)
            .await;
        return Err(ApiError::new(StatusCode::FORBIDDEN, reason));
    }
    let path = call.path.clone();
    let response = respond(api, call, Request::from_parts(parts, body)).await?;
    crate::redaction::redact(&path, response).await
}

async fn respond(api: &Api, mut call: Call, request: Request<Incoming>) -> Outcome {
    if begins_with(&call, &OF_ENGINE) {
        return projects::handle(api, call, request).await;
    }
    call.body = body::read(request.into_body()).await?;
    let outcome = of_cluster(api, &call).await;
    outcome.map_err(|rejection| swarm::explain(api, &call, rejection))
}

/// First parts of the paths that the container engine handles.
const OF_ENGINE: [&str; 10] = [
    "build",
    "commit",
    "containers",
    "exec",
    "grpc",
    "images",
    "plugins",
    "session",
    "system",
    "volumes",
];

/// Returns whether the call changes nothing and returns no secret. Files of containers and images can hold
/// secrets. Docker Engine may understand a path otherwise than this function, so it has to be on a list.
fn reads(call: &Call) -> bool {
    let path: Vec<&str> = call.path.iter().map(String::as_str).collect();
    let is_plain = path
        .iter()
        .all(|part| !part.contains('/') && !matches!(*part, "." | ".."));
    // Each route stands for the RPC that reveals as much. The socket has the role viewer.
    let rpc = match path.as_slice() {
        [
            "containers" | "exec" | "images" | "volumes" | "plugins" | "system",
            ..,
        ] if !is_plain => return false,
        ["containers", _, "logs"] | ["services" | "tasks", _, "logs"] => Rpc::ServiceLogs,
        ["containers", _, "stats"] | ["system", "df"] | ["metrics", ..] => Rpc::Stats,
        ["containers", "json"]
        | ["containers", _, "json" | "changes"]
        | ["exec", _, "json"]
        | ["tasks", ..] => Rpc::ListTasks,
        ["images" | "plugins", .., "json"]
        | ["images", .., "history"]
        | ["plugins"]
        | ["nodes", ..] => Rpc::GetNode,
        ["volumes"] | ["volumes", _] => Rpc::ListVolumes,
        ["swarm", "unlockkey"] => Rpc::GetUnlockKey,
        ["swarm", ..] => Rpc::GetCluster,
        ["_ping" | "version" | "info", ..] => Rpc::Info,
        ["events", ..] => Rpc::Watch,
        ["services", ..] => Rpc::ListServices,
        ["networks", ..] => Rpc::ListNetworks,
        ["secrets" | "configs", ..] => Rpc::ListFiles,
        // The rest reads files or command lines of containers, or uses the cluster's registry credentials.
        _ => return false,
    };
    matches!(call.method, Method::GET | Method::HEAD)
        && rpc.allows(muster_types::access::AccessRole::Viewer)
}

fn begins_with(call: &Call, known: &[&str]) -> bool {
    call.path
        .first()
        .is_some_and(|first| known.contains(&first.as_str()))
}

async fn of_cluster(api: &Api, call: &Call) -> Outcome {
    let path: Vec<&str> = call.path.iter().map(String::as_str).collect();
    match (call.method.as_str(), path.as_slice()) {
        ("GET" | "HEAD", ["_ping"]) => system::ping(api, call).await,
        ("GET", ["version"]) => system::version().await,
        ("GET", ["info"]) => system::info(api).await,
        ("POST", ["auth"]) => distribution::login(api, call).await,
        ("GET", ["events"]) => events::stream(api, call).await,
        ("GET", ["metrics"]) => metrics::show(api).await,

        ("GET", ["swarm"]) => swarm::inspect(api).await,
        ("POST", ["swarm", "init"]) => swarm::init(api, call).await,
        ("POST", ["swarm", "join"]) => swarm::join(api, call).await,
        ("POST", ["swarm", "leave"]) => swarm::leave(api, call).await,
        ("POST", ["swarm", "update"]) => swarm::update(api, call).await,
        ("GET", ["swarm", "unlockkey"]) => swarm::unlock_key(api).await,
        ("POST", ["swarm", "unlock"]) => swarm::unlock(api, call).await,

        ("GET", ["services"]) => services::list(api, call).await,
        ("POST", ["services", "create"]) => services::create(api, call).await,
        ("GET", ["services", id]) => services::inspect(api, call, id).await,
        ("DELETE", ["services", id]) => services::remove(api, id).await,
        ("POST", ["services", id, "update"]) => services::update(api, call, id).await,
        ("GET", ["services", id, "logs"]) => logs::of_service(api, call, id).await,
        ("GET", ["tasks"]) => tasks::list(api, call).await,
        ("GET", ["tasks", id]) => tasks::inspect(api, call, id).await,
        ("GET", ["tasks", id, "logs"]) => logs::of_task(api, call, id).await,

        ("GET", ["nodes"]) => nodes::list(api, call).await,
        ("GET", ["nodes", id]) => nodes::inspect(api, id).await,
        ("DELETE", ["nodes", id]) => nodes::remove(api, call, id).await,
        ("POST", ["nodes", id, "update"]) => nodes::update(api, call, id).await,

        ("GET", ["networks"]) => networks::list(api, call).await,
        ("POST", ["networks", "create"]) => networks::create(api, call).await,
        ("POST", ["networks", "prune"]) => networks::prune(api, call).await,
        ("GET", ["networks", id]) => networks::inspect(api, call, id).await,
        ("DELETE", ["networks", id]) => networks::remove(api, call, id).await,
        ("POST", ["networks", id, "connect"]) => networks::connect(api, call, id).await,
        ("POST", ["networks", id, "disconnect"]) => networks::disconnect(api, call, id).await,

        (_, [kind @ ("secrets" | "configs"), rest @ ..]) => {
            let kind = match *kind {
                "secrets" => FileKind::Secret,
                _ => FileKind::Config,
            };
            match (call.method.as_str(), rest) {
                ("GET", []) => files::list(api, call, kind).await,
                ("POST", ["create"]) => files::create(api, call, kind).await,
                ("GET", [id]) => files::inspect(api, kind, id).await,
                ("DELETE", [id]) => files::remove(api, kind, id).await,
                ("POST", [id, "update"]) => files::update(api, call, kind, id).await,
                _ => Err(no_such_page()),
            }
        }
        ("GET", ["distribution", name @ .., "json"]) => {
            distribution::inspect(api, call, &name.join("/")).await
        }
        _ => Err(no_such_page()),
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;

    use super::*;

    #[test]
    fn the_socket_for_reading_shows_no_files_and_takes_no_changes() {
        let reads = |method: Method, uri: &str| {
            let uri = uri.parse().expect("a URI");
            reads(&Call::new(method, &uri, HeaderMap::new()).expect("a call"))
        };
        let allowed = [
            "/_ping",
            "/v1.41/services",
            "/v1.24/tasks?filters={}",
            "/containers/json",
            "/containers/web/logs?stdout=1",
            "/images/registry:5000/a/b:1/json",
        ];
        for uri in allowed {
            assert!(reads(Method::GET, uri), "{uri}");
            assert!(!reads(Method::POST, uri), "{uri}");
        }
        let rejected = [
            "/containers/web/archive?path=/run/secrets/a",
            "/containers%2Fweb%2Farchive?path=/",
            "/v1.41.0/containers/web/archive?path=/",
            "//containers/web/archive?path=/",
            "/containers/../containers/web/archive",
            "/containers/web%2Farchive%3Fpath=%2F/json",
            "/containers/web/export",
            "/containers/web/attach/ws",
            "/images/web/get",
            "/images/get?names=web",
            "/distribution/localhost:8080/a/json",
            "/swarm/unlockkey",
            "/",
        ];
        for uri in rejected {
            assert!(!reads(Method::GET, uri), "{uri}");
        }
    }
}
