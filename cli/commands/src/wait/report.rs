//! Words the outcome of a wait. Each text says what happened, shows the evidence of failed tasks,
//! and names the next step.

use muster_types::{
    progress::{ServiceOutcome, SlotPhase},
    rollout::{RolloutFailure, RolloutState},
    show::{self, counted},
    task::Slot,
    task_state::TaskState,
};

use super::snapshot::{ServiceProgress, SlotTasks, Snapshot, count};
use crate::{
    format::{
        evidence::{self, UnnamedCode},
        problem::{self, TaskProblem},
        text::Truncate,
    },
    view::{ServiceView, TaskView, service::RolloutView},
};

/// Returns the message for the outcome of a change, as an error if the change is stuck. Returns `None`
/// while it is in progress.
#[must_use]
pub fn outcome(
    name: &str,
    snapshot: &Snapshot,
    progress: &ServiceProgress,
) -> Option<Result<String, String>> {
    let outcome = progress.outcome?;
    let Some(service) = &snapshot.service else {
        return Some(Err(removed(name)));
    };
    let name = &service.spec.name;
    let slots = snapshot.slots();
    let of = |wanted: Slot| slots.iter().find(|slot| slot.slot == wanted);
    let text = match outcome {
        ServiceOutcome::Served => converged(service, &slots),
        ServiceOutcome::RolledOut | ServiceOutcome::RolloutFailed => service
            .rollout
            .as_ref()
            .map_or_else(String::new, |finished| rollout(name, finished)),
        ServiceOutcome::Removed => removed(name),
        ServiceOutcome::NoNode => no_nodes(name),
        ServiceOutcome::KeepsFailing(slot) => {
            of(slot).map_or_else(String::new, |slot| keeps_failing(service, slot))
        }
        ServiceOutcome::RestartsLate(slot) => {
            of(slot).map_or_else(String::new, |slot| put_off(service, slot))
        }
        ServiceOutcome::GivenUp => given_up(service, &slots),
        ServiceOutcome::Blocked => blocked(name, &slots),
    };
    let text = match service
        .rollout
        .as_ref()
        .filter(|_| progress.is_rollout_held)
    {
        Some(held) => while_held(&text, service, held),
        None => text,
    };
    let is_undecided =
        outcome == ServiceOutcome::RolledOut && service.undecided_canaries().is_some();
    Some(if outcome.is_success() && !is_undecided {
        Ok(text)
    } else {
        Err(text)
    })
}

#[must_use]
pub fn removed(name: &str) -> String {
    format!("service {name} was removed during the wait; create it again if that was a mistake")
}

fn converged(service: &ServiceView, views: &[SlotTasks<'_>]) -> String {
    if service.spec.runs.schedule().is_some() {
        return format!(
            "job {} runs on its schedule; `muster job ls` shows it",
            service.spec.name
        );
    }
    if service.spec.mode.is_job() {
        let tasks = counted(count(views, SlotPhase::Complete), "task");
        return format!("job {} is complete: {tasks} succeeded", service.spec.name);
    }
    let [running, complete] =
        [SlotPhase::Running, SlotPhase::Complete].map(|phase| count(views, phase));
    service_converged(&service.spec.name, running, complete)
}

#[must_use]
pub fn service_converged(name: &str, running: usize, complete: usize) -> String {
    let running = counted(running, "task");
    match complete {
        0 => format!("service {name} converged: {running} running"),
        _ => format!("service {name} converged: {running} running, {complete} complete"),
    }
}

/// Adds a reminder to any outcome: the rollout that was paused before the change still needs an
/// action.
fn while_held(finished: &str, service: &ServiceView, held: &RolloutView) -> String {
    let what = if held.state.is_rollback() {
        "rollback"
    } else {
        "update"
    };
    format!(
        "{finished}\nthe {what} of service {} is still held: {}",
        service.spec.name, held.message
    )
}

/// Returns the rollout's own sentence, which names the next step if there is one, followed by the
/// errors. Each error appears once and in full.
fn rollout(name: &str, rollout: &RolloutView) -> String {
    let failures = problem::indented(
        rollout
            .failures
            .iter()
            .map(|failure| failed_task(name, failure))
            .collect(),
    );
    let next = match rollout.state {
        RolloutState::RollbackCompleted => format!(
            "\nthe service runs its previous spec again; `muster service ps {name}` shows the tasks that failed"
        ),
        RolloutState::Updating
        | RolloutState::Paused
        | RolloutState::Completed
        | RolloutState::RollbackStarted
        | RolloutState::RollbackPaused => String::new(),
    };
    format!("service {name}: {}{failures}{next}", rollout.reason(name))
}

#[must_use]
pub fn failed_task(name: &str, failure: &RolloutFailure) -> TaskProblem {
    TaskProblem {
        name: format!("{name}.{}", failure.slot),
        detail: format!(
            " (task {})",
            Truncate::Short.id(&failure.task_id.to_string())
        ),
        text: failure.error.clone(),
        left: evidence::lines(
            UnnamedCode::of_error(
                &failure.error,
                failure.exit_code,
                failure.evidence.as_deref(),
            ),
            failure.evidence.as_deref(),
        ),
    }
}

fn keeps_failing(service: &ServiceView, view: &SlotTasks<'_>) -> String {
    let name = &service.spec.name;
    let what = unstable(service);
    let failures = view.task.map_or(0, TaskView::failures_in_a_row);
    let has_ended = |task: &TaskView| task.status.state == TaskState::Complete;
    let once = if view.last_failure.is_some_and(has_ended) {
        "\na program that runs once needs --restart-condition none, or restart: \"no\" in a Compose file"
    } else {
        ""
    };
    format!(
        "{what}: {name}.{} {} {failures} times in a row{}{once}\nmuster tries again with growing \
         delays; check `muster service {} {name}`, then fix it with `muster service update {name}` or remove it with \
         `muster service rm {name}`",
        view.slot,
        view.last_failure.map_or("failed", TaskView::how_it_went),
        problem::indented(last_failure(view).into_iter().collect()),
        clue(&[view]),
    )
}

fn unstable(service: &ServiceView) -> String {
    let name = &service.spec.name;
    if service.spec.mode.is_job() {
        format!("job {name} does not succeed")
    } else {
        format!("service {name} does not stay up")
    }
}

/// Returns the command that shows more. A task that was rejected has never run, so it has no logs.
fn clue(views: &[&SlotTasks<'_>]) -> &'static str {
    let is_rejected = |task: &TaskView| task.status.state == TaskState::Rejected;
    if views
        .iter()
        .all(|view| view.last_failure.is_some_and(is_rejected))
    {
        "ps"
    } else {
        "logs"
    }
}

/// Reports a failed slot whose next attempt is too far away.
fn put_off(service: &ServiceView, view: &SlotTasks<'_>) -> String {
    let name = &service.spec.name;
    let what = unstable(service);
    let delay = view.task.and_then(|task| task.spec.restart.delay);
    format!(
        "{what}: {name}.{} {}, and its restart delay is {}{}\ncheck `muster service {} \
         {name}`, then fix it with `muster service update {name}`, or try again at once with `muster service update \
         --force {name}`",
        view.slot,
        view.last_failure.map_or("failed", TaskView::how_it_went),
        show::duration(delay.unwrap_or_default()),
        problem::indented(last_failure(view).into_iter().collect()),
        clue(&[view]),
    )
}

fn given_up(service: &ServiceView, views: &[SlotTasks<'_>]) -> String {
    let name = &service.spec.name;
    let given_up: Vec<&SlotTasks<'_>> = views
        .iter()
        .filter(|view| view.phase == SlotPhase::GivenUp)
        .collect();
    let each = problem::indented(
        given_up
            .iter()
            .filter_map(|view| last_failure(view))
            .collect(),
    );
    if service.spec.mode.is_job() {
        return format!(
            "job {name} has failed: {} of {} failed, and the restart policy allows no further attempt{each}\ncheck \
             `muster service {} {name}`, then run the job again with `muster service update --force {name}`",
            given_up.len(),
            counted(views.len(), "task"),
            clue(&given_up),
        );
    }
    format!(
        "service {name} is given up in {}: its restart policy allows no further attempt{each}\ncheck `muster service \
         {} {name}`, then start it again with `muster service update --force {name}`",
        counted(given_up.len(), "slot"),
        clue(&given_up),
    )
}

fn last_failure(view: &SlotTasks<'_>) -> Option<TaskProblem> {
    let task = view.last_failure?;
    Some(TaskProblem {
        name: task.name(),
        detail: format!(" (task {})", Truncate::Short.id(&task.id)),
        text: task.failure().to_owned(),
        left: evidence::lines(
            UnnamedCode::of_task(&task.status),
            task.status.evidence.as_deref(),
        ),
    })
}

fn blocked(name: &str, views: &[SlotTasks<'_>]) -> String {
    format!(
        "service {name} cannot run as requested: {}; check `muster service ps {name}` and `muster node ls`",
        without_node(views)
    )
}

/// Returns text such as `1 of 3 tasks waits for a node`, followed by the reasons.
fn without_node(views: &[SlotTasks<'_>]) -> String {
    let blocked: Vec<&SlotTasks<'_>> = views
        .iter()
        .filter(|view| view.phase == SlotPhase::Blocked)
        .collect();
    let reason = |task: &TaskView| TaskProblem {
        name: task.name(),
        detail: String::new(),
        text: task.pending_reason().to_owned(),
        left: Vec::new(),
    };
    let reasons = problem::indented(
        blocked
            .iter()
            .filter_map(|view| view.task)
            .map(reason)
            .collect(),
    );
    let wait = if blocked.len() == 1 { "waits" } else { "wait" };
    format!(
        "{} of {} {wait} for a node{reasons}\npending tasks start as soon as a node can take them",
        blocked.len(),
        counted(views.len(), "task"),
    )
}

fn no_nodes(name: &str) -> String {
    format!(
        "global service {name} has no task: no node is active and meets its constraints; check `muster node ls` and \
         `muster service inspect {name}`"
    )
}
