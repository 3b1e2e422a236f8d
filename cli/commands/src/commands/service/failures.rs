//! Notes below the table of `service ps`: errors and reasons that the table cuts, output of
//! failed tasks, and warnings about running ones. The notes cover the last failure and the present
//! task of each slot, and the failures of a rollout, whose rows may be gone. Pure functions.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use muster_types::{rollout::RolloutFailure, show::counted, task::Slot, time::Timestamp};

use super::tasks::TableOptions;
use crate::{
    format::{
        evidence::{self, UnnamedCode},
        problem::{TaskProblem, merged},
        text::{ago, one_line},
    },
    view::{ServiceView, TaskView},
};

/// Maximum number of notes. The newest are shown, and more would add no information.
const SHOWN_MAX: usize = 8;

/// A note about one task.
struct Note {
    name: String,
    task_id: String,
    at: Timestamp,
    text: String,
    left: Vec<String>,
}

/// Returns the notes for the table with the rows `shown`. Empty if there is nothing to add.
#[must_use]
pub fn text(services: &[ServiceView], shown: &[&TaskView], layout: &TableOptions) -> String {
    let rows: BTreeSet<&str> = shown.iter().map(|task| task.id.as_str()).collect();
    let of_rollouts = services.iter().flat_map(|service| {
        let failures = service.rollout.iter().flat_map(|rollout| &rollout.failures);
        failures.filter_map(|failure| of_rollout(service, failure))
    });
    let mut all: Vec<Note> = of_rollouts
        .filter(|note| layout.filters.is_empty() || rows.contains(note.task_id.as_str()))
        .collect();
    all.extend(
        last_failures(shown)
            .into_iter()
            .filter_map(|task| of_failed(task, layout)),
    );
    all.extend(
        shown
            .iter()
            .filter(|task| task.is_active())
            .filter_map(|task| of_waiting(task, layout)),
    );
    all.sort_by_key(|note| (Reverse(note.at), note.task_id.clone()));
    let mut reported = BTreeSet::new();
    all.retain(|note| reported.insert(note.task_id.clone()));
    let all = merged(all.into_iter().map(|note| problem(note, layout)).collect());
    let each: String = all.iter().take(SHOWN_MAX).map(block).collect();
    match all.len().saturating_sub(SHOWN_MAX) {
        0 => each,
        more => format!(
            "{each}\nand {}; --format json shows those of the listed tasks, `muster service inspect --pretty` those of \
             a rollout\n",
            counted(more, "earlier failure")
        ),
    }
}

/// Returns the last failure of each slot.
fn last_failures<'a>(shown: &[&'a TaskView]) -> Vec<&'a TaskView> {
    let mut last: BTreeMap<(&str, Slot), &TaskView> = BTreeMap::new();
    for task in shown
        .iter()
        .copied()
        .filter(|task| task.status.state.is_failure())
    {
        let known = last
            .entry((task.service_id.as_str(), task.slot))
            .or_insert(task);
        if (known.created_at, &known.id) < (task.created_at, &task.id) {
            *known = task;
        }
    }
    last.into_values().collect()
}

/// Returns `None` if the row shows everything.
fn of_failed(task: &TaskView, layout: &TableOptions) -> Option<Note> {
    let error = task.failure();
    let evidence = task.status.evidence.as_deref();
    let left_something = evidence.is_some_and(|evidence| !evidence::left(evidence).is_empty());
    (left_something || layout.cut_error(task).is_some()).then(|| Note {
        name: task.name(),
        task_id: task.id.clone(),
        at: task.status.at,
        text: one_line(error),
        left: evidence::lines(UnnamedCode::of_task(&task.status), evidence),
    })
}

fn of_waiting(task: &TaskView, layout: &TableOptions) -> Option<Note> {
    let text = layout
        .cut_error(task)
        .or_else(|| task.warning().map(str::to_owned))?;
    Some(Note {
        name: task.name(),
        task_id: task.id.clone(),
        at: task.status.at,
        text,
        left: Vec::new(),
    })
}

/// Returns `None` if the task left no evidence. Its error is in the rollout's message, and in the
/// task's row as long as that exists.
fn of_rollout(service: &ServiceView, failure: &RolloutFailure) -> Option<Note> {
    let evidence = failure
        .evidence
        .as_deref()
        .filter(|left| !evidence::left(left).is_empty())?;
    Some(Note {
        name: format!("{}.{}", service.spec.name, failure.slot),
        task_id: failure.task_id.to_string(),
        at: failure.at,
        text: one_line(&failure.error),
        left: evidence::lines(
            UnnamedCode::of_error(&failure.error, failure.exit_code, Some(evidence)),
            Some(evidence),
        ),
    })
}

fn problem(note: Note, layout: &TableOptions) -> TaskProblem {
    let detail = format!(
        " (task {}, {})",
        layout.truncate.id(&note.task_id),
        ago(note.at, layout.now)
    );
    TaskProblem {
        name: note.name,
        detail,
        text: note.text,
        left: note.left,
    }
}

fn block(
    TaskProblem {
        name,
        detail,
        text,
        left,
    }: &TaskProblem,
) -> String {
    let lines: String = left.iter().map(|line| format!("  {line}\n")).collect();
    format!("\n{name}{detail}: {text}\n{lines}")
}
