//! Problems of routes and their certificates.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    endpoint::{ClosedPort, Protocol},
    id::TaskId,
    problem::{Problem, ProblemCause, SubjectKind},
    route::{
        report::RoutedPort,
        table::{RouteRule, RouteTable},
    },
};

use super::LeaderFacts;
use crate::{
    routing::{certificates, dns, exposure_of, of_service, problem_of},
    state::State,
};

pub(super) fn problems(state: &State, facts: &LeaderFacts<'_>) -> Vec<Problem> {
    let table: &RouteTable = facts.routes;
    let mut problems = Vec::new();
    for service in table.services.values() {
        problems.extend(service.rules.iter().filter_map(|rule| {
            problem_of(state, &service.name, rule)
                .or_else(|| exposure_of(state, &service.name, rule))
        }));
    }
    problems.dedup();
    let dead = facts.dead_ports.iter().filter_map(|(task, port)| {
        let task = state
            .task(*task)
            .filter(|task| crate::services::predicates::serving(task).is_some())?;
        Some(((task.service_id, port.port()), (task, port)))
    });
    let dead: BTreeMap<_, _> = dead.into_iter().collect();
    let by_task: BTreeSet<_> = facts
        .dead_ports
        .iter()
        .map(|(task, dead)| (*task, dead.port()))
        .collect();
    let are_all_dead = |service, port_of: &dyn Fn(TaskId) -> RoutedPort| {
        let serving = state
            .tasks_of_service(service)
            .filter(|task| crate::services::predicates::serving(task).is_some());
        serving
            .map(|task| by_task.contains(&(task.id, port_of(task.id))))
            .min()
            == Some(true)
    };
    for (id, service) in table.services.iter().filter(|_| !dead.is_empty()) {
        let cause = service.rules.iter().find_map(|rule| {
            let own = dead
                .iter()
                .find(|((of, port), (task, _))| of == id && *port == rule.port_of(task.id));
            let of_auth = || {
                rule.authenticators()
                    .find_map(|(id, port)| dead.get_key_value(&(id, RoutedPort::Plain(port))))
            };
            let (_, (task, port)) = own.or_else(of_auth)?;
            let detail = format!("{} in {}", port.fault(), task.name());
            Some(ProblemCause::RouteRefused {
                route: rule.name(),
                detail,
            })
        });
        let is_offline = |rule: &&RouteRule| {
            are_all_dead(*id, &|task| rule.port_of(task))
                || rule
                    .authenticators()
                    .any(|(id, port)| are_all_dead(id, &|_| RoutedPort::Plain(port)))
        };
        problems.extend(cause.map(|cause| {
            Problem {
                offline: service
                    .rules
                    .iter()
                    .filter(is_offline)
                    .map(RouteRule::name)
                    .collect(),
                ..of_service(state, &service.name, cause)
            }
        }));
    }
    problems.extend(
        certificates::statuses(state, table, facts.now)
            .into_iter()
            .filter_map(|status| status.problem.filter(|_| !status.is_optional)),
    );
    problems.extend(
        state
            .routing()
            .dns
            .zones
            .values()
            .filter_map(dns::zone_problem),
    );
    problems
        .extend(dns::active(state).flat_map(|(name, row)| dns::problems_of(name, row, facts.now)));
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
