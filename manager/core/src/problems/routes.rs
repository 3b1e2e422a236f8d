//! Problems of routes and their certificates.

use std::collections::BTreeMap;

use muster_types::{
    endpoint::{ClosedPort, Protocol},
    problem::{Problem, ProblemCause, SubjectKind},
    route::table::RouteTable,
};

use super::LeaderFacts;
use crate::{
    routing::{certificates, exposure_of, of_service, problem_of},
    state::State,
};

pub(super) fn problems(state: &State, facts: &LeaderFacts<'_>) -> Vec<Problem> {
    let (table, mut problems): (&RouteTable, _) = (facts.routes, Vec::new());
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
            .filter(|task| crate::rows::serving(task).is_some())?;
        Some(((task.service_id, *port), task.slot))
    });
    problems.extend(
        BTreeMap::from_iter(dead)
            .into_iter()
            .filter_map(|((id, port), slot)| {
                let service = table.services.get(&id)?;
                let route = service.rules.iter().find(|rule| rule.port == port)?.name();
                let detail = format!("nothing listens at port {port} in {}.{slot}", service.name);
                Some(of_service(
                    state,
                    &service.name,
                    ProblemCause::RouteRefused { route, detail },
                ))
            }),
    );
    problems.extend(
        certificates::statuses(state, table, facts.now)
            .into_iter()
            .filter_map(|status| status.problem.filter(|_| !status.is_optional)),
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
