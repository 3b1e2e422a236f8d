//! Shows the progress of a service: on a terminal as a headline with a bar for each slot, elsewhere
//! as a line for each change.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    progress::SlotPhase, rollout::RolloutState, task::Slot, task_state::TaskState,
    waiting::WaitingReason,
};

use super::{
    snapshot::{self, SlotTasks, Snapshot},
    watch::Verbosity,
};
use crate::{
    format::{
        evidence::{self, UnnamedCode},
        problem::{TaskProblem, merged},
        text::{cut, wrapped},
    },
    out::{
        Out, Screen,
        live::{BAR_WIDTH, bar},
    },
    view::{ServiceView, TaskView, service::RolloutView},
};

/// Maximum number of bars. More would scroll the headline off the screen, so a larger service has
/// one bar for all slots.
const BARS_MAX: usize = 10;
/// Length of a bar in steps: one for each state after New up to Running, and one for being ready.
const STEPS: usize = 8;
/// Maximum length of a slot's name. Slots of a global service are named after node ids.
const SLOT_CHARS: usize = 4;
/// Maximum number of reasons below the bars, and of lines for each reason.
const REASONS_MAX: usize = 3;
const REASON_LINES_MAX: usize = 3;
/// Maximum length of a reason in a progress line. The final report has the whole message.
const REASON_CHARS_MAX: usize = 100;

#[derive(Debug)]
pub struct Progress {
    verbosity: Verbosity,
    /// Tasks that finished before the change. Their failures are not reported again. `None` before the
    /// first snapshot.
    earlier: Option<BTreeSet<String>>,
    /// The last lines printed: the headline, the rollout's reason, and the problem of each slot.
    overall: String,
    rollout: String,
    problems: BTreeMap<Slot, String>,
    /// The live lines without reasons, because the final report has the whole reasons.
    settled: Vec<String>,
}

impl Progress {
    #[must_use]
    pub fn new(verbosity: Verbosity) -> Self {
        Self {
            verbosity,
            earlier: None,
            overall: String::new(),
            rollout: String::new(),
            problems: BTreeMap::new(),
            settled: Vec::new(),
        }
    }

    /// Shows the snapshot if the service has at least this version, which contains the change.
    pub fn show(&mut self, snapshot: &Snapshot, version: u64, out: &mut Out) {
        let Some(service) = &snapshot.service else {
            return;
        };
        let judged = &snapshot.progress;
        if self.verbosity == Verbosity::Quiet || service.version < version {
            return;
        }
        let earlier = self
            .earlier
            .get_or_insert_with(|| finished_before(service, &snapshot.tasks));
        let mut views = snapshot.slots();
        for view in &mut views {
            view.last_failure = view.last_failure.filter(|task| !earlier.contains(&task.id));
        }
        let name = &service.spec.name;
        let overall = format!(
            "{name}: {}",
            overall(service, &views, judged.counts_all_versions)
        );
        let goal = goal(service);
        let rollout = rolling_back(service)
            .or_else(|| analysis(service))
            .map_or_else(String::new, |why| format!("{name}: {why}"));
        match out.screen {
            Screen::Lines => self.print_lines(name, overall, rollout, &views, out),
            Screen::Terminal => {
                self.settled = [overall]
                    .into_iter()
                    .chain(Some(rollout).filter(|line| !line.is_empty()))
                    .collect();
                self.settled.extend(bars(&views, goal));
                let reasons = reasons(name, &views, out.columns());
                out.show_live(&[&self.settled[..], &reasons].concat());
            }
        }
    }

    /// Prints one line for each thing that changed.
    fn print_lines(
        &mut self,
        name: &str,
        overall: String,
        rollout: String,
        views: &[SlotTasks<'_>],
        out: &mut Out,
    ) {
        for view in views {
            let Some(problem) = problem(name, view) else {
                continue;
            };
            let mut text = sentence(&problem);
            // The reason for a wait in the preparation ends with the next step.
            if view
                .task
                .is_none_or(|task| task.status.state != TaskState::Preparing)
            {
                text = cut(&text, REASON_CHARS_MAX);
            }
            if self.problems.get(&view.slot) != Some(&text) {
                out.note(&text);
                self.problems.insert(view.slot, text);
            }
        }
        for (said, now) in [(&mut self.rollout, rollout), (&mut self.overall, overall)] {
            if *said != now {
                if !now.is_empty() {
                    out.note(&now);
                }
                *said = now;
            }
        }
    }

    /// Leaves the bars in place, so later output follows below them.
    pub fn end(&mut self, out: &mut Out) {
        out.leave_live(&self.settled);
    }
}

/// Returns the tasks that finished before the change.
fn finished_before(service: &ServiceView, tasks: &[TaskView]) -> BTreeSet<String> {
    let rollout = service
        .rollout
        .as_ref()
        .map(|rollout| rollout.started_at.max(rollout.progressed_at));
    let changed_at = rollout.map_or(service.updated_at, |at| at.max(service.updated_at));
    let finished = tasks
        .iter()
        .filter(|task| task.status.state.is_final() && task.created_at < changed_at);
    finished.map(|task| task.id.clone()).collect()
}

/// Returns what an update with a canary analysis is doing, or the verdict with which it continues.
fn analysis(service: &ServiceView) -> Option<String> {
    let rollout = service
        .rollout
        .as_ref()
        .filter(|rollout| rollout.state == muster_types::rollout::RolloutState::Updating)?;
    service
        .spec
        .update
        .analysis
        .map(|_| rollout.message.clone())
}

/// Returns the reason for a rollback to the previous version while it is in progress.
fn rolling_back(service: &ServiceView) -> Option<String> {
    let rollout = service
        .rollout
        .as_ref()
        .filter(|rollout| rollout.state == RolloutState::RollbackStarted)?;
    Some(cut(&rollout.reason(&service.spec.name), REASON_CHARS_MAX))
}

/// Returns the phase that all slots are to reach.
fn goal(service: &ServiceView) -> SlotPhase {
    if service.spec.mode.is_job() {
        SlotPhase::Complete
    } else {
        SlotPhase::Running
    }
}

fn bars(views: &[SlotTasks<'_>], goal: SlotPhase) -> Vec<String> {
    if views.len() > BARS_MAX {
        return vec![format!(
            "  {}",
            bar(snapshot::count(views, goal), views.len(), BAR_WIDTH)
        )];
    }
    let line = |view: &SlotTasks<'_>| {
        let slot: String = view.slot.to_string().chars().take(SLOT_CHARS).collect();
        format!(
            "{slot:>SLOT_CHARS$} {} {}",
            bar(position(view), STEPS, BAR_WIDTH),
            word(view)
        )
    };
    views.iter().map(line).collect()
}

/// Returns errors and pending reasons of the slots, wrapped to the width of the terminal.
fn reasons(name: &str, views: &[SlotTasks<'_>], columns: usize) -> Vec<String> {
    let problems = merged(
        views
            .iter()
            .filter_map(|view| problem(name, view))
            .collect(),
    );
    let shown = problems.iter().take(REASONS_MAX);
    let lines = shown.flat_map(|problem| {
        wrapped(
            &sentence(problem),
            columns.saturating_sub(1),
            REASON_LINES_MAX,
        )
    });
    lines.collect()
}

fn position(view: &SlotTasks<'_>) -> usize {
    match view.phase {
        SlotPhase::Missing | SlotPhase::Restarting | SlotPhase::Blocked | SlotPhase::GivenUp => 0,
        SlotPhase::Running | SlotPhase::Complete => STEPS,
        SlotPhase::Underway => match view.task.map_or(TaskState::New, |task| task.status.state) {
            TaskState::New => 0,
            TaskState::Pending => 1,
            TaskState::Assigned => 2,
            TaskState::Accepted => 3,
            TaskState::Preparing => 4,
            TaskState::Ready => 5,
            TaskState::Starting => 6,
            TaskState::Running
            | TaskState::Complete
            | TaskState::Shutdown
            | TaskState::Failed
            | TaskState::Rejected
            | TaskState::Orphaned => 7,
        },
    }
}

fn word(view: &SlotTasks<'_>) -> String {
    match view.phase {
        SlotPhase::Missing => "waiting".to_owned(),
        SlotPhase::Blocked => "waiting for a node".to_owned(),
        SlotPhase::Running => "running".to_owned(),
        SlotPhase::Complete => "complete".to_owned(),
        SlotPhase::GivenUp => "failed".to_owned(),
        SlotPhase::Restarting => "waiting to restart".to_owned(),
        SlotPhase::Underway => view.task.map_or_else(String::new, |task| {
            task.status.state.to_string().to_lowercase()
        }),
    }
}

/// Returns the error or pending reason of a slot that makes no normal progress.
fn problem(name: &str, view: &SlotTasks<'_>) -> Option<TaskProblem> {
    let is_held_up = |task: &TaskView| {
        task.waiting_reason == Some(WaitingReason::Budget)
            || (task.spec.container.checks.ready.is_some()
                || (TaskState::Preparing..=TaskState::Starting).contains(&task.status.state)
                    && view.last_failure.is_none())
                && task.status.error.is_some()
    };
    let (detail, text) = match view.phase {
        SlotPhase::Underway if view.task.is_some_and(is_held_up) => {
            (String::new(), view.task?.problem()?.to_owned())
        }
        SlotPhase::Missing | SlotPhase::Running | SlotPhase::Complete => return None,
        SlotPhase::Blocked => (String::new(), view.task?.pending_reason().to_owned()),
        SlotPhase::Underway | SlotPhase::Restarting | SlotPhase::GivenUp => {
            let failed = view.last_failure?;
            let error = evidence::error(failed.failure(), UnnamedCode::of_task(&failed.status));
            (format!(" {}", failed.how_it_went()), error)
        }
    };
    Some(TaskProblem {
        name: format!("{name}.{}", view.slot),
        detail,
        text,
        left: Vec::new(),
    })
}

/// Returns text such as `web.1 failed: exit code 3`.
fn sentence(
    TaskProblem {
        name, detail, text, ..
    }: &TaskProblem,
) -> String {
    format!("{name}{detail}: {text}")
}

/// Returns text such as `2 of 3 running, 1 preparing`, or the progress of a rollout, such as `1 of
/// 3 updated; 2 still run the old version`. For a job, it is `7 of 10 complete, 3 running`.
fn overall(service: &ServiceView, views: &[SlotTasks<'_>], counts_all_versions: bool) -> String {
    let goal = goal(service);
    let of = views.len();
    let running = snapshot::count(views, goal);
    // A slot that waits for its turn while its old task serves counts as running the old version.
    let is_reported = |view: &&SlotTasks<'_>| match view.phase {
        phase if phase == goal => false,
        SlotPhase::Running => true,
        SlotPhase::Missing => !view.serves_otherwise,
        SlotPhase::Underway
        | SlotPhase::Restarting
        | SlotPhase::Blocked
        | SlotPhase::Complete
        | SlotPhase::GivenUp => true,
    };
    let mut words: BTreeMap<String, usize> = BTreeMap::new();
    for view in views.iter().filter(is_reported) {
        *words.entry(word(view)).or_default() += 1;
    }
    let words = words
        .iter()
        .map(|(word, count)| format!("{count} {word}"))
        .collect::<Vec<_>>()
        .join(", ");
    let old = views
        .iter()
        .filter(|view| view.phase != SlotPhase::Running && view.serves_otherwise)
        .count();
    let Some((done, before)) = rollout_of(service, counts_all_versions).map(words_of) else {
        let reached = match service.run {
            Some(_) => format!("{running} of {of} complete"),
            None => format!("{} of {of} running", running + old),
        };
        return joined(&[reached, words], ", ");
    };
    let old = match old {
        0 => String::new(),
        1 => format!("1 still runs {before}"),
        all if all == of => format!("all {all} still run {before}"),
        some => format!("{some} still run {before}"),
    };
    joined(&[format!("{running} of {of} {done}"), old, words], "; ")
}

fn joined(parts: &[String], separator: &str) -> String {
    parts
        .iter()
        .filter(|part| !part.is_empty())
        .cloned()
        .collect::<Vec<_>>()
        .join(separator)
}

/// Returns the rollout to the present version until it is over. Returns `None` if tasks of any
/// version count.
fn rollout_of(service: &ServiceView, counts_all_versions: bool) -> Option<&RolloutView> {
    let rollout = service
        .rollout
        .as_ref()
        .filter(|rollout| rollout.target == service.template_version)?;
    (!counts_all_versions && !rollout.state.is_over()).then_some(rollout)
}

fn words_of(rollout: &RolloutView) -> (&'static str, &'static str) {
    if rollout.state.is_rollback() {
        ("rolled back", "the version that is rolled back")
    } else {
        ("updated", "the old version")
    }
}
