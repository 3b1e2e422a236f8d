//! Networks of the cluster and of this host together, as clients list and name them.

use std::sync::Arc;

use muster_core::state::State;
use muster_docker::network::SCOPE;
use muster_proto::metadata::NO_MANAGER_METADATA;
use muster_types::{id::NetworkId, network::Network};
use serde_json::{Value, json};

use super::{host, shown, usage};
use crate::{api::Api, error::ApiError, filters::Filters, reference};

pub(super) const FILTERS: [&str; 7] =
    ["id", "name", "label", "driver", "scope", "type", "dangling"];
const LOCAL: &str = "local";
/// Networks that every engine has.
const BUILT_IN: [&str; 3] = ["bridge", "host", "none"];

#[derive(Debug)]
pub(super) enum NetworkMatch {
    /// A network of the cluster, on a manager.
    OfCluster(NetworkId),
    /// A network of the cluster as a worker's engine has it.
    OnWorker {
        shown: Value,
        engine_id: String,
    },
    OfHost(Value),
}

/// Returns the state, or nothing on a host without a manager. Docker lists only the host's networks there.
pub(super) async fn state(api: &Api) -> Result<Option<Arc<State>>, ApiError> {
    match api.daemon.state().await {
        Ok(state) => Ok(Some(state)),
        Err(status) if status.metadata().contains_key(NO_MANAGER_METADATA) => Ok(None),
        Err(status) => Err(status.into()),
    }
}

pub(super) async fn list(api: &Api, filters: &Filters) -> Result<Vec<Value>, ApiError> {
    let wants_unused = match filters.values("dangling") {
        [] => None,
        [text] if matches!(text.as_str(), "true" | "1") => Some(true),
        [text] if matches!(text.as_str(), "false" | "0") => Some(false),
        _ => {
            return Err(ApiError::malformed(
                "invalid filter 'dangling': write true or false",
            ));
        }
    };
    if let Some(other) = filters
        .values("type")
        .iter()
        .find(|kind| !["custom", "builtin"].contains(&kind.as_str()))
    {
        return Err(ApiError::malformed(format!(
            "invalid filter 'type'={other}: write custom or builtin"
        )));
    }
    let state = state(api).await?;
    let of_cluster = state.iter().flat_map(|state| {
        let fits = |network: &&Network| {
            wants_unused.is_none_or(|unused| unused != usage::is_used(state, network))
        };
        state.networks().filter(fits).map(shown::network)
    });
    let mut found: Vec<Value> = of_cluster.collect();
    if state.is_none() || filters.passes("scope", |scope| scope == LOCAL) {
        let question = wants_unused.map_or(
            json!({}),
            |unused| json!({"dangling": [unused.to_string()]}),
        );
        match host::networks(api, &question).await {
            Ok(networks) => found.extend(networks.into_iter().filter_map(|network| {
                match host::cluster_id(&network) {
                    None => Some(network),
                    // Managers know the whole network.
                    Some(id) => state.is_none().then(|| host::as_of_cluster(network, id)),
                }
            })),
            // The cluster's networks can be used without the engine.
            Err(rejected) if state.is_some() => {
                tracing::warn!(
                    "the host's own networks are not listed: {}",
                    rejected.message
                );
            }
            Err(rejected) => return Err(rejected),
        }
    }
    found.retain(|network| passes(filters, network));
    Ok(found)
}

fn text<'a>(network: &'a Value, field: &str) -> &'a str {
    network[field].as_str().unwrap_or_default()
}

/// Returns whether every engine has this network.
pub(super) fn is_built_in(network: &Value) -> bool {
    text(network, "Scope") == LOCAL && BUILT_IN.contains(&text(network, "Name"))
}

fn passes(filters: &Filters, network: &Value) -> bool {
    let is_built_in = is_built_in(network);
    let labels = network["Labels"].as_object().into_iter().flatten();
    let labels =
        labels.map(|(key, value)| (key.clone(), value.as_str().unwrap_or_default().to_owned()));
    filters.passes("id", |part| contains(text(network, "Id"), part))
        && filters.passes("name", |part| contains(text(network, "Name"), part))
        && filters.passes("driver", |driver| text(network, "Driver") == driver)
        && filters.passes("scope", |scope| text(network, "Scope") == scope)
        && filters.passes("type", |kind| (kind == "builtin") == is_built_in)
        && filters.passes_labels("label", &labels.collect())
}

/// Returns whether the string has this part. As in regular expressions, `^` stands for the beginning, and `$`
/// for the end.
fn contains(text: &str, part: &str) -> bool {
    let (from_start, part) = match part.strip_prefix('^') {
        Some(rest) => (true, rest),
        None => (false, part),
    };
    match (from_start, part.strip_suffix('$')) {
        (true, Some(whole)) => text == whole,
        (true, None) => text.starts_with(part),
        (false, Some(end)) => text.ends_with(end),
        (false, None) => text.contains(part),
    }
}

/// Finds a network by its id, its name or the beginning of its id. `scope` is `swarm`, `local`, or empty for
/// both. Ids of Docker Engine's part in a network of the cluster lead to that network, because containers
/// show them.
pub(super) async fn find(
    api: &Api,
    state: Option<&State>,
    wanted: &str,
    scope: &str,
) -> Result<NetworkMatch, ApiError> {
    if let Some(state) = state.filter(|_| ["", SCOPE].contains(&scope)) {
        let by_id = wanted.parse().ok().and_then(|id| state.network(id));
        if let Some(network) = by_id.or_else(|| state.network_named(wanted)) {
            return Ok(NetworkMatch::OfCluster(network.id));
        }
    }
    let mut known: Vec<(String, String, NetworkMatch)> = Vec::new();
    for network in state.iter().flat_map(|state| state.networks()) {
        let name = network.spec.name.clone();
        known.push((
            network.id.to_string(),
            name,
            NetworkMatch::OfCluster(network.id),
        ));
    }
    let engine = host::networks(api, &json!({})).await;
    let engine = match engine {
        // A network of the cluster may still be meant.
        Err(_) if !known.is_empty() => Vec::new(),
        engine => engine?,
    };
    for network in engine {
        let engine_id = text(&network, "Id").to_owned();
        let Some(id) = host::cluster_id(&network) else {
            known.push((
                engine_id,
                text(&network, "Name").to_owned(),
                NetworkMatch::OfHost(network),
            ));
            continue;
        };
        if state.is_none() {
            let shown = host::as_of_cluster(network, id);
            let name = text(&shown, "Name").to_owned();
            let found = NetworkMatch::OnWorker {
                shown,
                engine_id: engine_id.clone(),
            };
            if wanted == engine_id {
                return Ok(found);
            }
            known.push((id.to_string(), name, found));
        } else if wanted == engine_id && state.is_some_and(|state| state.network(id).is_some()) {
            return Ok(NetworkMatch::OfCluster(id));
        }
    }
    known.retain(|(_, _, found)| scope.is_empty() || found.scope() == scope);
    let id = |(id, _, _): &(String, String, NetworkMatch)| id.clone();
    let place = reference::find("network", wanted, known.iter(), id, |(_, name, _)| name)?
        .0
        .clone();
    let found = known.into_iter().find(|(id, _, _)| *id == place);
    found
        .map(|(_, _, found)| found)
        .ok_or_else(|| ApiError::missing("network", wanted))
}

impl NetworkMatch {
    fn scope(&self) -> &str {
        match self {
            NetworkMatch::OfCluster(_) | NetworkMatch::OnWorker { .. } => SCOPE,
            NetworkMatch::OfHost(_) => LOCAL,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_found_by_a_part() {
        for part in [
            "",
            "sho",
            "op_d",
            "default",
            "^shop",
            "default$",
            "^shop_default$",
            "^",
            "$",
        ] {
            assert!(contains("shop_default", part), "{part}");
        }
        for part in ["x", "^default", "shop$", "^shop$", "Shop"] {
            assert!(!contains("shop_default", part), "{part}");
        }
    }
}
