//! Decisions about routes: which ones exist, which certificates they need, and what their requests say about canaries.
//!
//! Invariant: a host and path belong to one spec, and no service publishes a port of the routes while there is a route.

pub mod canary;
pub mod certificates;
mod traefik;
pub(crate) mod transition;

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    endpoint::{ClosedPort, PortConfig, Protocol},
    file::FileKind,
    id::ServiceId,
    problem::{Problem, ProblemCause, SubjectKind},
    route::{
        settings::RoutingSettings,
        table::{RouteRule, RouteTable, RoutedService},
    },
    service::{STACK_LABEL, ServiceSpec},
};
use serde::{Deserialize, Serialize};

use crate::{problems::LeaderFacts, state::State};

/// Maximum number of routes in all specs. Their table has to fit into one message, with a certificate for each.
const ROUTES_MAX: usize = 10_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RoutingError {
    #[error(
        "the route {route} belongs to service {by}; choose another host or path, or run \
         `muster service update --route-rm '{route}' {by}`"
    )]
    RouteTaken { route: String, by: String },
    #[error(
        "service {publisher} cannot publish port {port} while the routes of service {routed} use \
         it; publish another port, or move the routes with \
         `muster cluster update --http-port PORT --https-port PORT`"
    )]
    PortConflict {
        port: u16,
        publisher: String,
        routed: String,
    },
    #[error("the cluster would have more than {ROUTES_MAX} routes; remove some, or use a wildcard")]
    TooManyRoutes,
    #[error("the added certificates take too much room; remove some with `muster cert rm`")]
    TooManyCertificates,
    #[error(
        "no certificate named {0} was added; `muster cert ls` lists the added ones with the \
         issuer own"
    )]
    NoOwnCertificate(String),
    #[error(
        "secret {secret} protects a route of service {service}; change that route first with \
         `muster service update --route-add ROUTE {service}`"
    )]
    SecretInUse { secret: String, service: String },
    #[error(
        "there is no secret {0}; create it with `htpasswd -nB USER | muster secret create {0} -`"
    )]
    NoSecret(String),
    #[error("{0} is the host of the dashboard; choose another for the route")]
    AccessHost(String),
    #[error("another change came first; repeat the command")]
    Changed,
}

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

pub(crate) fn check_secrets(state: &State, spec: &ServiceSpec) -> Result<(), RoutingError> {
    let mut names = spec
        .endpoint
        .routes
        .iter()
        .filter_map(|route| route.basic_auth.as_ref());
    let missing = names.find(|name| state.file_named(FileKind::Secret, name).is_none());
    missing.map_or(Ok(()), |name| Err(RoutingError::NoSecret(name.clone())))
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
    let settings = &state.routing().settings;
    let is_labelled = |spec: &&ServiceSpec| settings.traefik_labels && spec.enables_traefik();
    let middlewares = traefik::Middlewares::of(
        state
            .services()
            .map(|service| &service.spec)
            .filter(is_labelled)
            .map(|spec| &spec.labels),
    );
    let retained = transition::all_retained(state);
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
            rules.extend(traefik::rules(&service.spec.labels, &middlewares));
        }
        if !rules.is_empty() || has_routes(settings, &service.spec) {
            let (name, split) = (service.spec.name.clone(), canary::split(state, service));
            routed.insert(service.id, RoutedService { name, rules, split });
        }
    }
    if settings.traefik_labels {
        traefik::close_shadowed(&mut routed);
    }
    crate::access::add_route(state, &mut routed);
    routed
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

fn of_service(state: &State, name: &str, cause: ProblemCause) -> Problem {
    let stack = state
        .service_named(name)
        .and_then(|service| service.spec.labels.get(STACK_LABEL))
        .cloned();
    Problem {
        stack,
        ..Problem::new(SubjectKind::Service, name, cause)
    }
}

pub(crate) fn problems(state: &State, facts: &LeaderFacts<'_>) -> Vec<Problem> {
    let (table, mut problems): (&RouteTable, _) = (facts.routes, Vec::new());
    for service in table.services.values() {
        problems.extend(
            service
                .rules
                .iter()
                .filter_map(|rule| problem_of(state, &service.name, rule)),
        );
    }
    problems.dedup();
    problems.extend(
        certificates::statuses(state, table, facts.now)
            .into_iter()
            .filter_map(|status| status.problem),
    );
    for number in table.ports() {
        let is_it = |port: &&ClosedPort| (port.protocol, port.port) == (Protocol::Tcp, number);
        let closed = facts.closed_ports.iter().filter_map(|(node, ports)| {
            Some((
                ports.iter().find(is_it)?.clone(),
                facts.node_names.get(node)?.clone(),
            ))
        });
        let (mut ports, nodes): (Vec<_>, _) = closed.unzip();
        problems.extend(ports.pop().map(|port| {
            Problem::new(
                SubjectKind::Cluster,
                "",
                ProblemCause::RoutePortClosed { port, nodes },
            )
        }));
    }
    problems
}
