//! The list of containers: those of the engine, and those of other nodes in this node's networks.
//!
//! The engine applies the filters whose subject the conversion leaves alone. The others apply to the converted list.

use std::{cmp::Reverse, collections::BTreeMap};

use http::Request;
use hyper::body::Incoming;
use muster_types::project_containers::ProjectView;
use regex_lite::Regex;
use serde_json::Value;

use super::{engine_reference, redirect, rewrite, shape};
use crate::{api::Api, call::Call, engine, error::ApiError, filters::Filters, response::Outcome};

const FILTERS: &[&str] = &[
    "ancestor",
    "annotation",
    "before",
    "exited",
    "expose",
    "health",
    "id",
    "is-task",
    "isolation",
    "label",
    "name",
    "network",
    "publish",
    "since",
    "status",
    "volume",
];
const AFTER_CONVERSION: [&str; 6] = ["expose", "health", "label", "name", "network", "publish"];
/// Filters that no container of another node passes.
const ONLY_LOCAL: [&str; 5] = ["annotation", "before", "exited", "since", "volume"];
const HEALTH: [&str; 4] = ["starting", "healthy", "unhealthy", "none"];

pub(super) async fn list(api: &Api, call: &Call, mut request: Request<Incoming>) -> Outcome {
    let filters = Filters::of(call, FILTERS)?;
    let mut states = filters.values("health").iter();
    if let Some(other) = states.find(|value| !HEALTH.contains(&value.as_str())) {
        return Err(ApiError::malformed(format!(
            "invalid filter 'health={other}'; write one of {}",
            HEALTH.join(", ")
        )));
    }
    let limit = match call.value("limit").unwrap_or_default() {
        "" | "0" | "-1" => None,
        _ => Some(call.number::<usize>("limit")?),
    };
    let view = super::view(api).await;
    let query = engine_query(api, &view, call, &filters, limit.is_some()).await?;
    let onward = redirect(&mut request, &["json"], &query)?;
    let response = engine::handle(api, onward, request).await?;
    rewrite(response, |shown| {
        if let Value::Array(containers) = shown {
            convert(&view, &filters, containers);
            containers.truncate(limit.unwrap_or(usize::MAX));
        }
    })
    .await
}

async fn engine_query(
    api: &Api,
    view: &ProjectView,
    call: &Call,
    filters: &Filters,
    has_limit: bool,
) -> Result<String, ApiError> {
    let mut of_engine: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for name in FILTERS {
        for value in filters.values(name) {
            let value = match *name {
                "before" | "since" => engine_reference(api, view, value).await?,
                _ if AFTER_CONVERSION.contains(name) => continue,
                _ => value.clone(),
            };
            of_engine.entry(*name).or_default().push(value);
        }
    }
    let mut parts = Vec::new();
    if call.flag("all") || has_limit {
        parts.push("all=1".to_owned());
    }
    if call.flag("size") {
        parts.push("size=1".to_owned());
    }
    if !of_engine.is_empty() {
        // String keys and lists of strings always serialize.
        let json = serde_json::to_string(&of_engine).unwrap_or_default();
        let json: String = form_urlencoded::byte_serialize(json.as_bytes()).collect();
        parts.push(format!("filters={json}"));
    }
    Ok(parts.join("&"))
}

/// Converts the engine's list, adds the containers of other nodes, and applies the remaining filters.
pub(super) fn convert(view: &ProjectView, filters: &Filters, containers: &mut Vec<Value>) {
    for shown in containers.iter_mut() {
        shape::convert_listed(view, shown);
    }
    for (task, container) in &view.containers {
        let Some(remote) = &container.remote else {
            continue;
        };
        let shown = shape::listed_remote(view, *task, container, remote);
        // Several nodes can share an engine.
        let is_listed = containers.iter().any(|other| other["Id"] == shown["Id"]);
        if !is_listed && passes_as_remote(filters, &shown) {
            containers.push(shown);
        }
    }
    // Docker also matches nothing with an invalid pattern.
    let names: Vec<Regex> = filters
        .values("name")
        .iter()
        .filter_map(|pattern| Regex::new(pattern).ok())
        .collect();
    let has_name_filter = !filters.values("name").is_empty();
    containers.retain(|shown| {
        let is_named = !has_name_filter || names.iter().any(|pattern| has_name(shown, pattern));
        is_named && passes(filters, shown)
    });
    containers.sort_by_key(|shown| Reverse(shown["Created"].as_u64()));
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Applies the filters that the engine applies to its own containers.
fn passes_as_remote(filters: &Filters, shown: &Value) -> bool {
    let image = text(&shown["Image"]);
    let is_of_image = |wanted: &str| {
        let rest = image.strip_prefix(wanted);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with([':', '@']))
    };
    ONLY_LOCAL
        .iter()
        .all(|name| filters.values(name).is_empty())
        && filters.passes("id", |id| text(&shown["Id"]).starts_with(id))
        && filters.passes("status", |status| status == "running")
        && filters.passes("ancestor", is_of_image)
        && filters.passes("isolation", |wanted| wanted == "default")
        && filters.passes_flag("is-task", true)
}

/// A task is also found by its name in the engine, such as `shop_web.1.<task id>`.
fn has_name(shown: &Value, pattern: &Regex) -> bool {
    let names = shown["Names"].as_array().into_iter().flatten();
    let of_task = shown["Labels"]["com.docker.swarm.task.name"].as_str();
    names.map(text).chain(of_task).any(|name| {
        let name = name.trim_start_matches('/');
        pattern.is_match(name) || pattern.is_match(&format!("/{name}"))
    })
}

fn passes(filters: &Filters, shown: &Value) -> bool {
    filters.passes_labels("label", &shape::strings(&shown["Labels"]))
        && filters.passes("network", |wanted| is_in_network(shown, wanted))
        && filters.passes("health", |wanted| health(shown) == wanted)
        && filters.passes("expose", |wanted| has_port(shown, "PrivatePort", wanted))
        && filters.passes("publish", |wanted| has_port(shown, "PublicPort", wanted))
}

fn is_in_network(shown: &Value, wanted: &str) -> bool {
    let networks = shown["NetworkSettings"]["Networks"].as_object();
    networks.into_iter().flatten().any(|(name, endpoint)| {
        let has_id = !wanted.is_empty() && text(&endpoint["NetworkID"]).starts_with(wanted);
        name == wanted || has_id
    })
}

/// Lists before version 1.52 of the API have the health only at the end of the status.
fn health(shown: &Value) -> &str {
    if let Some(health) = shown["Health"]["Status"].as_str() {
        return health;
    }
    let status = text(&shown["Status"]).trim_end_matches(')');
    let last_word = status.rsplit([' ', '(']).next();
    last_word
        .filter(|word| HEALTH.contains(word))
        .unwrap_or("none")
}

/// `wanted` is a filter like `80`, `53/udp` or `8000-8080/tcp`.
fn has_port(shown: &Value, field: &str, wanted: &str) -> bool {
    let (range, protocol) = wanted.split_once('/').unwrap_or((wanted, "tcp"));
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    let (Ok(first), Ok(last)) = (first.parse::<u64>(), last.parse::<u64>()) else {
        return false;
    };
    shown["Ports"].as_array().into_iter().flatten().any(|port| {
        let number = port[field].as_u64();
        port["Type"] == protocol && number.is_some_and(|number| (first..=last).contains(&number))
    })
}
