//! Networks of the cluster, and those of the host's engine.
//!
//! Clients see both in one list, as with Docker Swarm. Docker Engine has a network of its own for each one
//! of the cluster that its containers are in. Those are not listed.

mod host;
mod lookup;
mod prune;
mod request;
mod shown;
mod usage;

use std::collections::BTreeMap;

use bytes::Bytes;
use http::{Method, StatusCode};
use muster_core::state::State;
use muster_docker::network::{HOST, SCOPE};
use muster_proto::v1;
use muster_types::network::Network;
use serde::Deserialize;
use serde_json::{Value, json};

use self::{
    lookup::{NetworkMatch, find},
    request::{NetworkBody, ParsedNetwork},
};
pub(crate) use self::{
    prune::prune,
    shown::{address, of_task},
};
use crate::{
    api::Api,
    call::Call,
    cluster::or_default,
    daemon::Engine,
    error::ApiError,
    filters::Filters,
    projects,
    removal::when_tasks_have_stopped,
    response::{self, Outcome},
};

/// Name of Docker Swarm's network for published ports. Muster needs none.
const INGRESS: &str = "ingress";

/// Returns how services name the network that a client means: by the id of a network of the cluster, or with
/// the word `host`.
pub(crate) async fn target(api: &Api, state: &State, wanted: &str) -> Result<String, ApiError> {
    match lookup::find(api, Some(state), wanted, "").await? {
        NetworkMatch::OfCluster(id) => Ok(id.to_string()),
        NetworkMatch::OfHost(shown) if shown["Name"] == HOST => Ok(HOST.to_owned()),
        NetworkMatch::OfHost(_) | NetworkMatch::OnWorker { .. } => {
            Err(ApiError::malformed(format!(
                "network {wanted} is on one host only; services need a network with the driver overlay, or {HOST}"
            )))
        }
    }
}

pub(crate) async fn list(api: &Api, call: &Call) -> Outcome {
    let filters = Filters::of(call, &lookup::FILTERS)?;
    response::ok(&lookup::list(api, &filters).await?)
}

pub(crate) async fn inspect(api: &Api, call: &Call, id: &str) -> Outcome {
    let is_verbose = call.strict_flag("verbose")?;
    let scope = call.value("scope").unwrap_or_default();
    let state = lookup::state(api).await?;
    if state.is_some() && id == HOST && scope == SCOPE {
        return response::ok(&host::for_services());
    }
    match (find(api, state.as_deref(), id, scope).await?, state) {
        (NetworkMatch::OfCluster(id), Some(state)) => {
            let network = state.network(id);
            let network = network.ok_or_else(|| ApiError::missing("network", &id.to_string()))?;
            let mut shown = shown::network(network);
            if let Some(member) = api.daemon.membership() {
                shown["Containers"] = usage::containers(&state, network, member.node_id);
                let view = projects::view(api).await;
                projects::shape::rename_members(&view, &mut shown["Containers"]);
            }
            shown["Peers"] = usage::peers(&state, network).into();
            if is_verbose {
                let request = v1::GetNetworkRequest {
                    network: id.to_string(),
                };
                let found = api.control().get_network(request).await?.into_inner();
                shown["Services"] = usage::services(&state, found.services);
            }
            response::ok(&shown)
        }
        (NetworkMatch::OnWorker { shown, engine_id }, _) => {
            if api.daemon.engine().await == Engine::Embedded {
                return response::ok(&shown);
            }
            let (_, text) = host::call_engine(
                api,
                Method::GET,
                &format!("/networks/{engine_id}"),
                Bytes::new(),
            )
            .await?;
            let whole: Value = serde_json::from_slice(&text).unwrap_or_default();
            let mut shown = shown;
            shown["Containers"] = whole["Containers"].clone();
            let view = projects::view(api).await;
            projects::shape::rename_members(&view, &mut shown["Containers"]);
            response::ok(&shown)
        }
        (NetworkMatch::OfHost(shown), _) => match api.daemon.engine().await {
            Engine::Docker(_) => {
                let path = format!("/networks/{}?verbose={is_verbose}", id_of(&shown));
                host::pass_on(api, Method::GET, &path, Bytes::new()).await
            }
            Engine::Embedded => response::ok(&shown),
        },
        (NetworkMatch::OfCluster(id), None) => Err(ApiError::missing("network", &id.to_string())),
    }
}

/// Returns the id of a network of the host.
fn id_of(shown: &Value) -> &str {
    shown["Id"].as_str().unwrap_or_default()
}

pub(crate) async fn create(api: &Api, call: &Call) -> Outcome {
    let written: NetworkBody = call.json()?;
    let state = lookup::state(api).await?;
    if !written.is_of_cluster() {
        let taken = state.and_then(|state| state.network_named(&written.name).map(|one| one.id));
        return match taken {
            None => host::pass_on(api, Method::POST, "/networks/create", call.body.clone()).await,
            Some(_) => Err(taken_name(&written.name)),
        };
    }
    let is_ingress = |network: &Network| shown::network(network)["Ingress"] == true;
    if written.ingress
        && let Some(other) = state
            .iter()
            .flat_map(|state| state.networks())
            .find(|one| is_ingress(one))
    {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            format!("ingress network ({}) is already present", other.spec.name),
        ));
    }
    let ParsedNetwork { spec, mut warnings } = written.read()?;
    let request = v1::CreateNetworkRequest {
        spec: Some((&spec).into()),
    };
    let created = api.control().create_network(request).await?.into_inner();
    warnings.extend(created.warnings);
    let created = json!({"Id": created.id, "Warning": warnings.join("\n")});
    response::json(StatusCode::CREATED, &created)
}

fn taken_name(name: &str) -> ApiError {
    ApiError::new(
        StatusCode::CONFLICT,
        format!("network with name {name} already exists"),
    )
}

pub(crate) async fn remove(api: &Api, _call: &Call, id: &str) -> Outcome {
    let state = lookup::state(api).await?;
    let found = match find(api, state.as_deref(), id, "").await {
        // Scripts remove the network for published ports before they create one with other settings.
        Err(rejected)
            if rejected.status == StatusCode::NOT_FOUND && id == INGRESS && state.is_some() =>
        {
            return Ok(response::empty(StatusCode::NO_CONTENT));
        }
        found => found?,
    };
    match found {
        NetworkMatch::OfCluster(id) => {
            let request = v1::RemoveNetworkRequest {
                network: id.to_string(),
            };
            let removed = when_tasks_have_stopped(|| {
                let mut control = api.control();
                let request = request.clone();
                async move { control.remove_network(request).await }
            });
            removed.await?;
            Ok(response::empty(StatusCode::NO_CONTENT))
        }
        NetworkMatch::OnWorker { .. } => Err(only_managers()),
        NetworkMatch::OfHost(shown) if lookup::is_built_in(&shown) => Err(ApiError::new(
            StatusCode::FORBIDDEN,
            format!("{id} is a pre-defined network and cannot be removed"),
        )),
        NetworkMatch::OfHost(shown) => {
            let path = format!("/networks/{}", id_of(&shown));
            host::pass_on(api, Method::DELETE, &path, Bytes::new()).await
        }
    }
}

fn only_managers() -> ApiError {
    ApiError::new(
        StatusCode::SERVICE_UNAVAILABLE,
        "This node is not a swarm manager. Networks of the cluster change on managers only.",
    )
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Connection {
    #[serde(deserialize_with = "or_default")]
    container: String,
    #[serde(deserialize_with = "or_default")]
    endpoint_config: Endpoint,
}

/// A container's place in a network.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Endpoint {
    #[serde(deserialize_with = "or_default")]
    aliases: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    links: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    mac_address: String,
    #[serde(rename = "IPAMConfig", deserialize_with = "or_default")]
    ipam_config: BTreeMap<String, Value>,
    #[serde(deserialize_with = "or_default")]
    driver_opts: BTreeMap<String, String>,
    #[serde(deserialize_with = "or_default")]
    gw_priority: i64,
}

impl Endpoint {
    /// Rejects settings that would be lost. The response has no place for a warning.
    fn check(&self) -> Result<(), ApiError> {
        let is_given =
            |value: &Value| !matches!(value, Value::Null) && value != "" && *value != json!([]);
        let unknown = [
            ("a fixed address", self.ipam_config.values().any(is_given)),
            ("links", !self.links.is_empty()),
            ("a MAC address", !self.mac_address.is_empty()),
            ("options of the driver", !self.driver_opts.is_empty()),
            ("a priority of its gateway", self.gw_priority != 0),
        ];
        match unknown.iter().find(|(_, is_given)| *is_given) {
            None => Ok(()),
            Some((what, _)) => Err(ApiError::not_implemented(format!(
                "a container in a network of the cluster cannot have {what}; leave that out"
            ))),
        }
    }
}

/// Returns the aliases in the settings of a new container for a network of the cluster.
pub(crate) fn aliases_of(settings: Value) -> Result<Vec<String>, ApiError> {
    let endpoint: Option<Endpoint> = serde_json::from_value(settings)
        .map_err(|error| ApiError::malformed(format!("invalid JSON: {error}")))?;
    let endpoint = endpoint.unwrap_or_default();
    endpoint.check()?;
    Ok(endpoint.aliases)
}

pub(crate) async fn connect(api: &Api, call: &Call, id: &str) -> Outcome {
    let written: Connection = call.json()?;
    let Some(network) = place(api, id).await? else {
        return on_host(api, call, id, "connect").await;
    };
    written.endpoint_config.check()?;
    let request = v1::ConnectContainerRequest {
        network,
        container: written.container,
        aliases: written.endpoint_config.aliases,
    };
    api.local().connect_container(request).await?;
    Ok(response::empty(StatusCode::OK))
}

pub(crate) async fn disconnect(api: &Api, call: &Call, id: &str) -> Outcome {
    let written: Connection = call.json()?;
    let Some(network) = place(api, id).await? else {
        return on_host(api, call, id, "disconnect").await;
    };
    let request = v1::DisconnectContainerRequest {
        network,
        container: written.container,
    };
    api.local().disconnect_container(request).await?;
    Ok(response::empty(StatusCode::OK))
}

/// Returns the id of a network of the cluster, or nothing for one of the host. Workers do not know all
/// networks, so an unknown name is one of the cluster there.
async fn place(api: &Api, wanted: &str) -> Result<Option<String>, ApiError> {
    let state = lookup::state(api).await?;
    match find(api, state.as_deref(), wanted, "").await {
        Ok(NetworkMatch::OfCluster(id)) => Ok(Some(id.to_string())),
        Ok(NetworkMatch::OnWorker { shown, .. }) => Ok(Some(id_of(&shown).to_owned())),
        Ok(NetworkMatch::OfHost(_)) => Ok(None),
        Err(rejected) if rejected.status == StatusCode::NOT_FOUND && state.is_none() => {
            Ok(Some(wanted.to_owned()))
        }
        Err(rejected) => Err(rejected),
    }
}

async fn on_host(api: &Api, call: &Call, network: &str, change: &str) -> Outcome {
    let network =
        percent_encoding::utf8_percent_encode(network, percent_encoding::NON_ALPHANUMERIC);
    let path = format!("/networks/{network}/{change}");
    host::pass_on(api, Method::POST, &path, call.body.clone()).await
}
