//! Parts of the sentences in a rollout's message.

use std::time::Duration;

use muster_types::{
    restart::RestartCondition,
    rollout::{Rollout, RolloutFailure},
    service::Service,
    task::{Slot, Task},
    task_state::TaskState,
};

/// Returns the first failure as a clause: `first web.1: exited with code 1`. The record of a
/// rollback also has the failures that led to it, which are skipped.
pub(super) fn first_failure(service: &Service, rollout: &Rollout) -> String {
    let is_its_own =
        |failure: &&RolloutFailure| !rollout.state.is_rollback() || failure.at > rollout.started_at;
    match rollout.failures.iter().find(is_its_own) {
        Some(failure) => format!(
            "first {}.{}: {}",
            service.spec.name, failure.slot, failure.error
        ),
        None => "no task reported an error".to_owned(),
    }
}

/// Part of the stored data, which managers of other versions read too. It must not be reworded.
const ROLLING_BACK: &str = "rolling back: ";

/// Returns the message of a rollback that the planner starts.
pub(super) fn rolling_back(reason: &str) -> String {
    format!("{ROLLING_BACK}{reason}")
}

/// Returns why the planner started this rollback. None if a user requested it.
///
/// This is the only place of the planner that reads a message, and the result only goes into the next
/// message. A field for the reason would need a new log format, which would keep a cluster from
/// returning to an older version after an automatic rollback.
pub(super) fn reason_for_rollback(rollout: &Rollout) -> Option<&str> {
    rollout.message.strip_prefix(ROLLING_BACK)
}

/// Returns what went wrong, or what the task waits for.
pub(crate) fn cause(task: &Task) -> String {
    if let Some(error) = &task.status.error {
        return error.clone();
    }
    let is_always_restarted = task.template.spec.restart.condition == RestartCondition::Any;
    match (task.status.exit_code, &task.waiting) {
        (Some(0), _) if task.status.state == TaskState::Complete && is_always_restarted => {
            r#"exited with code 0 (a program that runs once needs restart: "no")"#.to_owned()
        }
        (Some(0), _)
            if task.status.state == TaskState::Complete && task.status.running_at.is_none() =>
        {
            "exited with code 0 before it was ready (if it runs once, remove its checks and routes)"
                .to_owned()
        }
        (Some(code), _) if task.status.state.is_final() => format!("exited with code {code}"),
        (_, Some(waiting)) => waiting.to_string(),
        (_, None) if task.status.message.is_empty() => task.status.state.to_string().to_lowercase(),
        (_, None) => task.status.message.clone(),
    }
}

/// Returns `web.4 and web.7`, or the first names and the number of the others.
pub(super) fn names(service: &str, slots: &[Slot]) -> String {
    let shown: Vec<String> = slots
        .iter()
        .take(NAMES_MAX)
        .map(|slot| format!("{service}.{slot}"))
        .collect();
    match (shown.as_slice(), slots.len() - shown.len()) {
        ([first @ .., last], 0) if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        (all, 0) => all.join(", "),
        (all, more) => format!("{} and {more} more", all.join(", ")),
    }
}

/// Maximum number of names in a sentence.
const NAMES_MAX: usize = 4;

pub(super) fn shown(span: Duration) -> String {
    let seconds = span.as_secs();
    let millis = span.subsec_millis();
    match (seconds, millis) {
        (0, millis) => format!("{millis} ms"),
        (seconds, 0) if seconds % 60 == 0 => format!("{} min", seconds / 60),
        (seconds, _) => format!("{seconds} s"),
    }
}
