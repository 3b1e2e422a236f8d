//! Problems that clients have although the tasks are ready: errors of a route, and refused connections.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use muster_types::{
    endpoint::Protocol,
    id::NodeId,
    problem::{Problem, ProblemCause},
    route::{report::RouteReport, table::RouteRule},
    service::Service,
    stack::{self, RevisionCause, RevisionStatus, Stack},
    task::Task,
    time::Timestamp,
};

use super::LeaderFacts;
use crate::{
    routing::{of_service, sites},
    services::progress::{Down, task::is_serving},
    stacks::dependencies::Dependencies,
    state::State,
};

/// Time for which an update is the likely cause of a problem.
const UPDATE_SUSPECTED: Duration = Duration::from_hours(24);

pub(super) fn problems(state: &State, facts: &LeaderFacts<'_>, down: &Down) -> Vec<Problem> {
    let mut problems = failing_routes(state, facts, down);
    problems.extend(
        state
            .services()
            .filter_map(|service| refused_ports(state, facts, down, service)),
    );
    problems
}

fn failing_routes(state: &State, facts: &LeaderFacts<'_>, down: &Down) -> Vec<Problem> {
    let dependencies = LazyCell::new(|| Dependencies::of(state));
    let mut problems = Vec::new();
    for (id, routed) in &facts.routes.services {
        let Some(service) = state.service(*id).filter(|service| is_wanted(service)) else {
            continue;
        };
        let routes: BTreeSet<String> = routed.rules.iter().map(RouteRule::name).collect();
        let counts_from =
            LazyCell::new(|| last_change(state, &dependencies, service, down, facts.now));
        for route in routes {
            // Most routes end here, without a visit to their tasks.
            if !facts.route_traffic.has(&route) {
                continue;
            }
            let Some(tally) = facts.route_traffic.failure(&route, *counts_from, facts.now) else {
                continue;
            };
            let cause = ProblemCause::RouteFailing {
                route: route.clone(),
                errors: tally.errors.min(tally.responses),
                requests: tally.responses,
            };
            problems.push(Problem {
                impaired: vec![route],
                ..of_service(state, &service.spec.name, cause)
            });
        }
    }
    problems
}

/// Whoever stops a service knows what its clients get.
pub(super) fn is_wanted(service: &Service) -> bool {
    !service.is_dormant() && service.spec.mode.replicas() != Some(0)
}

pub(super) fn needs_stopped_service(state: &State, service: &Service) -> bool {
    let needed = Dependencies::of(state).needs(&service.spec.name);
    needed
        .into_iter()
        .filter_map(|name| state.service_named(name))
        .any(|other| !is_wanted(other))
}

/// Returns the time of the last event that may have repaired the service: a deployment of its stack, or the update or
/// the return of the service or of one that it needs.
fn last_change(
    state: &State,
    dependencies: &Dependencies<'_>,
    service: &Service,
    down: &Down,
    now: Timestamp,
) -> Timestamp {
    let needed = dependencies
        .needs(&service.spec.name)
        .into_iter()
        .filter_map(|name| state.service_named(name));
    let mut changes = Vec::new();
    for service in needed.chain([service]) {
        changes.push(service.updated_at);
        let serving = state
            .tasks_of_service(service.id)
            .filter(|task| is_serving(task, down));
        changes.extend(serving.filter_map(|task| task.status.running_at).min());
    }
    changes.extend(
        stack_of(state, service)
            .and_then(Stack::latest)
            .map(|latest| latest.created_at),
    );
    changes
        .into_iter()
        .filter(|at| *at <= now)
        .max()
        .unwrap_or(Timestamp::EPOCH)
}

fn stack_of<'a>(state: &'a State, service: &Service) -> Option<&'a Stack> {
    state.stack(stack::owner(&service.spec.labels)?)
}

/// Returns whether a rollback would undo a recent update: that of the stack, or of a service without one.
pub(super) fn is_after_update(state: &State, service: &Service, now: Timestamp) -> bool {
    if stack::owner(&service.spec.labels).is_some() {
        let revisions = stack_of(state, service).map(|stack| stack.revisions.split_last());
        return revisions.flatten().is_some_and(|(latest, earlier)| {
            latest.cause == RevisionCause::Deploy
                && latest.status == RevisionStatus::Deployed
                && now.since(latest.created_at) < UPDATE_SUSPECTED
                && earlier
                    .iter()
                    .any(|revision| revision.status == RevisionStatus::Deployed)
        });
    }
    let has_changed = service.previous.as_ref().is_some_and(|previous| {
        previous.template_version != service.template_version
            || previous.spec.endpoint != service.spec.endpoint
    });
    let is_rollback = service
        .rollout
        .as_ref()
        .is_some_and(|rollout| rollout.state.is_rollback());
    has_changed && !is_rollback && now.since(service.updated_at) < UPDATE_SUSPECTED
}

fn tcp_targets(service: &Service) -> BTreeSet<u16> {
    let ports = service.spec.endpoint.ports.iter();
    let tcp_ports = ports.filter(|port| port.protocol == Protocol::Tcp);
    tcp_ports.map(|port| port.target).collect()
}

/// Returns whether no task is known to listen at a published TCP port, although the nodes would report that.
///
/// A command waits for the end of this. Unlike the problem, it holds from the start of a task.
#[must_use]
pub fn lacks_listener(
    state: &State,
    service: &Service,
    reports: &BTreeMap<NodeId, Arc<RouteReport>>,
) -> bool {
    let targets = tcp_targets(service);
    if targets.is_empty() || service.run.is_some() || service.spec.mode.is_job() {
        return false;
    }
    let mut has_tasks = false;
    for task in state.tasks_of_service(service.id) {
        let Some(node) = task.node_id.filter(|_| task.is_active()) else {
            continue;
        };
        let listens = reports
            .get(&node)
            .and_then(|report| report.listeners.get(&task.id))
            .is_some_and(|listeners| !listeners.open.is_disjoint(&targets));
        if listens || !reports_listeners(state, node, task) {
            return false;
        }
        has_tasks = true;
    }
    has_tasks
}

fn reports_listeners(state: &State, node: NodeId, task: &Task) -> bool {
    let lacks_address = task.status.is_ready() && task.status.address.is_none();
    let description = state.node(node).and_then(|node| node.description.as_ref());
    !lacks_address
        && description.is_some_and(|host| !host.is_simulated() && !host.is_previous_release())
}

/// A task of which nothing is known may listen.
fn refused_ports(
    state: &State,
    facts: &LeaderFacts<'_>,
    down: &Down,
    service: &Service,
) -> Option<Problem> {
    let ports = &service.spec.endpoint.ports;
    let targets = tcp_targets(service);
    if targets.is_empty() || service.run.is_some() {
        return None;
    }
    let refuses = |task: &&Task| {
        let listeners = facts.listeners.get(&task.id);
        listeners
            .is_some_and(|own| own.open.is_disjoint(&targets) && !own.closed.is_disjoint(&targets))
    };
    let serving: Vec<&Task> = state
        .tasks_of_service(service.id)
        .filter(|task| is_serving(task, down))
        .collect();
    if !serving.iter().all(refuses) {
        return None;
    }
    let task = serving.first()?;
    let cause = ProblemCause::PortRefused {
        detail: format!(
            "in {}, {}",
            task.name(),
            facts.listeners.get(&task.id)?.fault(&targets)
        ),
    };
    // Its routes and its UDP ports may work.
    let name = &service.spec.name;
    let routed = facts
        .routes
        .services
        .get(&service.id)
        .map(|routed| &**routed);
    let is_offline = sites(service, routed).contains(name)
        && ports.iter().all(|port| port.protocol == Protocol::Tcp);
    Some(Problem {
        offline: is_offline.then(|| name.clone()).into_iter().collect(),
        ..of_service(state, name, cause)
    })
}
