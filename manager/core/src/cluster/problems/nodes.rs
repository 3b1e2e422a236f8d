//! Problems of the nodes, and of the cluster that they form.

use std::time::Duration;

use muster_types::{
    node::{Availability, EngineHealth, Node, NodeState},
    problem::{Problem, ProblemCause, SubjectKind},
    progress::ProgressState,
    show,
    time::Timestamp,
};

use super::{LeaderFacts, ManagerHealth};
use crate::{
    cluster::{drain::DrainJudge, liveness::NodeRejection},
    plan::stall::{self, StallCause},
    services::progress::{BLOCKED_MAX, Down},
    state::State,
};

pub(super) fn problems(state: &State, facts: &LeaderFacts<'_>, down: &Down) -> Vec<Problem> {
    let of_cluster = quorum(facts)
        .into_iter()
        .chain(root_rotation(state, facts, down));
    let mut problems: Vec<Problem> = of_cluster
        .map(|cause| Problem::new(SubjectKind::Cluster, "", cause))
        .collect();
    let needs_networks = state
        .services()
        .any(|service| !service.spec.task.networks.is_empty());
    for node in state.nodes() {
        let problem = |cause| Problem::new(SubjectKind::Node, facts.node_name(node.id), cause);
        // A drained node is in maintenance, where its host and its engine may be off.
        let is_drained = node.spec.availability == Availability::Drain;
        if down.contains(&node.id) && !is_drained {
            // Everything else that is known about the node is outdated, or follows from this.
            problems.push(Problem {
                since: down_since(node, facts),
                ..problem(why_down(node, facts))
            });
            continue;
        }
        if facts.liveness.of(node.id) == NodeState::Unknown && !is_drained {
            problems.push(problem(ProblemCause::NodeUnknown));
        }
        let causes = manager(node, facts)
            .into_iter()
            .chain(certificate(node, facts.now));
        problems.extend(causes.map(problem));
        if is_drained {
            problems.extend(drain(state, down, node, facts.now).map(problem));
        } else if !facts.liveness.shutting_down().contains(&node.id) {
            let causes = described(node, facts, needs_networks)
                .into_iter()
                .chain(failed_disks(node, facts))
                .chain(stalled_tasks(state, node, facts))
                .chain(unchecked_task(state, node, facts));
            problems.extend(causes.map(problem));
        }
    }
    problems.extend(differing_clocks(facts));
    problems
}

fn why_down(node: &Node, facts: &LeaderFacts<'_>) -> ProblemCause {
    let Some(rejection) = facts.liveness.clocks.rejection(node.id) else {
        return ProblemCause::NodeDown;
    };
    match rejection {
        NodeRejection::RejectsLeader => ProblemCause::ClockRejected {
            detail: "by its clock, the leader's certificate has expired or is not valid yet"
                .to_owned(),
        },
        NodeRejection::NotYetValid => ProblemCause::ClockRejected {
            detail: "by the leader's clock, its certificate is not valid yet".to_owned(),
        },
        NodeRejection::LongExpired { expires_at } => ProblemCause::CertificateExpired {
            expires_at: *expires_at,
        },
        NodeRejection::Session(message) => ProblemCause::SessionRejected {
            detail: message.clone(),
        },
    }
}

fn differing_clocks(facts: &LeaderFacts<'_>) -> Vec<Problem> {
    let Some((reference, differing)) = facts.liveness.differing_clocks() else {
        return Vec::new();
    };
    let mut problems = Vec::new();
    for (node, lead_seconds) in differing {
        let direction = if lead_seconds > 0 {
            "ahead of"
        } else {
            "behind"
        };
        let cause = ProblemCause::ClockDiffers {
            node: facts.node_name(reference),
            detail: format!("{} {direction}", rounded(lead_seconds.unsigned_abs())),
        };
        problems.push(Problem::new(
            SubjectKind::Node,
            facts.node_name(node),
            cause,
        ));
    }
    problems
}

fn rounded(seconds: u64) -> String {
    let (unit_seconds, unit) = match seconds {
        0..7_200 => (60, "minute"),
        7_200..172_800 => (3_600, "hour"),
        _ => (86_400, "day"),
    };
    let count = seconds.saturating_add(unit_seconds / 2) / unit_seconds;
    show::counted(usize::try_from(count).unwrap_or(usize::MAX), unit)
}

pub(super) fn down_since(node: &Node, facts: &LeaderFacts<'_>) -> Option<Timestamp> {
    node.last_seen.or(facts.liveness.down_since(node.id))
}

/// Reports a lost reserve. A cluster of one or two managers never had one, by its operator's choice.
fn quorum(facts: &LeaderFacts<'_>) -> Option<ProblemCause> {
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let working = facts
        .voters
        .values()
        .filter(|health| **health == ManagerHealth::Working);
    let working = count(working.count());
    let managers = count(facts.voters.len());
    (working < managers && working == managers / 2 + 1)
        .then_some(ProblemCause::QuorumAtRisk { working, managers })
}

fn root_rotation(state: &State, facts: &LeaderFacts<'_>, down: &Down) -> Option<ProblemCause> {
    let rotating = state
        .authority()
        .filter(|authority| authority.previous.is_some())?;
    let nodes: Vec<String> = state
        .nodes()
        .filter(|node| down.contains(&node.id) && !node.has_shown(rotating.root.digest))
        .map(|node| facts.node_name(node.id))
        .collect();
    (!nodes.is_empty()).then_some(ProblemCause::RootRotationBlocked { nodes })
}

fn manager(node: &Node, facts: &LeaderFacts<'_>) -> Option<ProblemCause> {
    match facts.voters.get(&node.id)? {
        ManagerHealth::Working => None,
        ManagerHealth::Unreachable => Some(ProblemCause::ManagerUnreachable),
        ManagerHealth::DiskFull => Some(ProblemCause::ManagerDiskFull),
    }
}

/// Nodes renew a certificate before 60 % of its life are over, so it is overdue at 75 %. The time of
/// issue is not stored, and the cluster's validity may have changed since. The node's last change is
/// never earlier than the issue, so counting from there reports no certificate too early.
fn certificate(node: &Node, now: Timestamp) -> Option<ProblemCause> {
    let expires_at = node.certificate.as_ref()?.expires_at;
    let is_overdue = expires_at.since(now) <= expires_at.since(node.updated_at) / 4;
    is_overdue.then_some(ProblemCause::CertificateNotRenewed { expires_at })
}

fn drain(state: &State, down: &Down, node: &Node, now: Timestamp) -> Option<ProblemCause> {
    let (_, remaining) = DrainJudge::new(node.id).progress(state, down, Duration::ZERO);
    let detail = remaining.first()?.reason.clone();
    let is_stuck = remaining
        .iter()
        .all(|task| task.state == ProgressState::Stuck);
    (is_stuck && now.since(node.updated_at) >= BLOCKED_MAX).then(|| ProblemCause::DrainStuck {
        tasks: remaining.into_iter().map(|task| task.name).collect(),
        detail,
    })
}

fn is_stopped_by_disk(node: &Node, facts: &LeaderFacts<'_>) -> bool {
    let observation = facts.liveness.observation(node.id);
    observation.is_some_and(|observed| observed.failed_disks.iter().any(|disk| disk.stops_node))
}

fn failed_disks(node: &Node, facts: &LeaderFacts<'_>) -> Vec<ProblemCause> {
    let observation = facts.liveness.observation(node.id);
    let disks = observation
        .iter()
        .flat_map(|observed| &observed.failed_disks);
    disks
        .map(|disk| ProblemCause::DiskFailed {
            detail: disk.to_string(),
            volumes: disk.volumes.clone(),
            stops_node: disk.stops_node,
        })
        .collect()
}

/// Reports a node that claims to work, and does not get on with a task. A task that was given up counts until the node
/// confirms its stop.
fn stalled_tasks(state: &State, node: &Node, facts: &LeaderFacts<'_>) -> Option<ProblemCause> {
    let task = state.tasks_of_node(node.id).find(|task| {
        stall::find(state, facts.liveness, task)
            .is_some_and(|(cause, due)| cause != StallCause::NodeUnable && due <= facts.now)
    })?;
    Some(ProblemCause::NodeDegraded {
        detail: format!("it makes no progress with task {}", task.name()),
    })
}

/// Reports a running task whose health is unknown, although its engine responds.
fn unchecked_task(state: &State, node: &Node, facts: &LeaderFacts<'_>) -> Option<ProblemCause> {
    if node.description.as_ref()?.engine_health != EngineHealth::Ok {
        return None;
    }
    let stalled = &facts.liveness.observation(node.id)?.stalled_tasks;
    let mut tasks = stalled.iter().filter_map(|id| state.task(*id));
    let task = tasks.find(|task| task.is_active() && task.status.running_at.is_some())?;
    Some(ProblemCause::NodeDegraded {
        detail: format!(
            "its engine cannot run the health check of task {}, which may have reached its limit of \
             memory or processes",
            task.name()
        ),
    })
}

/// Returns the problems that the node's agent has reported.
fn described(node: &Node, facts: &LeaderFacts<'_>, needs_networks: bool) -> Vec<ProblemCause> {
    let Some(description) = &node.description else {
        return Vec::new();
    };
    let mut causes = Vec::new();
    match description.engine_health.clone() {
        EngineHealth::Ok => {}
        // The problem of that disk has the cause and the way out.
        EngineHealth::Unavailable(_) if is_stopped_by_disk(node, facts) => {}
        EngineHealth::Unavailable(detail) => {
            causes.push(ProblemCause::EngineUnavailable { detail })
        }
    }
    if needs_networks && let Some(detail) = description.networking.unavailable.clone() {
        causes.push(ProblemCause::NetworksUnavailable { detail });
    }
    // A description also lists the closed ports, for `node inspect`. Here they are problems of services.
    let closed = facts.closed_ports.get(&node.id).into_iter().flatten();
    let repeated: Vec<String> = closed.map(ToString::to_string).collect();
    let others = description
        .problems
        .iter()
        .filter(|problem| !repeated.contains(problem));
    causes.extend(
        others
            .cloned()
            .map(|detail| ProblemCause::NodeDegraded { detail }),
    );
    causes
}
