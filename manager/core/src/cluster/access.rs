//! Rules of remote access: what a deployer may use ([`policy`]), and the route of the access host.

mod foreign;
pub mod policy;

use std::{collections::BTreeMap, net::Ipv4Addr};

use muster_types::{
    access::MANAGERS_SERVICE,
    assignment::{Backend, IngressService},
    id::{ServiceId, TaskId},
    route::{
        BackendProtocol, Route,
        table::{PathMatch, RouteRule, RoutedService},
    },
};

use crate::state::State;

/// Adds the route from the access host to the managers. No service shares that host, because it would get the cookies.
pub(crate) fn add_route(state: &State, routed: &mut BTreeMap<ServiceId, RoutedService>) {
    let Some(host) = &state.access().settings.host else {
        return;
    };
    for service in routed.values_mut() {
        service.rules.retain(|rule| rule.host != *host);
        // A rule without a host, from a Traefik label, must not outrank the two below.
        service
            .rules
            .iter_mut()
            .for_each(|rule| rule.priority = rule.priority.min(i64::MAX - 2));
    }
    // The port is only displayed. The ingress uses each manager's own address.
    let route = Route {
        host: host.clone(),
        port: muster_types::node::PORT_DEFAULT,
        allow: state.access().settings.allowed.clone(),
        ..Route::default()
    };
    let pages = RouteRule {
        priority: i64::MAX - 1,
        ..(&route).into()
    };
    let calls = RouteRule {
        path: "/muster.v1.".to_owned(),
        matching: PathMatch::Prefix,
        priority: i64::MAX,
        protocol: BackendProtocol::H2c,
        ..pages.clone()
    };
    routed.insert(
        MANAGERS_SERVICE,
        RoutedService {
            name: "(managers)".to_owned(),
            rules: vec![pages, calls],
            ..RoutedService::default()
        },
    );
}

#[must_use]
pub fn dashboard_url(state: &State) -> Option<String> {
    let host = state.access().settings.host.as_ref()?;
    Some(match state.routing().settings.proxy.https_port {
        443 => format!("https://{host}"),
        port => format!("https://{host}:{port}"),
    })
}

pub(crate) fn backends(state: &State) -> Option<IngressService> {
    state.access().settings.host.as_ref()?;
    let backends = state.managers().map(|node| Backend {
        task_id: TaskId::from_bits(node.id.bits()),
        node_id: node.id,
        address: Ipv4Addr::UNSPECIFIED.into(),
        node_address: node.address.clone(),
    });
    Some(IngressService {
        service_id: MANAGERS_SERVICE,
        ports: Vec::new(),
        backends: backends.collect(),
        is_primary: false,
    })
}

/// Returns whether a webhook, the log sink, a DNS zone or a backup store uses the secret. It then belongs to no stack.
#[must_use]
pub fn is_cluster_secret(state: &State, name: &str) -> bool {
    let mut stores = state.operations().stores.values();
    state.access().webhook_with(name).is_some()
        || state.access().is_sink_secret(name)
        || state.routing().dns.zone_with(name).is_some()
        || stores.any(|store| store.credentials.as_deref() == Some(name))
}
