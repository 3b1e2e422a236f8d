//! Keeps the table readable and safe for version 0.2: for a node that has missed an upgrade, and for the previous
//! ingress process, which serves its open connections. A rule that they would serve wrongly is closed for them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{GuardedUpdate, Middleware, RouteRule, RoutedService, TrafficSplit};

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct WireService {
    name: String,
    rules: Vec<RouteRule>,
    split: Option<TrafficSplit>,
    /// Replace the rules at these positions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    whole_rules: Vec<(usize, RouteRule)>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    error_pages: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    update: Option<GuardedUpdate>,
}

fn reduce(rule: &mut RouteRule) {
    let mut is_closed = rule.forward.task_tls;
    rule.middlewares.retain(|middleware| match middleware {
        Middleware::RedirectToHttps { .. }
        | Middleware::Redirect(_)
        | Middleware::Allow(_)
        | Middleware::BasicAuth { .. }
        | Middleware::StripPrefix(_)
        | Middleware::RequestHeader(..)
        | Middleware::ResponseHeader(..) => true,
        Middleware::Compress => false,
        Middleware::ForwardAuth(..)
        | Middleware::RedirectPaths(_)
        | Middleware::Rewrite(_)
        | Middleware::RedirectRegex { .. }
        | Middleware::RewriteRegex(_)
        | Middleware::MaxBody(_) => {
            is_closed = true;
            false
        }
    });
    if is_closed {
        rule.closed = Some("it needs a newer version of muster".to_owned());
    }
}

impl From<RoutedService> for WireService {
    fn from(service: RoutedService) -> Self {
        let RoutedService {
            name,
            rules: whole,
            split,
            error_pages,
            update,
        } = service;
        let mut rules = whole.clone();
        rules.iter_mut().for_each(reduce);
        let whole_rules = whole
            .into_iter()
            .enumerate()
            .filter(|(position, rule)| *rule != rules[*position])
            .collect();
        Self {
            name,
            rules,
            split,
            whole_rules,
            error_pages,
            update,
        }
    }
}

impl From<WireService> for RoutedService {
    fn from(wire: WireService) -> Self {
        let WireService {
            name,
            mut rules,
            split,
            whole_rules,
            error_pages,
            update,
        } = wire;
        for (position, whole) in whole_rules {
            if let Some(rule) = rules.get_mut(position) {
                *rule = whole;
            }
        }
        Self {
            name,
            rules,
            split,
            error_pages,
            update,
        }
    }
}
