//! Finds out which problem follows from which, and which sites suffer from each.
//!
//! A link needs evidence in the rows. Problems that only coincide stay apart, because a wrong link hides a fault.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_types::{
    id::NodeId,
    problem::{Problem, ProblemCause as Cause, SubjectKind},
    service::Service,
    task::Task,
    waiting::{FilterFailure, WaitingOn},
};

use super::{LeaderFacts, ManagerHealth};
use crate::{
    routing,
    services::progress::{Down, FAILURES_MAX, task::is_serving},
    stacks::dependencies::Dependencies,
    state::State,
};

/// A task of a crash loop that has run for less than this has not brought its service back.
const RECOVERY_MIN: Duration = Duration::from_secs(5);

struct CauseFinder<'a> {
    state: &'a State,
    facts: &'a LeaderFacts<'a>,
    /// The problem of each subject from which others can follow.
    roots: BTreeMap<(SubjectKind, &'a str), &'a Problem>,
}

pub(super) fn relate(
    state: &State,
    facts: &LeaderFacts<'_>,
    down: &Down,
    problems: &mut Vec<Problem>,
) {
    let roots = problems
        .iter()
        .filter(|problem| has_effects(&problem.cause));
    let roots = roots
        .map(|problem| {
            (
                (problem.subject.kind, problem.subject.name.as_str()),
                problem,
            )
        })
        .collect();
    let finder = CauseFinder {
        state,
        facts,
        roots,
    };
    // Links lead from tasks to a rollout or a volume, and on to a stack or a node, so they form no circle.
    let root_of = |problem| {
        std::iter::successors(finder.cause_of(problem), |cause| finder.cause_of(cause)).last()
    };
    let causes: Vec<_> = problems
        .iter()
        .map(|problem| root_of(problem).map(Problem::id))
        .collect();
    let dependencies = LazyCell::new(|| Dependencies::of(state));
    for (problem, cause) in problems.iter_mut().zip(causes) {
        problem.caused_by = cause;
        if let Cause::RouteClosed { route, .. } = &problem.cause {
            problem.offline.push(route.clone());
        } else if let Some(service) = offline_service(state, facts, down, problem) {
            let own = sites_of(facts, service);
            if own.is_empty() {
                problem.offline.push(service.spec.name.clone());
            }
            problem.offline.extend(own);
            let dependents = dependencies.dependents(&service.spec.name).into_iter();
            let dependents = dependents
                .filter_map(|name| state.service_named(name))
                .filter(|dependent| super::clients::is_wanted(dependent));
            problem
                .impaired
                .extend(dependents.flat_map(|dependent| sites_of(facts, dependent)));
        }
    }
    relate_failing_routes(problems);
}

fn sites_of(facts: &LeaderFacts<'_>, service: &Service) -> BTreeSet<String> {
    let routed = facts.routes.services.get(&service.id);
    routing::sites(service, routed.map(|routed| &**routed))
}

/// The errors of a route that is offline are no news. Those of a route whose dependency is offline follow from that.
fn relate_failing_routes(problems: &mut Vec<Problem>) {
    let offline: BTreeSet<String> = problems
        .iter()
        .flat_map(|problem| problem.offline.clone())
        .collect();
    problems.retain(|problem| !matches!(&problem.cause, Cause::RouteFailing { route, .. } if offline.contains(route)));
    let mut incidents = BTreeMap::new();
    for problem in problems
        .iter()
        .filter(|problem| !problem.offline.is_empty())
    {
        for site in &problem.impaired {
            incidents.insert(
                site.clone(),
                problem.caused_by.clone().unwrap_or_else(|| problem.id()),
            );
        }
    }
    for problem in problems {
        if let Cause::RouteFailing { route, .. } = &problem.cause
            && let Some(incident) = incidents.get(route.as_str())
        {
            problem.caused_by = Some(incident.clone());
        }
    }
}

fn has_effects(cause: &Cause) -> bool {
    stops_tasks(cause)
        || matches!(
            cause,
            Cause::ManagerUnreachable
                | Cause::ManagerDiskFull
                | Cause::DeploymentFailed { .. }
                | Cause::RollbackFailed { .. }
                | Cause::RolloutFailed { .. }
                | Cause::VolumeNodeDown { .. }
                | Cause::VolumeNodeRemoved { .. }
                | Cause::VolumeMissing { .. }
                | Cause::VolumeSuperseded { .. }
                | Cause::VolumeUnconfirmed { .. }
                | Cause::VolumeConflict { .. }
        )
}

fn stops_tasks(cause: &Cause) -> bool {
    cause.is_node_down()
        || matches!(
            cause,
            Cause::EngineUnavailable { .. }
                | Cause::DiskFailed {
                    stops_node: true,
                    ..
                }
        )
}

impl<'a> CauseFinder<'a> {
    fn root(&self, kind: SubjectKind, name: &str) -> Option<&'a Problem> {
        self.roots.get(&(kind, name)).copied()
    }

    fn of_node(&self, node: NodeId) -> Option<&'a Problem> {
        self.root(SubjectKind::Node, self.facts.node_names.get(&node)?)
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "most problems follow from no other"
    )]
    fn cause_of(&self, problem: &Problem) -> Option<&'a Problem> {
        let name = &problem.subject.name;
        match &problem.cause {
            Cause::QuorumAtRisk { .. } => {
                let mut failed = self
                    .facts
                    .voters
                    .iter()
                    .filter(|(_, health)| **health != ManagerHealth::Working);
                failed.find_map(|(node, _)| self.of_node(*node))
            }
            Cause::VolumeNodeDown { .. }
            | Cause::RootRotationBlocked { .. }
            | Cause::StandbyBehind { .. }
            | Cause::FailoverPending { .. }
            | Cause::FailoverBlocked { .. } => {
                let mut of_nodes = problem
                    .cause
                    .affected()
                    .iter()
                    .filter_map(|node| self.root(SubjectKind::Node, node));
                of_nodes.find(|root| root.cause.is_node_down())
            }
            Cause::BackupOverdue { .. } | Cause::BackupFailed { .. } => self
                .root(SubjectKind::Volume, name)
                .filter(|root| root.since <= problem.since),
            Cause::ImageUnavailable { .. } => {
                let digest = crate::images::kept_for(
                    self.state,
                    &self.state.service_named(name)?.spec.task,
                )?;
                let image = self
                    .state
                    .images()
                    .iter()
                    .find(|image| image.digest == digest)?;
                image.holders.iter().find_map(|node| self.of_node(*node))
            }
            Cause::TasksUnplaced { .. } | Cause::ServiceOffline { .. } => {
                let mut tasks = self
                    .state
                    .tasks_of_service(self.state.service_named(name)?.id);
                tasks
                    .find_map(|task| self.of_waiting(task))
                    .or_else(|| self.of_release(problem))
            }
            Cause::RolloutFailed { .. } | Cause::JobFailed { .. } => self.of_deployment(problem),
            cause if cause.is_of_tasks() => self.of_release(problem),
            _ => None,
        }
    }

    fn of_waiting(&self, task: &Task) -> Option<&'a Problem> {
        let lost =
            |node: Option<NodeId>| self.of_node(node?).filter(|root| stops_tasks(&root.cause));
        match &task.waiting {
            _ if !task.is_active() => None,
            Some(WaitingOn::Volume { name, .. }) => self
                .root(SubjectKind::Volume, name)
                .or_else(|| lost(self.state.volumes().get(name)?.node)),
            Some(WaitingOn::NoSuitableNode { rejections, .. }) => {
                rejections.iter().find(|(_, why)| {
                    matches!(
                        why,
                        FilterFailure::NodeDown | FilterFailure::EngineUnavailable(_)
                    )
                })?;
                // The same template has fitted there.
                let slot = self.state.tasks_of_slot(task.service_id, task.slot);
                slot.filter(|other| other.template_version == task.template_version)
                    .find_map(|other| lost(other.node_id))
            }
            Some(_) | None => lost(task.node_id),
        }
    }

    fn of_release(&self, problem: &Problem) -> Option<&'a Problem> {
        let service = self.state.service_named(&problem.subject.name)?;
        let names = problem.cause.affected();
        // Tasks of the version before fail for a reason of their own.
        let names: BTreeSet<_> = names.iter().collect();
        self.state.tasks_of_service(service.id).find(|task| {
            task.template_version == service.template_version
                && (names.is_empty() || names.contains(&task.name()))
        })?;
        self.root(SubjectKind::Service, &problem.subject.name)
            .or_else(|| self.of_deployment(problem))
    }

    fn of_deployment(&self, problem: &Problem) -> Option<&'a Problem> {
        let stack = problem.stack.as_deref()?;
        let failure = self.state.stack(stack)?.latest()?.failed_step()?;
        self.root(SubjectKind::Stack, stack)
            .filter(|_| failure.name == problem.subject.name)
    }
}

/// Returns the subject of the problem, if that is a service which it leaves without a task for its clients.
fn offline_service<'a>(
    state: &'a State,
    facts: &LeaderFacts<'_>,
    down: &Down,
    problem: &Problem,
) -> Option<&'a Service> {
    let Problem { subject, cause, .. } = problem;
    let is_server =
        |service: &&Service| subject.kind == SubjectKind::Service && service.run.is_none();
    let service = state.service_named(&subject.name).filter(is_server)?;
    let serves = |task: &Task| {
        let has_lasted = task
            .status
            .running_at
            .is_some_and(|at| facts.now.since(at) >= RECOVERY_MIN);
        is_serving(task, down) && (has_lasted || task.restarts.failures < FAILURES_MAX)
    };
    let lacks_tasks = cause.is_of_tasks() || matches!(cause, Cause::NoEligibleNode { .. });
    let is_offline = matches!(cause, Cause::ServiceOffline { .. } | Cause::NoPrimary)
        || lacks_tasks && !state.tasks_of_service(service.id).any(serves);
    is_offline.then_some(service)
}
