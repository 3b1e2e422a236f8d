//! Problems of routes and their certificates.

use muster_types::{
    endpoint::{ClosedPort, Protocol},
    problem::{Problem, ProblemCause, SubjectKind},
    route::table::RouteTable,
};

use super::LeaderFacts;
use crate::{
    routing::{certificates, problem_of},
    state::State,
};

pub(super) fn problems(state: &State, facts: &LeaderFacts<'_>) -> Vec<Problem> {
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
