//! Sums up the nodes' reports on whether the tasks of a route listen.

use std::{collections::BTreeMap, sync::Arc};

use muster_core::{assign, state::State};
use muster_proto::v1;
use muster_types::{
    id::{ServiceId, TaskId},
    problem::{Problem, ProblemCause, SubjectKind},
    route::{
        report::{DeadPort, RouteReport, RoutedPort},
        table::RouteRule,
    },
};

use crate::{dispatcher::sessions::Sessions, leases::Leases};

/// A task with the report of its node, or `None` if that checks no ports.
type ReportedTask = (TaskId, Option<Arc<RouteReport>>);

/// The ready tasks of each service.
pub(crate) struct RouteListeners(BTreeMap<ServiceId, Vec<ReportedTask>>);

#[derive(Default)]
struct PortTally {
    /// Tasks whose port is not known to be dead.
    ready: u32,
    unchecked: u32,
    dead: Option<DeadPort>,
}

pub(super) struct RouteCheck {
    ready_tasks: u32,
    is_unchecked: bool,
    /// A task has responded, and so has one of each authentication service.
    pub(super) works: bool,
    /// Why none of the ready tasks serves the route.
    pub(super) refusal: Option<String>,
}

impl RouteListeners {
    pub(crate) fn of(leases: &Leases, sessions: &Sessions, state: &State) -> Self {
        let down = leases.down_now();
        let reports = sessions.route_reports();
        let report_of = |node| {
            state
                .node(node)?
                .description
                .as_ref()
                .filter(|host| !host.is_simulated())?;
            Some(reports.get(&node).cloned().unwrap_or_default())
        };
        let services = assign::ingress(state, &down).into_iter().map(|service| {
            let up = service
                .backends
                .iter()
                .filter(|backend| !down.contains(&backend.node_id));
            (
                service.service_id,
                up.map(|backend| (backend.task_id, report_of(backend.node_id)))
                    .collect(),
            )
        });
        Self(services.collect())
    }

    fn tally(&self, service: ServiceId, port_of: impl Fn(TaskId) -> RoutedPort) -> PortTally {
        let mut tally = PortTally::default();
        for (task, report) in self.0.get(&service).into_iter().flatten() {
            let port = (*task, port_of(*task));
            let mut dead = report.iter().flat_map(|report| &report.dead_ports);
            if let Some((_, dead)) = dead.find(|(of, dead)| (*of, dead.port()) == port) {
                tally.dead = Some(*dead);
            } else {
                tally.ready += 1;
                tally.unchecked += u32::from(
                    report
                        .iter()
                        .any(|report| !report.open_ports.contains(&port)),
                );
            }
        }
        tally
    }

    pub(super) fn check(&self, id: ServiceId, rule: &RouteRule) -> RouteCheck {
        let own = self.tally(id, |task| rule.port_of(task));
        let mut check = RouteCheck {
            ready_tasks: own.ready,
            is_unchecked: false,
            works: rule.closed.is_none(),
            refusal: None,
        };
        let asked = rule.authenticators().map(|(id, port)| {
            (
                self.tally(id, |_| RoutedPort::Plain(port)),
                " of its authentication service",
            )
        });
        for (tally, whose) in asked
            .chain(rule.reaches_tasks().then_some((own, "")))
            .filter(|_| rule.closed.is_none())
        {
            check.is_unchecked |= tally.ready > 0 && tally.unchecked == tally.ready;
            check.works &= tally.ready > tally.unchecked;
            if let (0, Some(port)) = (tally.ready, tally.dead) {
                check.refusal = Some(port.fault() + whose);
            }
        }
        check
    }

    /// Returns only the fields about tasks.
    pub(crate) fn describe(&self, id: ServiceId, name: &str, rule: &RouteRule) -> v1::RouteInfo {
        let check = self.check(id, rule);
        let cause = check.refusal.map(|detail| ProblemCause::RouteRefused {
            route: rule.name(),
            detail,
        });
        v1::RouteInfo {
            ready_tasks: check.ready_tasks,
            is_unchecked: check.is_unchecked,
            refusal: cause.map(|cause| (&Problem::new(SubjectKind::Service, name, cause)).into()),
            ..v1::RouteInfo::default()
        }
    }
}
