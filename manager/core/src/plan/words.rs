//! Parts of the sentences in a rollout's message.

use std::time::Duration;

use muster_types::task::{Slot, Task};

/// Returns what went wrong, or what the task waits for.
pub(super) fn cause(task: &Task) -> String {
    if let Some(error) = &task.status.error {
        return error.clone();
    }
    match (task.status.exit_code, &task.waiting) {
        (Some(code), _) if task.status.state.is_final() => format!("ended with exit code {code}"),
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
    let (seconds, millis) = (span.as_secs(), span.subsec_millis());
    match (seconds, millis) {
        (0, millis) => format!("{millis} ms"),
        (seconds, 0) if seconds % 60 == 0 => format!("{} min", seconds / 60),
        (seconds, _) => format!("{seconds} s"),
    }
}
