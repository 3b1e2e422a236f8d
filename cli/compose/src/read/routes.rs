//! `x-muster.routes` and `x-muster.canary` of a service.

use std::collections::BTreeMap;

use muster_types::{
    canary::CanaryAnalysis,
    file::FileKind,
    home::SPREAD_LABEL,
    parse,
    route::options,
    service::{MAY_STOP_LABEL, REPLICAS_MAX, ServiceSpec},
};

use super::{DeclaredObjects, fields::FieldReader, keys};
use crate::{finding::Findings, stack::Stack, yaml::Node};

pub(super) fn read(
    service: &FieldReader<'_>,
    known: &DeclaredObjects,
    spec: &mut ServiceSpec,
    findings: &mut Findings,
) {
    let Some(extension) = service.below("x-muster", keys::SERVICE_MUSTER, findings) else {
        return;
    };
    super::runs::read(service, &extension, spec, findings);
    super::members::read(&extension, spec, findings);
    if let Some(may_stop) = extension.truth("may_stop", findings) {
        spec.labels
            .insert(MAY_STOP_LABEL.to_owned(), may_stop.to_string());
    }
    if let Some(spread) = extension.truth("spread", findings) {
        spec.labels
            .insert(SPREAD_LABEL.to_owned(), spread.to_string());
    }
    let path = extension.path("routes");
    for node in extension.list("routes", findings) {
        let Some(text) = node
            .as_text()
            .map(str::to_owned)
            .or_else(|| long_form(node, &path, findings))
        else {
            continue;
        };
        match parse::route(&text) {
            Ok(mut route) => {
                for (kind, key) in [
                    (FileKind::Secret, &mut route.basic_auth),
                    (FileKind::Config, &mut route.options.error_page),
                ] {
                    let Some(key) = key else { continue };
                    match known.files.get(&(kind, key.clone())) {
                        Some(name) => key.clone_from(name),
                        None => {
                            let text = format!(
                                "there is no {kind} {key}; add it below {kind}s: at the top level"
                            );
                            findings.error(node.at, &path, text);
                        }
                    }
                }
                spec.endpoint.routes.push(route);
            }
            Err(error) => findings.error(node.at, &path, error.to_string()),
        }
    }
    if let Some(canary) = extension.below("canary", keys::CANARY, findings) {
        let default = CanaryAnalysis::default();
        let analysis = CanaryAnalysis {
            weight: canary
                .parse("weight", parse::percent, findings)
                .unwrap_or(default.weight),
            max_errors: canary
                .parse("max_errors", parse::percent, findings)
                .unwrap_or(default.max_errors),
            max_slowdown: canary
                .parse("max_slowdown", parse::percent, findings)
                .unwrap_or(default.max_slowdown),
            duration: canary
                .duration("duration", findings)
                .unwrap_or(default.duration),
        };
        spec.update.canary = canary
            .whole("replicas", REPLICAS_MAX, findings)
            .unwrap_or(1);
        spec.update.analysis =
            (spec.update.canary > 0 && analysis.weight.0 > 0).then_some(analysis);
    }
}

/// Returns a mapping in the form of the flag.
fn long_form(node: &Node, path: &str, findings: &mut Findings) -> Option<String> {
    let fields = FieldReader::open(node, path.to_owned(), keys::ROUTE, findings)?;
    let mut parts = Vec::new();
    for (key, _) in keys::ROUTE {
        let mut values = match *key {
            "allow" | "auth_headers" if node.text_of(key).is_none() => fields.words(key, findings),
            "request_headers" | "response_headers" | "redirect_paths" | "rewrites" => fields
                .pairs(key, findings)
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .collect(),
            "strip_path" | "sticky" | "compress" | "hsts" => fields
                .truth(key, findings)
                .map(|is_on| is_on.to_string())
                .into_iter()
                .collect::<Vec<_>>(),
            _ => fields
                .text(key, findings)
                .map(str::to_owned)
                .into_iter()
                .collect::<Vec<_>>(),
        };
        // The parser rejects an empty value, which must not open the route to everybody.
        if values.is_empty()
            && matches!(*key, "allow" | "basic_auth" | "forward_auth" | "max_body")
            && node.as_map()?.contains_key(*key)
        {
            values.push(String::new());
        }
        let option = match *key {
            "request_headers" => "request-header",
            "response_headers" => "response-header",
            "auth_headers" => "auth-header",
            "redirect_paths" => "redirect-path",
            "rewrites" => "rewrite",
            same => same,
        };
        parts.extend(values.iter().map(|value| options::field(option, value)));
    }
    Some(parts.join(","))
}

/// Replaces the keys in `forward_auth` by the names of their services. Any other value is a name in the cluster.
pub(super) fn name_authenticators(stack: &mut Stack) {
    let names: BTreeMap<_, _> = stack
        .services
        .iter()
        .map(|(key, service)| (key.clone(), service.spec.name.clone()))
        .collect();
    let routes = stack
        .services
        .values_mut()
        .flat_map(|service| &mut service.spec.endpoint.routes);
    for auth in routes.filter_map(|route| route.options.forward_auth.as_mut()) {
        if let Some(name) = names.get(&auth.service) {
            auth.service.clone_from(name);
        }
    }
}

/// Reports the routes that two services have.
pub(super) fn conflicts(stack: &Stack, findings: &mut Findings) {
    let mut holders = BTreeMap::new();
    for (name, service) in &stack.services {
        for route in &service.spec.endpoint.routes {
            if let Some(other) = holders
                .insert(route.name(), name)
                .filter(|other| *other != name)
            {
                let text = format!(
                    "service {other} has the route {} too; give one of them another host or path",
                    route.name()
                );
                findings.error(
                    service.at,
                    &format!("services.{name}.x-muster.routes"),
                    text,
                );
            }
        }
    }
}
