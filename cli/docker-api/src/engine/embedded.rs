//! Request handlers for the embedded engine, whose containers are those of tasks.
//!
//! Clients that manage services also read containers, images and volumes, run commands, and follow
//! output. Everything else is rejected with what to do instead.

mod attach;
mod commands;
mod containers;
mod disk_use;
mod images;
mod raw;
mod shape;
mod stats;
mod volumes;

use http::{Method, Request, header};
use hyper::{
    body::Incoming,
    upgrade::{self, OnUpgrade},
};
use serde_json::json;

use crate::{
    api::Api,
    body,
    call::Call,
    error::{instead, no_such_page},
    response::{self, Outcome},
};

pub(super) async fn handle(api: &Api, mut call: Call, mut request: Request<Incoming>) -> Outcome {
    let path: Vec<String> = std::mem::take(&mut call.path);
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    if (call.method.as_str(), path.as_slice()) == ("POST", &["images", "load"]) {
        return images::load(api, request.into_body()).await;
    }
    if (call.method.as_str(), path.as_slice()) == ("POST", &["build", "prune"]) {
        return response::ok(&json!({"CachesDeleted": [], "SpaceReclaimed": 0}));
    }
    // Their bodies can be larger than those that are read here.
    if let ["build" | "session" | "grpc" | "commit", ..] = path.as_slice() {
        return Err(instead(
            "builds",
            "build the image on a host with Docker Engine, and push it to a registry or load it with `docker load`",
        ));
    }
    let connection = request.headers().contains_key(header::UPGRADE);
    let connection = connection.then(|| upgrade::on(&mut request));
    call.body = body::read(request.into_body()).await?;
    match path.as_slice() {
        ["containers", rest @ ..] => of_containers(api, &call, rest, connection).await,
        ["exec", id, rest @ ..] => match (call.method.as_str(), rest) {
            ("POST", ["start"]) => commands::start(api, &call, id, connection).await,
            ("POST", ["resize"]) => commands::resize(api, &call, id),
            ("GET", ["json"]) => commands::inspect(api, id).await,
            _ => Err(no_such_page()),
        },
        ["images", rest @ ..] => of_images(api, &call, rest).await,
        ["volumes", rest @ ..] => match (call.method.as_str(), rest) {
            ("GET", []) => volumes::list(api, &call).await,
            ("GET", [name]) => volumes::inspect(api, name).await,
            ("POST", ["create"]) => volumes::create(api, &call).await,
            ("POST", ["prune"]) => volumes::prune(api, &call).await,
            ("DELETE", [name]) => volumes::remove(api, &call, name).await,
            _ => Err(no_such_page()),
        },
        ["plugins"] if call.method == Method::GET => response::ok(&[(); 0]),
        ["system", "df"] => disk_use::show(api, &call).await,
        _ => Err(no_such_page()),
    }
}

async fn of_containers(
    api: &Api,
    call: &Call,
    path: &[&str],
    connection: Option<OnUpgrade>,
) -> Outcome {
    match (call.method.as_str(), path) {
        ("GET", ["json"]) => containers::list(api, call).await,
        ("GET", [id, "json"]) => containers::inspect(api, call, id).await,
        ("GET", [id, "logs"]) => attach::logs(api, call, id).await,
        ("GET", [id, "stats"]) => stats::stats(api, call, id).await,
        ("POST", [id, "exec"]) => commands::create(api, call, id).await,
        ("POST", [id, "attach"]) => attach::attach(api, call, id, connection).await,
        ("POST", [id, "wait"]) => attach::wait(api, id).await,
        ("POST", [id, "kill"]) => attach::kill(api, call, id).await,
        ("POST", ["create"]) => Err(instead(
            "run containers without a service",
            "use `docker service create`, or run this host with Docker Engine",
        )),
        ("GET", [_, "top"]) => Err(instead(
            "list a container's processes",
            "use `docker exec CONTAINER ps`",
        )),
        ("GET" | "PUT" | "HEAD", [_, "archive" | "export" | "changes"]) => Err(instead(
            "copy a container's files",
            "use `docker exec CONTAINER tar`, or a volume",
        )),
        ("POST", ["prune"]) => containers::prune(api, call).await,
        ("DELETE", [id]) => containers::remove(api, call, id).await,
        ("POST", _) => Err(instead(
            "change single containers, because they belong to services",
            "use `docker service update`, `scale` or `rm`",
        )),
        _ => Err(no_such_page()),
    }
}

async fn of_images(api: &Api, call: &Call, path: &[&str]) -> Outcome {
    match (call.method.as_str(), path) {
        ("GET", ["json"]) => images::list(api, call).await,
        ("GET", [name @ .., "json"]) => images::inspect(api, &name.join("/")).await,
        ("POST", ["create"]) => images::pull(api, call).await,
        ("POST", ["prune"]) => images::prune(api, call).await,
        ("DELETE", [_, ..]) => images::remove(api, &path.join("/")).await,
        ("GET", [.., "get" | "history"]) | ("POST", [.., "push" | "tag"]) => Err(instead(
            "push, tag or export images",
            "do it on a host with Docker Engine",
        )),
        _ => Err(no_such_page()),
    }
}
