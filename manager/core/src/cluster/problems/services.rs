//! Problems of services: their slots, their rollouts and their published ports.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_types::{
    canary::AnalysisState,
    endpoint::{ClosedPort, PublishMode},
    problem::{Problem, ProblemCause, SubjectKind},
    progress::SlotPhase,
    restart::{RestartCondition, RestartPolicy},
    rollout::{PauseReason, RolloutFailure, RolloutState},
    runs::ServiceRole,
    service::{STACK_LABEL, Service},
    task::Task,
    task_state::TaskState,
    time::Timestamp,
    waiting::WaitingOn,
};

use super::LeaderFacts;
use crate::{
    plan::{schedule, words},
    services::{
        members,
        progress::{
            BLOCKED_MAX, Down, FAILURES_MAX, GIVEN_UP_AFTER, slots,
            slots::{SlotTasks, VersionFilter},
            task::{failures_in_a_row, is_serving},
        },
    },
    state::State,
};

/// Time for which a task may stay in one step of its start. Most images are pulled, and most health
/// checks pass, within it.
pub const START_MAX: Duration = Duration::from_secs(120);
/// Time for which the check of a former primary may still pass beside that of the next one.
const HANDOVER_MAX: Duration = Duration::from_secs(3);

/// Time for which a service may have no ready task, also during an update, a move or a backup.
const OFFLINE_MAX: Duration = Duration::from_secs(10);

/// Time for which a kill for lack of memory is a problem.
const MEMORY_KILL_SHOWN: Duration = Duration::from_hours(1);

/// A cause, and its start if that is known.
type Finding = (ProblemCause, Option<Timestamp>);

/// Closed ports by their number, each with the names of the nodes where it is closed.
type PortIndex<'a> = BTreeMap<u16, Vec<(&'a ClosedPort, Vec<String>)>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SlotFault {
    Unplaced,
    Crashing,
    Unhealthy,
    Unready,
    GivenUp,
    Late,
}

pub(super) fn problems(state: &State, facts: &LeaderFacts<'_>, down: &Down) -> Vec<Problem> {
    let ports = port_index(facts, down);
    let of_service = |service: &Service| {
        let tasks: Vec<&Task> = state.tasks_of_service(service.id).collect();
        // A slot in which any version serves is no problem.
        let slots = slots::of(service, &tasks, down, VersionFilter::Any);
        let mut findings = of_slots(service, &slots, facts.now);
        findings.extend(skipped_nodes(state, facts, service, &slots));
        if findings.is_empty() {
            findings.extend(offline(state, service, &slots, &tasks, down, facts.now));
        }
        if findings.is_empty() {
            findings.extend(out_of_memory(service, &tasks, facts.now));
        }
        findings.extend(primary(state, &tasks, down, facts.now));
        findings.extend(rollout(service));
        findings.extend(closed_ports(service, &ports));
        let problems = findings.into_iter().map(|(cause, since)| Problem {
            stack: service.spec.labels.get(STACK_LABEL).cloned(),
            since,
            ..Problem::new(SubjectKind::Service, &service.spec.name, cause)
        });
        problems.collect::<Vec<_>>()
    };
    state.services().flat_map(of_service).collect()
}

/// A task that starts again looks healthy, but has lost what it had in memory. An update ends the problem.
fn out_of_memory(service: &Service, tasks: &[&Task], now: Timestamp) -> Option<Finding> {
    let was_killed = |task: &&&Task| {
        let evidence = task.status.evidence.as_ref();
        evidence.is_some_and(|evidence| evidence.oom_killed)
            && task.template_version == service.template_version
            && now < task.status.at + MEMORY_KILL_SHOWN
    };
    // The failure of a job has a problem of its own.
    let killed: Vec<_> = tasks
        .iter()
        .filter(was_killed)
        .filter(|_| !service.spec.mode.is_job())
        .collect();
    let since = killed.iter().map(|task| task.status.at).min()?;
    let names: BTreeSet<String> = killed.iter().map(|task| task.name()).collect();
    let tasks = names.into_iter().collect();
    Some((ProblemCause::OutOfMemory { tasks }, Some(since)))
}

/// Counts the services with a replica that is not ready, whether or not that is a problem yet.
#[must_use]
pub fn unready(state: &State, down: &Down) -> usize {
    let lacks_replica = |service: &&Service| {
        let tasks: Vec<&Task> = state.tasks_of_service(service.id).collect();
        let slots = slots::of(service, &tasks, down, VersionFilter::Any);
        slots.iter().any(|slot| {
            !matches!(slot.phase, SlotPhase::Running | SlotPhase::Complete) && !is_periodic(slot)
        })
    };
    let services = state.services().filter(|service| service.run.is_none());
    services.filter(lacks_replica).count()
}

/// Returns one finding for each fault, with the detail of its newest task. Slots without a node have
/// one for each of the planner's reasons.
fn of_slots(service: &Service, slots: &[SlotTasks<'_>], now: Timestamp) -> Vec<Finding> {
    let mut groups: BTreeMap<(SlotFault, Option<String>), Vec<&SlotTasks<'_>>> = BTreeMap::new();
    for slot in slots {
        if let Some(fault) = fault(service, slot, now) {
            let reason = slot
                .task
                .filter(|_| fault == SlotFault::Unplaced)
                .map(|task| {
                    let waiting = task.waiting.as_ref();
                    waiting.map_or_else(|| "the node is down".to_owned(), obstacle)
                });
            groups.entry((fault, reason)).or_default().push(slot);
        }
    }
    let finding = |((fault, reason), slots): ((SlotFault, Option<String>), Vec<&SlotTasks<'_>>)| {
        let name = |slot: &&SlotTasks<'_>| format!("{}.{}", service.spec.name, slot.slot);
        let tasks = slots.iter().map(name).collect();
        let evidence = slots.iter().filter_map(|slot| match fault {
            SlotFault::Crashing | SlotFault::Unhealthy => slot.last_failure,
            SlotFault::Unplaced | SlotFault::Unready | SlotFault::GivenUp | SlotFault::Late => {
                slot.task
            }
        });
        let newest = evidence
            .clone()
            .max_by_key(|task| (task.created_at, task.id));
        let detail = reason
            .or_else(|| newest.map(words::cause))
            .unwrap_or_default();
        // The row of a task on a lost node does not say when the node was lost.
        let since = evidence
            .filter(|task| task.status.state != TaskState::Running)
            .map(|task| task.status.at)
            .min();
        match fault {
            SlotFault::Unplaced => (ProblemCause::TasksUnplaced { tasks, detail }, since),
            // The first failures of a loop may have left the history.
            SlotFault::Crashing => (ProblemCause::CrashLoop { tasks, detail }, None),
            SlotFault::Unhealthy => (ProblemCause::TasksUnhealthy { tasks, detail }, None),
            SlotFault::Unready => (ProblemCause::TasksUnready { tasks, detail }, None),
            SlotFault::GivenUp if service.run.is_some() => {
                (ProblemCause::JobFailed { tasks, detail }, since)
            }
            SlotFault::GivenUp => (ProblemCause::TasksGivenUp { tasks, detail }, since),
            SlotFault::Late => (ProblemCause::ReplicasMissing { tasks, detail }, since),
        }
    };
    groups.into_iter().map(finding).collect()
}

/// The problem of a volume has the next step, and knows its backups.
fn obstacle(waiting: &WaitingOn) -> String {
    if let WaitingOn::Volume { name, obstacle } = waiting {
        return obstacle.fault(name);
    }
    waiting.to_string()
}

fn fault(service: &Service, slot: &SlotTasks<'_>, now: Timestamp) -> Option<SlotFault> {
    let changed_at = slot.task.map_or(service.updated_at, |task| {
        task.created_at.max(task.status.at)
    });
    let lasted = now.since(changed_at);
    // A job takes as long as it takes, and a rollout has its own deadline.
    let rollout = service.rollout.as_ref();
    let is_rolling = rollout.is_some_and(|rollout| rollout.state.is_moving());
    let is_busy = service.run.is_some() || is_rolling;
    // A task that has its container waits for no pull or the like.
    let is_held = |task: &Task| task.status.state == TaskState::Ready && task.hindrance().is_some();
    // A delay is not part of the start.
    let due = slot.task.and_then(|task| task.start_after);
    let overdue = due.map_or(lasted, |due| now.since(due.max(changed_at)));
    let late = |lasted: Duration| (!is_busy && lasted >= START_MAX).then_some(SlotFault::Late);
    match slot.phase {
        SlotPhase::Complete => None,
        SlotPhase::Underway if slot.task.is_some_and(|task| task.status.checks.is_unready) => {
            Some(SlotFault::Unready)
        }
        SlotPhase::Underway
            if !is_rolling && overdue >= BLOCKED_MAX && slot.task.is_some_and(is_held) =>
        {
            Some(SlotFault::Late)
        }
        SlotPhase::Blocked => (lasted >= BLOCKED_MAX).then_some(SlotFault::Unplaced),
        SlotPhase::GivenUp if lasted >= GIVEN_UP_AFTER => Some(SlotFault::GivenUp),
        SlotPhase::Running | SlotPhase::Restarting if is_periodic(slot) => None,
        SlotPhase::Underway if is_periodic(slot) => late(overdue),
        // A slot is also given up between the report of a failure and the planner's next entry.
        SlotPhase::Running | SlotPhase::GivenUp => crash_loop(slot, now),
        SlotPhase::Missing | SlotPhase::Underway | SlotPhase::Restarting => {
            crash_loop(slot, now).or(late(lasted))
        }
    }
}

/// A service that has never run has no clients yet.
fn offline(
    state: &State,
    service: &Service,
    slots: &[SlotTasks<'_>],
    tasks: &[&Task],
    down: &Down,
    now: Timestamp,
) -> Option<Finding> {
    if service.run.is_some() || slots.iter().any(is_periodic) {
        return None;
    }
    let finding = |task: &Task, since| {
        (
            ProblemCause::ServiceOffline {
                detail: task
                    .waiting
                    .as_ref()
                    .map_or_else(|| words::cause(task), obstacle),
            },
            since,
        )
    };
    let primary = members::primary(state, service.id);
    let serving = tasks.iter().filter(|task| is_serving(task, down));
    if serving.clone().next().is_some() {
        let mut targets = serving.filter(|task| members::gets_traffic(task, primary));
        let first = targets.clone().next()?;
        return targets
            .all(|task| task.status.is_failing())
            .then(|| finding(first, None));
    }
    let next = slots
        .iter()
        .filter_map(|slot| slot.task)
        .find(|task| task.is_active())?;
    // The loss of a node is a problem of its own.
    let (former, unstarted): (Vec<&Task>, Vec<&Task>) = tasks
        .iter()
        .filter(|task| {
            task.status.state.is_final() || task.node_id.is_none_or(|node| !down.contains(&node))
        })
        .partition(|task| task.status.running_at.is_some());
    let last = former
        .into_iter()
        .max_by_key(|task| (!task.status.state.is_final(), task.status.at))?;
    let runs_once = last.status.state == TaskState::Complete
        && last.template.spec.restart.condition != RestartCondition::Any;
    // No row has the time of an order to stop. The first successor is no younger.
    let successors = unstarted
        .iter()
        .filter(|task| {
            task.is_active() || last.status.state.is_final() && task.status.at >= last.status.at
        })
        .map(|task| task.created_at)
        .filter(|at| *at >= last.created_at);
    let is_late = now.since(successors.min()?) >= OFFLINE_MAX;
    let since = last
        .status
        .state
        .is_final()
        .then(|| last.status.at.max(next.created_at));
    (is_late && !runs_once && next.status.running_at.is_none()).then(|| finding(next, since))
}

/// Returns whether the slot's tasks succeed and are repeated after a delay that the user has chosen.
fn is_periodic(slot: &SlotTasks<'_>) -> bool {
    slot.last_failure.is_some_and(|task| {
        task.status.state == TaskState::Complete && task.template.spec.restart.delay.is_some()
    })
}

/// A loop lasts until a task has run for long enough that the planner forgets the failures.
fn crash_loop(slot: &SlotTasks<'_>, now: Timestamp) -> Option<SlotFault> {
    let task = slot.task?;
    let ran_until = if task.status.state == TaskState::Running {
        now
    } else {
        task.status.at
    };
    let ran_for = ran_until.since(task.status.running_at.unwrap_or(task.status.at));
    let is_stable = ran_for >= RestartPolicy::STABLE_AFTER;
    if is_stable || failures_in_a_row(task) < FAILURES_MAX {
        return None;
    }
    let evidence = slot
        .last_failure
        .and_then(|failed| failed.status.evidence.as_deref());
    Some(
        if evidence.is_some_and(|evidence| evidence.health.is_some()) {
            SlotFault::Unhealthy
        } else {
            SlotFault::Crashing
        },
    )
}

/// `tasks` are those of one service. Without a ready one, its slots have the problem.
fn primary(state: &State, tasks: &[&Task], down: &Down, now: Timestamp) -> Option<Finding> {
    let mut ready = tasks.iter().filter(|task| is_serving(task, down));
    let checked = ready
        .clone()
        .find(|task| members::has_primary_check(task))?;
    let mut claimants = members::claimants(state, checked.service_id);
    claimants.retain(|task| task.node_id.is_some_and(|node| !down.contains(&node)));
    if claimants.is_empty() {
        return ready
            .all(|task| members::has_primary_check(task))
            .then_some((ProblemCause::NoPrimary, None));
    }
    let since = members::claim(claimants.get(1)?).filter(|since| *since + HANDOVER_MAX <= now)?;
    let tasks = claimants.into_iter().map(Task::name).collect();
    Some((ProblemCause::TwoPrimaries { tasks }, Some(since)))
}

/// A global service has no slot on a node that cannot run it.
fn skipped_nodes(
    state: &State,
    facts: &LeaderFacts<'_>,
    service: &Service,
    slots: &[SlotTasks<'_>],
) -> Option<Finding> {
    if !service.spec.mode.is_global()
        || service.spec.role == ServiceRole::Held
        || service.spec.is_stopped()
        || facts.now.since(service.updated_at) < BLOCKED_MAX
    {
        return None;
    }
    // A service that skips only some nodes does so by the user's choice, or because of a problem of the node.
    if !slots.is_empty() {
        return None;
    }
    let detail = schedule::none_eligible(state, facts.liveness, service)?.to_string();
    Some((ProblemCause::NoEligibleNode { detail }, None))
}

fn rollout(service: &Service) -> Option<Finding> {
    let rollout = service.rollout.as_deref()?;
    let detail = |failure: Option<&RolloutFailure>| match failure {
        Some(failure) => format!("{}.{}: {}", service.spec.name, failure.slot, failure.error),
        None => rollout.message.clone(),
    };
    match (rollout.state, rollout.hold) {
        (RolloutState::Updating | RolloutState::RollbackStarted | RolloutState::Completed, _) => {
            None
        }
        (RolloutState::Paused | RolloutState::RollbackPaused, hold) => Some(match hold {
            Some(PauseReason::ByHand) => (ProblemCause::RolloutPaused, None),
            Some(PauseReason::Canary) => {
                let detail = if let Some(AnalysisState::Inconclusive(figures)) = &rollout.analysis {
                    figures.clone()
                } else {
                    String::new()
                };
                (ProblemCause::CanaryWaiting { detail }, None)
            }
            Some(PauseReason::Failure) | None => {
                let failure = rollout.failures.last();
                let detail = detail(failure);
                (
                    ProblemCause::RolloutFailed { detail },
                    failure.map(|failure| failure.at),
                )
            }
        }),
        // Only the planner's rollback leaves no previous spec. The next change sets one again.
        (RolloutState::RollbackCompleted, _) => service.previous.is_none().then(|| {
            let detail = detail(rollout.failures.first());
            (
                ProblemCause::RolledBack { detail },
                Some(rollout.started_at),
            )
        }),
    }
}

fn port_index<'a>(facts: &LeaderFacts<'a>, down: &Down) -> PortIndex<'a> {
    let mut index = PortIndex::new();
    for (node, ports) in facts.closed_ports {
        let Some(name) = facts.node_names.get(node).filter(|_| !down.contains(node)) else {
            continue;
        };
        for port in ports {
            let groups = index.entry(port.port).or_default();
            match groups.iter_mut().find(|(known, _)| *known == port) {
                Some((_, nodes)) => nodes.push(name.clone()),
                None => groups.push((port, vec![name.clone()])),
            }
        }
    }
    index
}

fn closed_ports(service: &Service, index: &PortIndex<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for own in service
        .ports
        .iter()
        .filter(|own| own.mode == PublishMode::Ingress)
    {
        for (port, nodes) in index.get(&own.published).into_iter().flatten() {
            if port.protocol == own.protocol {
                let port = (*port).clone();
                let nodes = nodes.clone();
                findings.push((ProblemCause::PortClosed { port, nodes }, None));
            }
        }
    }
    findings
}
