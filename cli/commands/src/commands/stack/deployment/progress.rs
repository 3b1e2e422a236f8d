//! Shows the progress of a deployment, and words its outcome.
//!
//! A terminal gets a bar for each step in progress, and a line for each finished one. Any other output gets a line for
//! each change. The managers send the state of all steps in every response, so this module remembers what it has
//! printed, and does not repeat it.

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
    out::{
        Out, Screen,
        live::{BAR_WIDTH, bar},
    },
    view::service::read_failure,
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
    /// For the kind and the name of each object, the [`fingerprint`] of the last line about it.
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

    /// Prints what has changed since the previous response.
    pub(super) fn show(&mut self, response: &v1::WatchStackResponse, out: &mut Out) {
        self.announce_rollback(response, out);
        for step in &response.steps {
            if self.gets_line(step, out.screen)
                && let Some(line) = line(step)
            {
                let fingerprint = fingerprint(step, &line, out.screen);
                let object = (step.kind, step.name.clone());
                let previous = self.printed.insert(object, fingerprint.clone());
                if previous != Some(fingerprint) {
                    out.note(line);
                }
            }
        }
        if out.screen == Screen::Terminal && !self.is_quiet {
            out.show_live(&bars(&response.steps));
        }
    }

    /// Reports once that a failed deployment has turned into a rollback. The steps then start over.
    fn announce_rollback(&mut self, response: &v1::WatchStackResponse, out: &mut Out) {
        let is_rolling_back = matches!(
            status(response),
            Some(Status::RollingBack | Status::RolledBack | Status::RollbackFailed)
        );
        if is_rolling_back
            && !self.is_rollback
            && let Some(revision) = &response.revision
            && let Some(failure) = &revision.failure
        {
            self.is_rollback = true;
            self.printed.clear();
            if !self.is_quiet {
                out.note(format_args!(
                    "{} has failed; rolling back the stack",
                    failure.name
                ));
            }
        }
    }

    /// Returns whether the step is reported in a line, and not only in a bar.
    fn gets_line(&self, step: &v1::StackStep, screen: Screen) -> bool {
        let is_warning = step.state() == State::Failed && step.kind() != Kind::Service;
        if is_warning {
            return true;
        }
        if self.is_quiet {
            return false;
        }
        step.state() == State::Done || screen == Screen::Lines || has_long_reason(step)
    }
}

/// Returns the part of a step's line that has to change before the step gets another line.
fn fingerprint(step: &v1::StackStep, line: &str, screen: Screen) -> String {
    if step.state() == State::Done {
        // The counts of a finished step can still change, but the step is reported only once.
        String::new()
    } else if screen == Screen::Terminal && step.state() == State::Running {
        // The bar shows the counts.
        reason(step).unwrap_or_default()
    } else {
        line.to_owned()
    }
}

/// Returns what a step waits for: the message of its rollout, or else its obstacle.
fn reason(step: &v1::StackStep) -> Option<String> {
    if !step.rollout.is_empty() {
        Some(one_line(&step.rollout))
    } else if !step.obstacle.is_empty() {
        Some(one_line(&step.obstacle))
    } else {
        None
    }
}

fn as_usize(count: impl TryInto<usize>) -> usize {
    count.try_into().unwrap_or(usize::MAX)
}

fn has_long_reason(step: &v1::StackStep) -> bool {
    reason(step).is_some_and(|reason| reason.chars().count() > REASON_CHARS_MAX)
}

/// Returns a string like "2 of 3 running", followed by the reason if there is one.
fn counts(step: &v1::StackStep, reason: Option<String>) -> String {
    if step.awaits_before_update {
        let activity = reason.unwrap_or_else(|| "running before_update".to_owned());
        return format!("{activity}; new tasks start after it, and any old ones keep serving");
    }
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

/// Returns the line about a step, or `None` if its state is not worth a line.
fn line(step: &v1::StackStep) -> Option<String> {
    let name = &step.name;
    let noun = plan::noun(step.kind());
    let ready = as_usize(step.ready);
    let complete = as_usize(step.complete);
    Some(match (step.state(), step.action()) {
        (State::Pending | State::Unspecified, _)
        | (State::Done, Action::Wait | Action::Restore) => return None,
        (State::Running, Action::Remove) => format!("{name}: waiting until its tasks have stopped"),
        (State::Running, _) if step.is_stopped => return None,
        (State::Running, _) => format!("{name}: {}", counts(step, reason(step))),
        (State::Done, Action::Remove) => format!("removed {noun} {name}"),
        (State::Done, _) if step.is_stopped => {
            format!("{noun} {name} is deployed, but not started")
        }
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

/// Returns the live display of a terminal: the number of finished steps, and a bar for each running one.
fn bars(steps: &[v1::StackStep]) -> Vec<String> {
    let finished = steps
        .iter()
        .filter(|step| matches!(step.state(), State::Done | State::Failed));
    let mut lines = vec![format!(
        "{} of {} done",
        finished.count(),
        counted(steps.len(), "step")
    )];
    let running_steps: Vec<_> = steps
        .iter()
        .filter(|step| step.state() == State::Running && !step.is_stopped)
        .take(BARS_MAX)
        .collect();
    let name_lengths = running_steps.iter().map(|step| step.name.len());
    let name_width = name_lengths.max().unwrap_or_default();
    for step in running_steps {
        let bar = bar(as_usize(step.ready), as_usize(step.slots), BAR_WIDTH);
        let text = if step.action() == Action::Remove {
            "stopping".to_owned()
        } else {
            let short_reason = reason(step).map(|reason| cut(&reason, REASON_CHARS_MAX));
            counts(step, short_reason)
        };
        lines.push(format!("{:name_width$} {bar} {text}", step.name));
    }
    lines
}

/// Judges the last response about a deployment. Returns `true` if it has succeeded, and `false` if it is still in
/// progress. The error is the report of its failure.
pub(super) fn outcome(stack: &str, last_response: &v1::WatchStackResponse) -> Result<bool, String> {
    let Some(revision) = &last_response.revision else {
        return Err(format!(
            "stack {stack} was removed during its deployment; deploy it again if that was a \
             mistake"
        ));
    };
    let number = revision.number;
    let mut lines = Vec::new();
    let mut advice = String::new();
    if let Some(failure) = &revision.failure {
        lines.push(describe_failure(failure));
        advice = next_step(failure);
    }
    match revision.status() {
        Status::Deployed if last_response.rejoin_failure.is_empty() => return Ok(true),
        Status::Deployed => lines.push(format!(
            "revision {number} of stack {stack} is deployed, but some of its tasks have not rejoined its home: {}\n\
             they keep serving on other nodes; fix the cause and run the same command again",
            one_line(&last_response.rejoin_failure)
        )),
        Status::Deploying | Status::RollingBack => return Ok(false),
        Status::Cancelled => lines.push(format!(
            "a rollback has cancelled revision {number} of stack {stack}; \
             `muster stack history {stack}` shows it"
        )),
        Status::RolledBack => {
            lines.extend(plan::skipped_jobs(&last_response.skipped_jobs));
            lines.push(format!(
                "revision {number} is rolled back, and stack {stack} runs as before; {advice}fix \
                 the cause and deploy again"
            ));
        }
        Status::RollbackFailed => {
            for failure in last_response
                .steps
                .iter()
                .filter_map(|step| step.failure.as_ref())
            {
                lines.push(format!(
                    "the rollback has failed too: {}",
                    describe_failure(failure)
                ));
            }
            lines.push(format!(
                "stack {stack} is not restored completely; check `muster status`, then deploy \
                 again or run `muster stack rollback {stack}`"
            ));
        }
        Status::Failed | Status::Unspecified => lines.push(format!(
            "revision {number} of stack {stack} has stopped there, and nothing was undone; \
             {advice}fix the cause and run the same command again"
        )),
    }
    Err(lines.join("\n"))
}

/// Returns the summary of a failure, followed by indented lines about the task that has caused it.
fn describe_failure(failure: &v1::StackFailure) -> String {
    let mut details = Vec::new();
    if let Some(task) = &failure.task
        && let Ok(task_failure) = read_failure(task.clone())
    {
        details.push(report::failed_task(&failure.name, &task_failure));
    }
    format!(
        "{}{}",
        one_line(&failure.summary),
        problem::indented(details)
    )
}

/// Returns the beginning of the advice after a failure. It is empty or ends with a comma, so more advice can follow.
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
    fn a_deployment_whose_tasks_have_not_rejoined_is_no_success() {
        let mut response = v1::WatchStackResponse {
            revision: Some(v1::StackRevision {
                status: Status::Deployed.into(),
                ..v1::StackRevision::default()
            }),
            ..v1::WatchStackResponse::default()
        };
        assert_eq!(outcome("shop", &response), Ok(true));
        response.rejoin_failure = "node n1 is down".to_owned();
        let error = outcome("shop", &response).expect_err("a failure");
        assert!(error.contains("its home: node n1 is down"), "{error}");
    }

    #[test]
    fn a_stopped_service_is_reported_without_counts() {
        let step = |state: State| v1::StackStep {
            kind: Kind::Service.into(),
            name: "web".to_owned(),
            state: state.into(),
            is_stopped: true,
            ..v1::StackStep::default()
        };
        assert_eq!(line(&step(State::Running)), None);
        assert_eq!(bars(&[step(State::Running)]), ["0 of 1 step done"]);
        assert_eq!(
            line(&step(State::Done)).as_deref(),
            Some("service web is deployed, but not started")
        );
    }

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
