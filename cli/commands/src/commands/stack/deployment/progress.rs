//! Shows the steps of a deployment: on a terminal with a bar for each service in progress, elsewhere as a line
//! for each change. Also words the outcome.

use std::collections::BTreeMap;

use muster_proto::v1::{
    self,
    stack_change::Kind,
    stack_failure::Reason,
    stack_revision::Status,
    stack_step::{Action, State},
};
use muster_types::show::counted;

use super::{plan, status};
use crate::{
    format::{
        problem,
        text::{cut, one_line},
    },
    object::service::Failure,
    out::{
        Out, Screen,
        live::{BAR_WIDTH, bar},
    },
    wait::report,
};

/// Maximum number of bars. More would scroll the headline off the screen.
const BARS_MAX: usize = 10;
/// Maximum length of a reason beside a bar. A longer one also gets a line, because it ends with the next step.
const REASON_CHARS_MAX: usize = 120;

#[derive(Debug)]
pub(super) struct StepProgress {
    is_quiet: bool,
    is_rollback: bool,
    /// The last line about each object.
    printed: BTreeMap<(i32, String), String>,
}

impl StepProgress {
    pub(super) fn new(is_quiet: bool, is_rollback: bool) -> Self {
        Self {
            is_quiet,
            is_rollback,
            printed: BTreeMap::new(),
        }
    }

    pub(super) fn show(&mut self, response: &v1::WatchStackResponse, out: &mut Out) {
        let failure = response
            .revision
            .as_ref()
            .and_then(|revision| revision.failure.as_ref());
        let is_undoing = matches!(
            status(response),
            Some(Status::RollingBack | Status::RolledBack | Status::RollbackFailed)
        );
        if let Some(failure) = failure.filter(|_| is_undoing && !self.is_rollback) {
            self.is_rollback = true;
            self.printed.clear();
            if !self.is_quiet {
                out.note(format_args!(
                    "{} has failed; rolling back the stack",
                    failure.name
                ));
            }
        }
        for step in &response.steps {
            let is_warning = step.state() == State::Failed && step.kind() != Kind::Service;
            let is_shown = is_warning
                || !self.is_quiet
                    && (step.state() == State::Done
                        || out.screen == Screen::Lines
                        || has_long_reason(step));
            let Some(line) = line(step).filter(|_| is_shown) else {
                continue;
            };
            // The counts of a finished step can still change.
            let key = if step.state() == State::Done {
                String::new()
            } else if out.screen == Screen::Terminal && step.state() == State::Running {
                // The bar shows the counts.
                reason(step).unwrap_or_default()
            } else {
                line.clone()
            };
            if self
                .printed
                .insert((step.kind, step.name.clone()), key.clone())
                != Some(key)
            {
                out.note(line);
            }
        }
        if out.screen == Screen::Terminal && !self.is_quiet {
            out.show_live(&bars(&response.steps));
        }
    }
}

fn reason(step: &v1::StackStep) -> Option<String> {
    let reason = [&step.rollout, &step.obstacle]
        .into_iter()
        .find(|reason| !reason.is_empty());
    reason.map(|reason| one_line(reason))
}

fn has_long_reason(step: &v1::StackStep) -> bool {
    reason(step).is_some_and(|reason| reason.chars().count() > REASON_CHARS_MAX)
}

fn counts(step: &v1::StackStep, reason: Option<String>) -> String {
    let goal = match (step.is_job, step.complete) {
        (true, _) => "complete",
        (false, 0) => "running",
        (false, _) => "running or complete",
    };
    let reason = reason.map(|reason| format!("; {reason}"));
    format!(
        "{} of {} {goal}{}",
        step.ready,
        step.slots,
        reason.unwrap_or_default()
    )
}

fn line(step: &v1::StackStep) -> Option<String> {
    let name = &step.name;
    let noun = plan::noun(step.kind());
    let [ready, complete] =
        [step.ready, step.complete].map(|count| usize::try_from(count).unwrap_or(usize::MAX));
    Some(match (step.state(), step.action()) {
        (State::Pending | State::Unspecified, _)
        | (State::Done, Action::Wait | Action::Restore) => return None,
        (State::Running, Action::Remove) => format!("{name}: waiting until its tasks have stopped"),
        (State::Running, _) => format!("{name}: {}", counts(step, reason(step))),
        (State::Done, Action::Remove) => format!("removed {noun} {name}"),
        (State::Done, _) if step.is_scheduled => format!("job {name} runs on its schedule"),
        (State::Done, _) if step.is_job => {
            let tasks = counted(ready, "task");
            format!("job {name} is complete: {tasks} succeeded")
        }
        (State::Done, _) if !step.rollout.is_empty() => {
            format!("service {name}: {}", one_line(&step.rollout))
        }
        (State::Done, _) if step.ready < step.slots => {
            format!("service {name}: {}", counts(step, reason(step)))
        }
        (State::Done, _) => {
            report::service_converged(name, ready.saturating_sub(complete), complete)
        }
        (State::Failed, Action::Remove) => format!(
            "warning: {noun} {name} stays: {}",
            step.failure.as_ref()?.summary
        ),
        (State::Failed, _) => return None,
    })
}

fn bars(steps: &[v1::StackStep]) -> Vec<String> {
    let finished = steps
        .iter()
        .filter(|step| matches!(step.state(), State::Done | State::Failed));
    let mut lines = vec![format!(
        "{} of {} done",
        finished.count(),
        counted(steps.len(), "step")
    )];
    let running = || {
        steps
            .iter()
            .filter(|step| step.state() == State::Running)
            .take(BARS_MAX)
    };
    let width = running()
        .map(|step| step.name.len())
        .max()
        .unwrap_or_default();
    lines.extend(running().map(|step| {
        let [ready, slots] =
            [step.ready, step.slots].map(|count| usize::try_from(count).unwrap_or(usize::MAX));
        let text = if step.action() == Action::Remove {
            "stopping".to_owned()
        } else {
            counts(
                step,
                reason(step).map(|reason| cut(&reason, REASON_CHARS_MAX)),
            )
        };
        format!(
            "{:width$} {} {text}",
            step.name,
            bar(ready, slots, BAR_WIDTH)
        )
    }));
    lines
}

/// Returns whether the deployment has finished, or the report of its failure.
pub(super) fn outcome(stack: &str, last: &v1::WatchStackResponse) -> Result<bool, String> {
    let Some(revision) = &last.revision else {
        return Err(format!(
            "stack {stack} was removed during its deployment; deploy it again if that was a \
             mistake"
        ));
    };
    let number = revision.number;
    let mut lines: Vec<_> = revision.failure.as_ref().map(failure).collect();
    let next = revision.failure.as_ref().map(next_step).unwrap_or_default();
    match revision.status() {
        Status::Deployed => return Ok(true),
        Status::Deploying | Status::RollingBack => return Ok(false),
        Status::Cancelled => lines.push(format!(
            "a rollback has cancelled revision {number} of stack {stack}; \
             `muster stack history {stack}` shows it"
        )),
        Status::RolledBack => {
            lines.extend(plan::skipped_jobs(&last.skipped_jobs));
            lines.push(format!(
                "revision {number} is rolled back, and stack {stack} runs as before; {next}fix \
                 the cause and deploy again"
            ));
        }
        Status::RollbackFailed => {
            let failed = last.steps.iter().filter_map(|step| step.failure.as_ref());
            lines
                .extend(failed.map(|one| format!("the rollback has failed too: {}", failure(one))));
            lines.push(format!(
                "stack {stack} is not restored completely; check `muster status`, then deploy \
                 again or run `muster stack rollback {stack}`"
            ));
        }
        Status::Failed | Status::Unspecified => lines.push(format!(
            "revision {number} of stack {stack} has stopped there, and nothing was undone; \
             {next}fix the cause and run the same command again"
        )),
    }
    Err(lines.join("\n"))
}

fn failure(failure: &v1::StackFailure) -> String {
    let task = failure
        .task
        .clone()
        .and_then(|task| Failure::try_from(task).ok());
    let task = task.map(|task| report::failed_task(&failure.name, &task));
    format!(
        "{}{}",
        one_line(&failure.summary),
        problem::indented(task.into_iter().collect())
    )
}

fn next_step(failure: &v1::StackFailure) -> String {
    let name = &failure.name;
    match failure.reason() {
        Reason::NoNode => "check `muster node ls`, ".to_owned(),
        Reason::RolloutFailed
        | Reason::RolloutPaused
        | Reason::TasksFail
        | Reason::JobFailed
        | Reason::DeadlineExceeded => {
            format!("check `muster service ps {name}`, ")
        }
        Reason::Rejected
        | Reason::Interrupted
        | Reason::Removed
        | Reason::RouteRefused
        | Reason::Unspecified => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_bar_cuts_a_long_reason() {
        let step = |obstacle: String| v1::StackStep {
            name: "db".to_owned(),
            state: State::Running.into(),
            slots: 1,
            obstacle,
            ..v1::StackStep::default()
        };
        let long = step(format!("{}; stop it", "waits ".repeat(30)));
        assert!(has_long_reason(&long) && !has_long_reason(&step("waits".to_owned())));
        assert!(line(&long).is_some_and(|line| line.ends_with("; stop it")));
        assert!(bars(&[long])[1].ends_with('…'));
    }
}
