//! Lists the problems of a cluster from its state and from what the leader has in memory.
//!
//! The API calls [`list`] for each request. Nothing is remembered between two calls, so a state
//! counts as a problem when the times in its rows show that it has lasted. The time of a call is
//! linear in the size of the state.

mod backups;
mod causes;
mod clients;
mod log_sink;
mod nodes;
mod observed;
mod paths;
mod routes;
mod services;
pub(crate) mod standbys;
mod step_facts;
mod writers;

use std::{collections::BTreeMap, time::Duration};

use muster_types::{
    access::TokenKind,
    endpoint::ClosedPort,
    id::{NodeId, TaskId},
    node::{Availability, Node, NodeState},
    problem::{LastBackup, Problem, ProblemCause, SubjectKind},
    route::report::{DeadPort, TaskListeners},
    service::STACK_LABEL,
    stack::{RevisionStatus, Stack},
    task::Task,
    time::Timestamp,
    volume::{ForeignWriter, VolumeCopy},
    waiting::VolumeObstacle,
};

use crate::{
    cluster::liveness::{ClusterView, Liveness},
    routing::traffic::RouteTraffic,
    services::progress::Down,
    state::{BackupSubject, State},
    volumes::{
        self,
        image_volumes::{self, FailedPin},
    },
};

pub use clients::lacks_listener;
pub use observed::unprobed;
pub use services::{START_MAX, unready};

/// Time after the start of a task in which its node reports the marker of its volume.
const MARKER_REPORT_MAX: Duration = Duration::from_mins(2);
/// A token's expiry is reported in the last quarter of its life, within these limits.
const TOKEN_NOTICE_MIN: Duration = Duration::from_hours(1);
const TOKEN_NOTICE_MAX: Duration = Duration::from_hours(7 * 24);

/// What the leader knows besides the replicated state.
#[derive(Clone, Copy, Debug)]
pub struct LeaderFacts<'a> {
    pub now: Timestamp,
    pub liveness: &'a Liveness,
    /// The managers that have a vote.
    pub voters: &'a BTreeMap<NodeId, ManagerHealth>,
    pub closed_ports: &'a BTreeMap<NodeId, Vec<ClosedPort>>,
    pub routes: &'a muster_types::route::table::RouteTable,
    pub dead_ports: &'a std::collections::BTreeSet<(TaskId, DeadPort)>,
    pub listeners: &'a BTreeMap<TaskId, TaskListeners>,
    pub route_traffic: &'a RouteTraffic,
    /// The nodes with a session whose version probes and measures.
    pub probers: &'a [NodeId],
    /// By the node and the volume that they write to.
    pub foreign_writers: &'a BTreeMap<NodeId, BTreeMap<String, ForeignWriter>>,
    /// The tasks with data in a volume without a name that their nodes have failed to keep.
    pub failed_pins: &'a BTreeMap<TaskId, FailedPin>,
    /// The volumes of which a node has former data with writes that the current data may lack.
    pub missed_writes: &'a [(NodeId, String)],
    /// The measured sizes in bytes of pinned volumes.
    pub volume_sizes: &'a BTreeMap<String, u64>,
    /// The name by which commands find each node of the state.
    pub node_names: &'a BTreeMap<NodeId, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ManagerHealth {
    Working,
    Unreachable,
    DiskFull,
}

/// Returns all problems in order of their subjects, one for each cause.
#[must_use]
pub fn list(state: &State, facts: &LeaderFacts<'_>) -> Vec<Problem> {
    // A leader forgets all leases when it takes over or regains its majority. The state knows which nodes were down.
    let is_down = |node: &&Node| match facts.liveness.of(node.id) {
        NodeState::Down => true,
        NodeState::Unknown => node.last_seen.is_some(),
        NodeState::Ready => false,
    };
    let down: Down = state.nodes().filter(is_down).map(|node| node.id).collect();
    let mut problems = nodes::problems(state, facts, &down);
    problems.extend(observed::problems(state, facts));
    problems.extend(paths::problems(state, facts));
    problems.extend(log_sink::problems(state, facts));
    problems.extend(services::problems(state, facts, &down));
    problems.retain(|problem| !is_part_of_deployment(state, problem));
    problems.extend(state.stacks().filter_map(of_stack));
    problems.extend(of_volumes(state, facts, &down));
    let view = ClusterView {
        state,
        liveness: facts.liveness,
        now: facts.now,
    };
    standbys::add(view, &mut problems);
    problems.extend(writers::problems(state));
    problems.extend(of_foreign_writers(state, facts));
    problems.extend(of_missed_writes(state, facts));
    problems.extend(of_failed_pins(state, facts));
    problems.extend(of_inaccessible_volumes(state, facts, &down));
    problems.extend(backups::problems(state, facts));
    problems.extend(crate::images::problems(state, &down));
    problems.extend(state.services().filter_map(crate::services::runs::problem));
    problems.extend(crate::cluster::notifications::problems(state));
    problems.extend(routes::problems(state, facts));
    problems.extend(clients::problems(state, facts, &down));
    problems.extend(of_tokens(state, facts.now));
    problems.extend(state.keys().stage().map(|_| {
        Problem::new(
            SubjectKind::Cluster,
            "",
            ProblemCause::KeyRotationUnfinished,
        )
    }));
    causes::relate(state, facts, &down, &mut problems);
    step_facts::add(state, facts, &mut problems);
    problems.sort_by(|one, other| one.subject.cmp(&other.subject));
    problems
}

/// A failed deployment is a problem until the next deployment or rollback.
fn of_stack(stack: &Stack) -> Option<Problem> {
    let latest = stack.latest()?;
    let revision = latest.number;
    let detail = latest.failure.as_ref()?.summary();
    let cause = match latest.status {
        RevisionStatus::Failed if stack.is_rolling_back() => {
            ProblemCause::RollbackFailed { revision, detail }
        }
        RevisionStatus::Failed => ProblemCause::DeploymentFailed { revision, detail },
        RevisionStatus::RolledBack => ProblemCause::DeploymentRolledBack { revision, detail },
        RevisionStatus::RollbackFailed => ProblemCause::RollbackFailed { revision, detail },
        RevisionStatus::Deploying
        | RevisionStatus::Deployed
        | RevisionStatus::RollingBack
        | RevisionStatus::Cancelled => return None,
    };
    Some(Problem {
        stack: Some(stack.name.clone()),
        since: Some(latest.created_at),
        ..Problem::new(SubjectKind::Stack, stack.name.clone(), cause)
    })
}

/// Returns whether the problem is the rollback of a service that its stack's latest revision reports, or has
/// superseded.
fn is_part_of_deployment(state: &State, problem: &Problem) -> bool {
    let stack = problem
        .stack
        .as_deref()
        .and_then(|stack| state.stack(stack));
    matches!(problem.cause, ProblemCause::RolledBack { .. })
        && stack.and_then(Stack::latest).is_some_and(|latest| {
            let failed = latest.failed_step().map(|failure| &failure.name);
            failed == Some(&problem.subject.name)
                || problem.since <= Some(latest.created_at)
                || stack
                    .is_some_and(|stack| has_resumed_rollback(state, stack, &problem.subject.name))
        })
}

/// Returns whether the stack's latest revision has finished a rollback of the service that had failed before. A resumed
/// rollout begins anew, without its failures.
fn has_resumed_rollback(state: &State, stack: &Stack, service: &str) -> bool {
    let [.., before, _latest] = stack.revisions.as_slice() else {
        return false;
    };
    let rollout = state
        .service_named(service)
        .and_then(|service| service.rollout.as_ref());
    before.status == RevisionStatus::RollbackFailed
        && rollout.is_some_and(|rollout| rollout.failures.is_empty())
}

fn of_volumes(state: &State, facts: &LeaderFacts<'_>, down: &Down) -> Vec<Problem> {
    let mut users = volumes::users(state);
    for volume in state.volumes().pinned() {
        users.entry(volume.name.as_str().into()).or_default();
    }
    let problems = users.iter().filter_map(|(name, users)| {
        let pinned = state.volumes().get(name);
        let constrained = || volumes::constrained::excluding_all(state, down, name, users);
        let (cause, since) = match volumes::obstacle(state, down, facts.node_names, name, users)? {
            VolumeObstacle::Node { node, .. } => {
                let id = pinned.and_then(|volume| volume.node);
                let host = id.and_then(|id| state.node(id));
                let is_drained =
                    host.is_some_and(|host| host.spec.availability == Availability::Drain);
                // This is planned maintenance.
                if is_drained && !users.tasks.iter().any(|task| task.is_active()) {
                    return None;
                }
                let since = host.and_then(|host| nodes::down_since(host, facts));
                (
                    ProblemCause::VolumeNodeDown {
                        node,
                        constrained: constrained(),
                    },
                    since,
                )
            }
            VolumeObstacle::NodeRemoved { node } => (
                ProblemCause::VolumeNodeRemoved {
                    node,
                    constrained: constrained(),
                },
                None,
            ),
            VolumeObstacle::Missing { node } => (ProblemCause::VolumeMissing { node }, None),
            VolumeObstacle::Superseded { node } => (ProblemCause::VolumeSuperseded { node }, None),
            VolumeObstacle::Copies { nodes } => (ProblemCause::VolumeConflict { nodes }, None),
            VolumeObstacle::Unreported { nodes } => {
                (ProblemCause::VolumeUnconfirmed { nodes }, None)
            }
            // These are obstacles of a task, not of the volume.
            VolumeObstacle::Split { .. }
            | VolumeObstacle::Writer { .. }
            | VolumeObstacle::OfOriginal
            | VolumeObstacle::Held
            | VolumeObstacle::Unconfirmed => return None,
        };
        let services = users
            .services
            .iter()
            .filter_map(|name| state.service_named(name));
        let mut labels = pinned
            .map(|volume| &volume.labels)
            .into_iter()
            .chain(services.map(|service| &service.spec.labels));
        Some(Problem {
            stack: labels.find_map(|labels| labels.get(STACK_LABEL)).cloned(),
            since,
            backup: last_backup(state, name, &cause),
            ..Problem::new(SubjectKind::Volume, name.to_string(), cause)
        })
    });
    problems.collect()
}

fn last_backup(state: &State, volume: &str, cause: &ProblemCause) -> LastBackup {
    let operations = state.operations();
    let is_state_older = matches!(
        cause,
        ProblemCause::VolumeSuperseded { .. } | ProblemCause::VolumeUnconfirmed { .. }
    );
    let may_have_others = operations
        .stores
        .values()
        .any(|store| is_state_older || store.is_inherited);
    let record = operations.record(&BackupSubject::Volume(volume.to_owned()));
    match record.and_then(|record| record.success.as_ref()) {
        _ if may_have_others => LastBackup::Unknown,
        Some((at, store)) if operations.stores.contains_key(store) => {
            let settings = state
                .volumes()
                .get(volume)
                .and_then(|volume| volume.backup.as_ref());
            if settings.is_some_and(|settings| settings.policy.lacks_restore_command()) {
                LastBackup::DumpWithoutCommand(*at)
            } else {
                LastBackup::At(*at)
            }
        }
        // A change of the store's URL clears the record's success.
        None if record
            .is_none_or(|record| record.attempt.is_none() && record.maintained_at.is_none())
            && !operations
                .stores
                .values()
                .any(|store| store.is_read_only && store.successor.is_none()) =>
        {
            LastBackup::None
        }
        Some(_) | None => LastBackup::Unknown,
    }
}

/// The problem outlasts the expiry, because its end would read as a repair.
fn of_tokens(state: &State, now: Timestamp) -> impl Iterator<Item = Problem> {
    state.access().tokens.values().filter_map(move |token| {
        let expires_at = token
            .expires_at
            .filter(|_| token.kind == TokenKind::Token)?;
        let notice =
            (expires_at.since(token.created_at) / 4).clamp(TOKEN_NOTICE_MIN, TOKEN_NOTICE_MAX);
        let expired_before_upgrade =
            expires_at <= now && token.created_by.is_none() && token.used_at.is_none();
        (expires_at.since(now) <= notice && !expired_before_upgrade).then(|| {
            Problem::new(
                SubjectKind::Cluster,
                "",
                ProblemCause::TokenExpires {
                    token: token.name.clone(),
                    expires_at,
                },
            )
        })
    })
}

/// The data is deleted with the task, so the problem lasts as long as that task runs without a volume.
fn of_failed_pins(state: &State, facts: &LeaderFacts<'_>) -> Vec<Problem> {
    let problems = facts.failed_pins.iter().filter_map(|(id, failed_pin)| {
        let service = state.service(state.task(*id)?.service_id)?;
        let task = image_volumes::only_task(state, service).filter(|task| task.id == *id)?;
        let cause = ProblemCause::DataNotKept {
            node: facts.node_name(task.node_id?),
            detail: format!("{} ({})", failed_pin.targets.join(", "), failed_pin.error),
        };
        Some(Problem {
            stack: service.spec.labels.get(STACK_LABEL).cloned(),
            ..Problem::new(SubjectKind::Service, service.spec.name.clone(), cause)
        })
    });
    problems.collect()
}

fn of_missed_writes(state: &State, facts: &LeaderFacts<'_>) -> Vec<Problem> {
    let problems = facts.missed_writes.iter().filter_map(|(node, name)| {
        let volume = state.volumes().get(name)?;
        let lost = state.standbys().lost_period_on(name, *node);
        let cause = ProblemCause::VolumeMissedWrites {
            node: facts.node_name(*node),
            lost_from: lost.map(|lost| lost.from),
            lost_until: lost.map(|lost| lost.until),
        };
        Some(Problem {
            stack: volume.labels.get(STACK_LABEL).cloned(),
            ..Problem::new(SubjectKind::Volume, name.clone(), cause)
        })
    });
    problems.collect()
}

/// A task waits for such a writer, or runs beside one that has started later.
fn of_foreign_writers(state: &State, facts: &LeaderFacts<'_>) -> Vec<Problem> {
    let all = facts
        .foreign_writers
        .iter()
        .flat_map(|(node, writers)| writers.iter().map(move |one| (*node, one)));
    let problems = all.filter_map(|(node, (name, writer))| {
        let volume = state
            .volumes()
            .get(name)
            .filter(|volume| volume.node == Some(node))?;
        state.tasks_of_node(node).find(|task| {
            !task.status.state.is_final()
                && !state
                    .service(task.service_id)
                    .is_some_and(|service| service.spec.shares_data())
                && volumes::of_task(state, task)
                    .any(|one| one.name == *name && one.mount.is_exclusive())
        })?;
        let node = facts.node_name(node);
        let cause = if *writer == ForeignWriter::Unknown {
            ProblemCause::VolumeWritersUnknown { node }
        } else {
            ProblemCause::VolumeForeignWriter {
                node,
                detail: writer.name().to_owned(),
                process_id: writer.process_id(),
            }
        };
        Some(Problem {
            stack: volume.labels.get(STACK_LABEL).cloned(),
            ..Problem::new(SubjectKind::Volume, name.clone(), cause)
        })
    });
    problems.collect()
}

/// Without its marker, nothing shows that a volume was replaced or superseded.
fn of_inaccessible_volumes(state: &State, facts: &LeaderFacts<'_>, down: &Down) -> Vec<Problem> {
    let known = state.volumes();
    let problems = known.pinned().filter_map(|volume| {
        let node = volume.node.filter(|node| !down.contains(node))?;
        let copy = known.copy(&volume.name, node)?;
        // The node marks a volume before it starts a task that has got it.
        let has_claimed = |task: &Task| {
            task.fence.0 >= volume.since.0
                && task
                    .status
                    .running_at
                    .is_some_and(|at| at + MARKER_REPORT_MAX <= facts.now)
                && volumes::pinned_at(state, task).any(|(own, _)| own.id == volume.id)
        };
        let is_inaccessible = matches!(copy, VolumeCopy::Unreadable | VolumeCopy::Unmarked)
            && !known.is_missing(volume)
            && state.tasks_of_node(node).any(has_claimed);
        let node = is_inaccessible.then(|| facts.node_name(node))?;
        Some(Problem {
            stack: volume.labels.get(STACK_LABEL).cloned(),
            ..Problem::new(
                SubjectKind::Volume,
                volume.name.clone(),
                ProblemCause::VolumeInaccessible { node },
            )
        })
    });
    problems.collect()
}

impl LeaderFacts<'_> {
    fn node_name(&self, node: NodeId) -> String {
        let name = self.node_names.get(&node);
        name.map_or_else(|| node.to_string(), Clone::clone)
    }
}
