//! Decisions about routes: which ones exist, which certificates they need, and what their requests say about canaries
//! and about the service.
//!
//! Invariant: a host and path belong to one spec, and no service publishes a port of the routes while there is a route.

pub mod canary;
pub mod certificates;
pub mod dns;
pub mod review;
mod traefik;
pub mod traffic;
pub(crate) mod transition;

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    endpoint::{PortConfig, Protocol},
    file::FileKind,
    id::ServiceId,
    problem::{Problem, ProblemCause, SubjectKind},
    route::{
        settings::RoutingSettings,
        table::{LabelRemark, Middleware, RouteRule, RoutedService},
    },
    service::{STACK_LABEL, Service, ServiceSpec},
};

use crate::{
    rejection::{ROUTES_MAX, RoutingError},
    services::sidecar_owners::SidecarOwners,
    state::State,
};

#[must_use]
pub fn has_routes(settings: &RoutingSettings, spec: &ServiceSpec) -> bool {
    !spec.endpoint.routes.is_empty() || settings.traefik_labels && spec.enables_traefik()
}

/// Checks that the service may have this spec and these ports beside the other services.
pub(crate) fn check(
    state: &State,
    id: ServiceId,
    spec: &ServiceSpec,
    ports: &[PortConfig],
) -> Result<(), RoutingError> {
    let settings = &state.routing().settings;
    if !has_routes(settings, spec) && route_port(settings, ports).is_none() {
        return Ok(());
    }
    if let Some(host) = &state.access().settings.host
        && spec.endpoint.routes.iter().any(|route| route.host == *host)
    {
        return Err(RoutingError::AccessHost(host.clone()));
    }
    let mut all: Vec<_> = state
        .services()
        .filter(|other| other.id != id)
        .map(|other| (&other.spec, &other.ports[..]))
        .collect();
    let own: BTreeSet<_> = spec
        .endpoint
        .routes
        .iter()
        .map(|route| (&route.host, &route.path))
        .collect();
    for (other, _) in &all {
        if let Some(route) = other
            .endpoint
            .routes
            .iter()
            .find(|route| own.contains(&(&route.host, &route.path)))
        {
            return Err(RoutingError::RouteTaken {
                route: route.name(),
                by: other.name.clone(),
            });
        }
    }
    all.push((spec, ports));
    if all
        .iter()
        .map(|(spec, _)| spec.endpoint.routes.len())
        .sum::<usize>()
        > ROUTES_MAX
    {
        return Err(RoutingError::TooManyRoutes);
    }
    check_ports(settings, &all)
}

pub(crate) fn check_files(state: &State, spec: &ServiceSpec) -> Result<(), RoutingError> {
    let mut files = spec.endpoint.routes.iter().flat_map(|route| route.files());
    let missing = files.find(|(kind, name)| state.file_named(*kind, name).is_none());
    missing.map_or(Ok(()), |(kind, name)| Err(missing_file(kind, name)))
}

#[must_use]
pub fn missing_file(kind: FileKind, name: &str) -> RoutingError {
    match kind {
        FileKind::Secret => RoutingError::NoSecret(name.to_owned()),
        FileKind::Config => RoutingError::NoPage(name.to_owned()),
    }
}

fn route_port(settings: &RoutingSettings, ports: &[PortConfig]) -> Option<u16> {
    ports
        .iter()
        .filter(|port| port.protocol == Protocol::Tcp)
        .map(|port| port.published)
        .find(|port| settings.proxy.ports().contains(port))
}

pub(crate) fn check_ports(
    settings: &RoutingSettings,
    services: &[(&ServiceSpec, &[PortConfig])],
) -> Result<(), RoutingError> {
    let publisher = services
        .iter()
        .find_map(|(spec, ports)| Some((spec, route_port(settings, ports)?)));
    match publisher.zip(services.iter().find(|(spec, _)| has_routes(settings, spec))) {
        Some(((publisher, port), (routed, _))) => Err(RoutingError::PortConflict {
            port,
            publisher: publisher.name.clone(),
            routed: routed.name.clone(),
        }),
        None => Ok(()),
    }
}

/// Returns the rules of each service that has some. The users in secrets are missing, because they are encrypted.
#[must_use]
pub fn services(state: &State) -> BTreeMap<ServiceId, RoutedService> {
    services_with(state, &state.routing().settings)
}

#[must_use]
pub fn services_with(
    state: &State,
    settings: &RoutingSettings,
) -> BTreeMap<ServiceId, RoutedService> {
    let is_labelled = |spec: &&ServiceSpec| settings.traefik_labels && spec.enables_traefik();
    let middlewares = labelled_middlewares(state, settings);
    let retained = transition::all_retained(state);
    let sidecar_owners = SidecarOwners::new(state);
    let mut routed = BTreeMap::new();
    for service in state.services() {
        let own = service
            .spec
            .endpoint
            .routes
            .iter()
            .filter(|route| retained.is_empty() || !retained.contains_key(&route.name()));
        let kept = retained
            .values()
            .filter(|(id, _)| *id == service.id)
            .map(|(_, route)| route);
        let mut rules: Vec<_> = own
            .chain(kept)
            .map(|route| RouteRule {
                task_ports: transition::previous_ports(state, service, route).unwrap_or_default(),
                ..route.into()
            })
            .collect();
        if is_labelled(&&service.spec) {
            rules.extend(traefik::rules(&service.spec, &middlewares, settings));
        }
        find_authenticators(&mut rules, |name| Some(state.service_named(name)?.id));
        remove_identity_headers(&mut rules);
        if !rules.is_empty() || has_routes(settings, &service.spec) {
            let name = service.spec.name.clone();
            let split = canary::split(state, service);
            routed.insert(
                service.id,
                RoutedService {
                    name,
                    rules,
                    split,
                    update: transition::guarded_update(state, &sidecar_owners, service),
                    ..RoutedService::default()
                },
            );
        }
    }
    if settings.traefik_labels {
        traefik::close_shadowed(&mut routed);
    }
    transition::add_updating_authenticators(state, &sidecar_owners, &mut routed);
    crate::cluster::access::add_route(state, &mut routed);
    routed
}

fn labelled_middlewares(state: &State, settings: &RoutingSettings) -> traefik::Middlewares {
    let specs = state.services().map(|service| &service.spec);
    traefik::Middlewares::of(specs.take_while(|_| settings.traefik_labels), |name| {
        state.service_named(name).is_some()
    })
}

fn find_authenticators(rules: &mut [RouteRule], id_of: impl Fn(&str) -> Option<ServiceId>) {
    for rule in rules {
        for middleware in &mut rule.middlewares {
            if let Middleware::ForwardAuth(auth, id) = middleware {
                *id = id_of(&auth.service);
                if id.is_none() {
                    rule.closed = Some(format!(
                        "there is no service {} for its forward authentication",
                        auth.service
                    ));
                }
            }
        }
    }
}

/// A service trusts the headers of its authentication on each of its routes, so no route may take them from a client.
fn remove_identity_headers(rules: &mut [RouteRule]) {
    let headers_of = |rule: &RouteRule| {
        let lists = rule.middlewares.iter().filter_map(|middleware| {
            let Middleware::ForwardAuth(auth, _) = middleware else {
                return None;
            };
            Some(&auth.headers)
        });
        lists.flatten().cloned().collect::<BTreeSet<_>>()
    };
    let mut all: BTreeSet<_> = rules.iter().flat_map(headers_of).collect();
    // These hold credentials that the service checks itself. The proxy sets the others.
    all.retain(|name| {
        ![
            "authorization",
            "cookie",
            "x-forwarded-for",
            "x-forwarded-host",
            "x-forwarded-port",
            "x-forwarded-proto",
            "x-real-ip",
        ]
        .contains(&name.as_str())
    });
    for rule in rules {
        let removals = (&all - &headers_of(rule))
            .into_iter()
            .map(|name| Middleware::RequestHeader(name, String::new()));
        rule.middlewares.splice(..0, removals);
    }
}

/// Returns the names of the services that routes may ask about their requests.
pub(crate) fn authenticators(state: &State) -> BTreeSet<String> {
    let routes = state
        .services()
        .flat_map(|service| &service.spec.endpoint.routes);
    let retained = transition::all_retained(state);
    let of_specs = routes
        .chain(retained.values().map(|(_, route)| route))
        .filter_map(|route| route.options.forward_auth.as_ref());
    let of_labels = labelled_middlewares(state, &state.routing().settings);
    of_specs
        .chain(of_labels.authenticators())
        .map(|auth| auth.service.clone())
        .collect()
}

/// Returns the names by which clients know the service: its routes, or its own name if it only publishes ports.
/// `routed` is its entry in the table of routes.
#[must_use]
pub fn sites(service: &Service, routed: Option<&RoutedService>) -> BTreeSet<String> {
    let rules = routed.into_iter().flat_map(|routed| &routed.rules);
    let mut sites: BTreeSet<_> = rules
        .filter(|rule| rule.port != 0)
        .map(RouteRule::name)
        .collect();
    if sites.is_empty() && !service.spec.endpoint.ports.is_empty() {
        sites.insert(service.spec.name.clone());
    }
    sites
}

/// Returns the problem of a closed rule.
#[must_use]
pub fn problem_of(state: &State, service: &str, rule: &RouteRule) -> Option<Problem> {
    let detail = rule.closed.clone()?;
    Some(of_service(
        state,
        service,
        ProblemCause::RouteClosed {
            route: rule.name(),
            detail,
        },
    ))
}

/// Returns the problem of a rule that is public although its entry point has no mapping.
pub(crate) fn exposure_of(state: &State, service: &str, rule: &RouteRule) -> Option<Problem> {
    let detail = rule.remarks.iter().find_map(|remark| match remark {
        LabelRemark::PublicEntryPoint(name) => Some(name.clone()),
        LabelRemark::IgnoredOption(_) => None,
    })?;
    Some(of_service(
        state,
        service,
        ProblemCause::RouteExposed {
            route: rule.name(),
            detail,
        },
    ))
}

pub(crate) fn of_service(state: &State, name: &str, cause: ProblemCause) -> Problem {
    let stack = state
        .service_named(name)
        .and_then(|service| service.spec.labels.get(STACK_LABEL))
        .cloned();
    Problem {
        stack,
        ..Problem::new(SubjectKind::Service, name, cause)
    }
}
