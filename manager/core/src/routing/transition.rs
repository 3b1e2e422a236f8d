//! Keeps routes working while the tasks lag behind their specs. Everything here is derived from the previous spec.

use std::collections::BTreeMap;

use muster_types::{
    id::{ServiceId, TaskId},
    route::{
        Route,
        table::{GuardedUpdate, RoutedService},
    },
    service::{Service, ServiceSpec},
    stack::{StepState, owner},
    task::Task,
    task_state::TaskState,
    version::TemplateVersion,
};

use crate::{
    services::{predicates, sidecar_owners::SidecarOwners},
    state::State,
};

/// Returns the route of the spec with the same host and path.
pub(crate) fn counterpart<'a>(spec: &'a ServiceSpec, route: &Route) -> Option<&'a Route> {
    spec.endpoint
        .routes
        .iter()
        .find(|other| (&other.host, &other.path) == (&route.host, &route.path))
}

pub(super) fn guarded_update(
    state: &State,
    sidecar_owners: &SidecarOwners<'_>,
    service: &Service,
) -> Option<GuardedUpdate> {
    service
        .rollout
        .as_ref()
        .filter(|rollout| rollout.state.may_roll_back() && service.previous.is_some())?;
    if sidecar_owners.contains(service) {
        return None;
    }
    let exempt = state.tasks_of_service(service.id).filter(|task| {
        task.template_version != service.template_version && task.status.state < TaskState::Running
    });
    Some(GuardedUpdate {
        exempt: exempt.map(|task| task.id).collect(),
    })
}

/// An authentication service needs no route of its own to take routes offline.
pub(super) fn add_updating_authenticators(
    state: &State,
    sidecar_owners: &SidecarOwners<'_>,
    routed: &mut BTreeMap<ServiceId, RoutedService>,
) {
    let asked = routed
        .values()
        .flat_map(RoutedService::authenticators)
        .filter_map(|(id, _)| state.service(id));
    let asked: BTreeMap<_, _> = asked.map(|service| (service.id, service)).collect();
    for (service, update) in asked
        .into_values()
        .filter_map(|service| Some((service, guarded_update(state, sidecar_owners, service)?)))
    {
        routed.entry(service.id).or_insert_with(|| RoutedService {
            name: service.spec.name.clone(),
            update: Some(update),
            ..RoutedService::default()
        });
    }
}

fn ready_tasks<'a>(
    state: &'a State,
    service: &Service,
    version: TemplateVersion,
) -> impl Iterator<Item = &'a Task> {
    state
        .tasks_of_service(service.id)
        .filter(move |task| task.template_version == version && predicates::serving(task).is_some())
}

/// Returns the tasks that listen at the route's previous port, because one update has changed both port and template.
pub(super) fn previous_ports(
    state: &State,
    service: &Service,
    route: &Route,
) -> Option<BTreeMap<TaskId, u16>> {
    let previous = service
        .previous
        .as_ref()
        .filter(|previous| previous.template_version != service.template_version)?;
    let mut tasks = ready_tasks(state, service, previous.template_version).peekable();
    tasks.peek()?;
    let port = counterpart(&previous.spec, route)?.port;
    (port != route.port && port != 0).then(|| tasks.map(|task| (task.id, port)).collect())
}

/// Returns a function that gives a route of `from` the port at which the tasks of `to` listen, as far as the routes of
/// both show it.
fn port_mapping(from: &ServiceSpec, to: &ServiceSpec) -> impl Fn(&Route) -> Route + use<> {
    let forwarding = |route: &&Route| route.port != 0;
    let by_name: BTreeMap<_, _> = to
        .endpoint
        .routes
        .iter()
        .filter(forwarding)
        .map(|route| (route.name(), route.port))
        .collect();
    let by_port: BTreeMap<_, _> = from
        .endpoint
        .routes
        .iter()
        .filter_map(|route| Some((route.port, *by_name.get(&route.name())?)))
        .collect();
    move |route| {
        let port = by_name
            .get(&route.name())
            .or(by_port.get(&route.port))
            .filter(|_| route.port != 0);
        Route {
            port: *port.unwrap_or(&route.port),
            ..route.clone()
        }
    }
}

/// Returns the routes that the service gives up in a running deployment, and serves until their new service is ready.
/// Their requests would otherwise get 404, or take a shorter path that has no password.
pub(crate) fn retained_routes<'a>(
    state: &'a State,
    service: &'a Service,
) -> impl Iterator<Item = Route> {
    let retained = || {
        let previous = service
            .previous
            .as_ref()
            .filter(|previous| !previous.spec.endpoint.routes.is_empty())?;
        let stack = state
            .stack(owner(&service.spec.labels)?)
            .filter(|stack| stack.is_active())?;
        stack
            .latest()
            .filter(|revision| revision.version < service.version)?;
        let target = stack.target()?;
        let has_taken = move |name: &str, route: &Route| {
            let is_done = || {
                stack
                    .deployment
                    .steps
                    .iter()
                    .any(|step| step.name == name && step.state == StepState::Done)
            };
            state.service_named(name).is_some_and(|next| {
                counterpart(&next.spec, route).is_some()
                    && (ready_tasks(state, next, next.template_version)
                        .next()
                        .is_some()
                        || is_done())
            })
        };
        let is_awaited = move |route: &&Route| {
            counterpart(&service.spec, route).is_none()
                && target.services.iter().any(|(name, next)| {
                    counterpart(&next.spec, route).is_some() && !has_taken(name, route)
                })
        };
        Some(
            previous
                .spec
                .endpoint
                .routes
                .iter()
                .filter(is_awaited)
                .map(port_mapping(&previous.spec, &service.spec)),
        )
    };
    retained().into_iter().flatten()
}

/// Returns the retained routes of all services by name. A service without a ready task yields to any other.
pub(super) fn all_retained(state: &State) -> BTreeMap<String, (ServiceId, Route)> {
    let mut retained = BTreeMap::new();
    for service in state.services() {
        for route in retained_routes(state, service) {
            let is_free = || {
                !retained.contains_key(&route.name())
                    && state
                        .services()
                        .all(|other| counterpart(&other.spec, &route).is_none())
            };
            if state
                .tasks_of_service(service.id)
                .any(|task| predicates::serving(task).is_some())
                || is_free()
            {
                retained.insert(route.name(), (service.id, route));
            }
        }
    }
    retained
}

/// Applies an edit of the routes during a rollout to the spec that a rollback restores, so a route that was protected
/// meanwhile does not open again. The tasks of that spec keep their ports.
pub(crate) fn carry_edit(before: &ServiceSpec, after: &ServiceSpec, previous: &mut ServiceSpec) {
    let is_edited = |route: &Route| counterpart(before, route) != counterpart(after, route);
    let edited = after
        .endpoint
        .routes
        .iter()
        .filter(|route| is_edited(route));
    let edited: Vec<_> = edited.map(port_mapping(after, previous)).collect();
    previous.endpoint.routes.retain(|route| !is_edited(route));
    previous.endpoint.routes.extend(edited);
}
