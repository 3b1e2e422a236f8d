//! Sums up the nodes' reports on whether the tasks of a route listen.

use std::{collections::BTreeMap, sync::Arc};

use muster_core::state::State;
use muster_proto::v1;
use muster_types::{
    id::{NodeId, TaskId},
    problem::{Problem, ProblemCause, SubjectKind},
    route::{report::RouteReport, table::RouteRule},
};

/// Returns only the fields about tasks.
pub(super) fn describe(
    state: &State,
    reports: &BTreeMap<NodeId, Option<Arc<RouteReport>>>,
    (service, rule): (&str, &RouteRule),
    ready: impl Iterator<Item = (TaskId, NodeId)>,
) -> v1::RouteInfo {
    let (mut ready_tasks, mut unchecked, mut dead) = (0, 0, None);
    for (task, node) in ready {
        let (port, report) = (
            (task, rule.port_of(task)),
            reports.get(&node).and_then(Option::as_ref),
        );
        if report.is_some_and(|report| report.dead_ports.contains(&port)) {
            dead = Some(port.1);
            continue;
        }
        let is_real = state
            .node(node)
            .and_then(|node| node.description.as_ref())
            .is_some_and(|host| !host.is_simulated());
        let open = report.and_then(|report| report.open_ports.as_ref());
        ready_tasks += 1;
        unchecked += u32::from(is_real && open.is_some_and(|open| !open.contains(&port)));
    }
    let refusal = dead.filter(|_| ready_tasks == 0).map(|port| {
        Problem::new(
            SubjectKind::Service,
            service,
            ProblemCause::RouteRefused {
                route: rule.name(),
                detail: port.fault(),
            },
        )
    });
    v1::RouteInfo {
        ready_tasks,
        is_unchecked: rule.port != 0
            && rule.closed.is_none()
            && unchecked > 0
            && unchecked == ready_tasks,
        refusal: refusal.as_ref().map(Into::into),
        ..v1::RouteInfo::default()
    }
}
