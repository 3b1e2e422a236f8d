//! Responses to the first requests of clients: a ping, the versions, and this host.

mod host;

use std::{path::Path, time::Duration};

use http::{HeaderValue, Method, StatusCode, header};
use muster_core::state::State;
use muster_types::{node::Role, quorum};
use serde_json::{Map, Value, json};
use tokio::time::timeout;

use crate::{
    api::Api,
    call::Call,
    cluster,
    daemon::{Engine, Membership},
    engine::docker,
    nodes,
    response::{self, Outcome},
    version::{ApiVersion, VERSION},
};

/// Maximum time for Docker Engine to describe itself. Clients wait for the response, and can do without it.
const ENGINE_MAX: Duration = Duration::from_secs(5);

/// Responds without querying the engine or other nodes, because clients wait for two seconds at most.
pub(crate) async fn ping(api: &Api, call: &Call) -> Outcome {
    let mut response = response::empty(StatusCode::OK);
    if call.method == Method::GET {
        *response.body_mut() = response::whole("OK");
    }
    let membership = match api.daemon.membership().map(|own| own.role) {
        None if api.daemon.is_locked() => "locked",
        None => "inactive",
        Some(Role::Worker) => "active/worker",
        Some(Role::Manager) => "active/manager",
    };
    let headers = response.headers_mut();
    for (name, value) in [
        ("swarm", membership),
        // The engine may be old. All engines have this builder.
        ("builder-version", "1"),
        ("docker-experimental", "false"),
        ("cache-control", "no-cache, no-store, must-revalidate"),
        ("pragma", "no-cache"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("text/plain; charset=utf-8"),
    );
    Ok(response)
}

pub(crate) async fn version() -> Outcome {
    let newest = ApiVersion::NEWEST.to_string();
    let oldest = ApiVersion::OLDEST.to_string();
    let arch = host::go_arch();
    let kernel = host::kernel().await;
    response::ok(&json!({
        "Platform": {"Name": "Muster"},
        "Components": [
            {
                "Name": "Engine",
                "Version": VERSION,
                "Details": {
                    "ApiVersion": newest,
                    "MinAPIVersion": oldest,
                    "Os": "linux",
                    "Arch": arch,
                    "KernelVersion": kernel,
                    "Experimental": "false",
                    "BuildTime": "",
                    "GitCommit": "",
                    "GoVersion": "",
                },
            },
            {"Name": "Muster", "Version": env!("CARGO_PKG_VERSION"), "Details": {}},
        ],
        "Version": VERSION,
        "ApiVersion": newest,
        "MinAPIVersion": oldest,
        "Os": "linux",
        "Arch": arch,
        "KernelVersion": kernel,
        "GitCommit": "",
        "GoVersion": "",
    }))
}

pub(crate) async fn info(api: &Api) -> Outcome {
    let engine = match api.daemon.engine().await {
        Engine::Docker(socket) => of_docker(&socket).await,
        Engine::Embedded => None,
    };
    let mut info = match engine {
        Some(info) => info,
        None => host::describe(api).await?,
    };
    // Docker Engine has a swarm mode of its own, which is not the cluster.
    info.insert("Swarm".to_owned(), swarm(api).await);
    response::ok(&info)
}

/// Returns Docker Engine's description of itself. `None` if the engine does not respond.
async fn of_docker(socket: &Path) -> Option<Map<String, Value>> {
    match timeout(ENGINE_MAX, docker::get(socket, "/info")).await {
        Ok(Ok(info)) => Some(info),
        Ok(Err(rejection)) => {
            tracing::warn!("{}", rejection.message);
            None
        }
        Err(_elapsed) => {
            tracing::warn!("Docker Engine does not describe itself in time");
            None
        }
    }
}

async fn swarm(api: &Api) -> Value {
    let Some(own) = api.daemon.membership() else {
        let state = if api.daemon.is_locked() {
            "locked"
        } else {
            "inactive"
        };
        return json!({
            "NodeID": "",
            "NodeAddr": "",
            "LocalNodeState": state,
            "ControlAvailable": false,
            "Error": "",
            "RemoteManagers": [],
        });
    };
    let mut shown = of_member(&own);
    if own.role == Role::Worker {
        return shown;
    }
    match api.daemon.state().await {
        Ok(state) => add_cluster(&mut shown, &state),
        Err(rejected) => shown["Error"] = json!(rejected.message()),
    }
    shown
}

fn of_member(own: &Membership) -> Value {
    let managers = own.managers.iter().map(|(id, address)| {
        let id = id.map(|id| id.to_string()).unwrap_or_default();
        json!({"NodeID": id, "Addr": address})
    });
    json!({
        "NodeID": own.node_id,
        "NodeAddr": nodes::host(&own.address),
        "LocalNodeState": "active",
        "ControlAvailable": own.role == Role::Manager,
        "Error": own.trouble.clone().unwrap_or_default(),
        "RemoteManagers": managers.collect::<Vec<_>>(),
    })
}

fn add_cluster(shown: &mut Value, state: &State) {
    let managers = state.managers().count();
    shown["Nodes"] = json!(state.nodes().count());
    shown["Managers"] = json!(managers);
    shown["Warnings"] = json!(quorum::advice(managers).into_iter().collect::<Vec<_>>());
    if let Some(cluster) = state.cluster() {
        shown["Cluster"] = cluster::show(cluster, state);
    }
}

#[cfg(test)]
mod tests;
