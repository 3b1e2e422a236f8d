//! Decides when runs start and finish: those of schedules, and those of `before_update`.
//!
//! The leader proposes what [`agenda`] returns. `apply` accepts a due time only while the cursor is at it, so no leader
//! repeats a run. A single run is a job of its own beside its service ([`single`]).

pub mod single;

use std::{collections::BTreeSet, time::Duration};

use muster_types::{
    id::ServiceId,
    problem::{Problem, ProblemCause, SubjectKind},
    progress::SlotPhase,
    runs::{HookState, OverlapPolicy, RunKind, RunResult, ScheduleState, ServiceRole},
    schedule::{DueRun, ScheduleCursor},
    service::Service,
    show,
    stack::owner,
    task::{Slot, Task},
    task_state::TaskState,
    time::Timestamp,
};

use crate::{
    command::{Command, RunCommand},
    plan::{is_given_up, rollout_condition, words},
    services::progress::{Down, slots, slots::VersionFilter},
    state::State,
};

/// A clock that goes back further was wrong, and schedules follow it. Below that, no due time repeats.
const CLOCK_STEP_MAX: Duration = Duration::from_hours(3);
/// Time in which the planner gives a global job its tasks.
const SETTLE_TIME: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct RunAgenda {
    pub commands: Vec<Command>,
    /// Nothing else is due before this time, unless the state changes.
    pub wake_at: Timestamp,
    now: Timestamp,
}

#[must_use]
pub fn agenda(state: &State, down: &Down, now: Timestamp) -> RunAgenda {
    let mut agenda = RunAgenda {
        commands: Vec::new(),
        wake_at: Timestamp::MAX,
        now,
    };
    let mut with_hook = BTreeSet::new();
    for service in state.services() {
        let command = match (service.spec.role, service.schedule()) {
            (ServiceRole::Ordinary, Some(schedule)) => agenda
                .of_schedule(state, down, service, schedule)
                .map(|command| command.of(service.id)),
            (ServiceRole::Ordinary | ServiceRole::Held, _) => None,
            (ServiceRole::Run { of, kind }, _) if is_obsolete(state, service, of, kind) => {
                Some(Command::RemoveService { id: service.id })
            }
            (ServiceRole::Run { of, kind }, _) => match kind {
                RunKind::BeforeUpdate { timeout } => {
                    with_hook.insert(of);
                    let finish = agenda.of_hook(state, down, service, timeout);
                    finish.map(|command| command.of(of))
                }
                RunKind::Attached | RunKind::Detached | RunKind::Verification => None,
            },
        };
        agenda.commands.extend(command);
    }
    // The migration of an earlier update is not interrupted.
    let waiting = state.services().filter(|service| {
        service.hook() == Some(&HookState::Pending)
            && service
                .rollout
                .as_ref()
                .is_some_and(|rollout| rollout.state.is_moving())
            && !with_hook.contains(&service.id)
            && !service.is_dormant()
    });
    agenda
        .commands
        .extend(waiting.map(|service| RunCommand::StartHook.of(service.id)));
    agenda
}

/// Returns the jobs of the service's `before_update` that may have logs, oldest first.
pub fn hooks(state: &State, service: ServiceId) -> impl Iterator<Item = ServiceId> {
    let present = state.service(service).map(single::hook_id);
    let finished = state.finished_hooks.get(&service).into_iter().flatten();
    finished
        .copied()
        .chain(present.filter(|id| state.service(*id).is_some()))
}

/// Returns the job of `before_update` for the service's present rollout, once it has begun.
#[must_use]
pub fn present_hook(state: &State, service: &Service) -> Option<ServiceId> {
    let id = single::hook_id(service);
    hooks(state, service.id).find(|known| *known == id)
}

/// Returns the command that ends a migration or a detached run. Its output stays among the logs of its service.
#[must_use]
pub fn stop_single(state: &State, run: &Service) -> Option<Command> {
    let ServiceRole::Run {
        of,
        kind: RunKind::BeforeUpdate { .. } | RunKind::Detached,
    } = run.spec.role
    else {
        return None;
    };
    let finish = RunCommand::FinishHook {
        run: run.id,
        error: Some("before_update was stopped".to_owned()),
        task: None,
    };
    state.service(of).map(|_| finish.of(of))
}

/// Returns whether nothing waits for a single run any more.
fn is_obsolete(state: &State, run: &Service, of: ServiceId, kind: RunKind) -> bool {
    state.service(of).is_none_or(|of| match kind {
        RunKind::Attached | RunKind::Detached => false,
        RunKind::BeforeUpdate { .. } => {
            let mut tasks = state.tasks_of_service(run.id);
            single::hook_id(of) != run.id
                && tasks.all(|task| task.status.state < TaskState::Starting)
        }
        RunKind::Verification => {
            let mut active = state.operations().active.iter();
            active.all(|row| !row.run_ids().contains(&run.id))
        }
    })
}

impl RunAgenda {
    fn of_hook(
        &mut self,
        state: &State,
        down: &Down,
        job: &Service,
        timeout: Duration,
    ) -> Option<RunCommand> {
        let (result, detail, task) =
            self.outcome(state, down, job, job.created_at, Some(timeout))?;
        Some(RunCommand::FinishHook {
            run: job.id,
            error: (result != RunResult::Succeeded)
                .then(|| format!("before_update {result}: {detail}")),
            task: task.map(|task| rollout_condition::failure_of(task, detail)),
        })
    }

    fn has_reached(&mut self, time: Timestamp) -> bool {
        if time > self.now {
            self.wake_at = self.wake_at.min(time);
        }
        time <= self.now
    }

    fn of_schedule(
        &mut self,
        state: &State,
        down: &Down,
        service: &Service,
        progress: &ScheduleState,
    ) -> Option<RunCommand> {
        let settings = service.spec.runs.schedule()?;
        let at = self.now;
        if let Some(run) = progress.running()
            && service.spec.is_stopped()
        {
            return Some(RunCommand::Finish {
                number: run.number,
                result: RunResult::Stopped,
                detail: "the service is stopped; `muster start` starts it".to_owned(),
                at,
            });
        }
        if let Some(run) = progress.running()
            && let Some((result, detail, _)) =
                self.outcome(state, down, service, run.started_at, settings.timeout)
        {
            return Some(RunCommand::Finish {
                number: run.number,
                result,
                detail,
                at,
            });
        }
        if progress.is_paused || state.is_confined() {
            return None;
        }
        let Some(cursor) = progress.cursor.as_ref().filter(|cursor| {
            cursor.schedule == settings.schedule && progress.moved_at.since(at) <= CLOCK_STEP_MAX
        }) else {
            return Some(RunCommand::Plan {
                replaces: progress.cursor.as_ref().map(|cursor| cursor.next),
                cursor: ScheduleCursor::new(
                    &settings.schedule,
                    service.updated_at.max(progress.moved_at).min(at),
                ),
                at,
            });
        };
        if !self.has_reached(cursor.next)
            || settings.overlap == OverlapPolicy::Queue && progress.running().is_some()
        {
            return None;
        }
        // A due time during a stop passes without a record, so a start has nothing to catch up on.
        if service.spec.is_stopped() {
            return Some(RunCommand::Plan {
                replaces: Some(cursor.next),
                cursor: ScheduleCursor::new(&settings.schedule, at),
                at,
            });
        }
        let due: DueRun = cursor.due(at)?;
        let earliest = Timestamp::EPOCH + at.since(Timestamp::EPOCH + settings.catch_up);
        Some(
            if cursor
                .schedule
                .next_after(earliest)
                .is_some_and(|time| time <= at)
            {
                RunCommand::Start { due: Some(due), at }
            } else {
                RunCommand::Miss { due, at }
            },
        )
    }

    /// Returns the result of a job's run with its reason and its task, or `None` while it goes on.
    fn outcome<'a>(
        &mut self,
        state: &'a State,
        down: &Down,
        job: &Service,
        started_at: Timestamp,
        timeout: Option<Duration>,
    ) -> Option<(RunResult, String, Option<&'a Task>)> {
        let tasks: Vec<_> = state.tasks_of_service(job.id).collect();
        let slots = slots::of(job, &tasks, down, VersionFilter::Present);
        let open: Vec<_> = slots
            .iter()
            .filter(|slot| slot.phase != SlotPhase::Complete)
            .collect();
        // A global job gets its task on a node when that of the last run has stopped.
        let is_stopping = tasks.iter().any(|task| {
            task.holds_resources() && task.node_id.is_some_and(|node| !down.contains(&node))
        });
        if open.is_empty() && !is_stopping {
            return if let Some(slot) = abandoned_slot(job, &tasks) {
                let detail = match slot {
                    Slot::Number(_) => format!(
                        "task {}.{slot} was removed before it succeeded",
                        job.spec.name
                    ),
                    Slot::Node(node) => format!(
                        "its task on node {} was lost or stopped before it succeeded",
                        crate::volumes::node_name(state, node)
                    ),
                };
                Some((RunResult::Failed, detail, None))
            } else if slots.is_empty() && job.spec.mode.is_global() {
                let since = tasks
                    .iter()
                    .map(|task| task.status.at.min(self.now))
                    .fold(started_at, Timestamp::max);
                self.has_reached(since + SETTLE_TIME).then(|| {
                    (
                        RunResult::Failed,
                        "no node takes its tasks".to_owned(),
                        None,
                    )
                })
            } else if slots.is_empty() {
                // Validation rejects a schedule with 0 replicas, but a stored spec can have one.
                Some((RunResult::Failed, "it has 0 replicas".to_owned(), None))
            } else {
                Some((RunResult::Succeeded, String::new(), None))
            };
        }
        let is_over = open.iter().all(|slot| {
            slot.task
                .is_none_or(|task| slot.phase == SlotPhase::GivenUp && is_given_up(task, self.now))
        });
        if let Some(task) = open
            .iter()
            .filter_map(|slot| slot.task)
            .max_by_key(|task| task.status.at)
            .filter(|_| is_over)
        {
            return Some((RunResult::Failed, words::cause(task), Some(task)));
        }
        let limit = timeout.filter(|limit| self.has_reached(started_at + *limit))?;
        let waiting = open
            .iter()
            .find_map(|slot| slot.task?.waiting.as_ref())
            .map(|why| format!(" ({why})"));
        Some((
            RunResult::TimedOut,
            format!(
                "it has not finished within {}{}",
                show::duration(limit),
                waiting.unwrap_or_default()
            ),
            None,
        ))
    }
}

/// Returns a slot that has begun and not succeeded, of a run without open slots. A lost node, a drain or a lower
/// scale has taken it away.
fn abandoned_slot(job: &Service, tasks: &[&Task]) -> Option<Slot> {
    let run = job.run.as_deref()?;
    let has_succeeded = |slot| {
        run.completed.contains(&slot)
            // The run forgets the successes on a node that is removed.
            || tasks.iter().any(|task| task.slot == slot && run.has(task) && task.status.state == TaskState::Complete)
    };
    let begun = tasks
        .iter()
        .filter(|task| run.has(task) && task.node_id.is_some());
    let recorded = job
        .schedule()
        .and_then(|schedule| schedule.unfinished.first().copied());
    recorded.or_else(|| {
        begun
            .map(|task| task.slot)
            .find(|slot| !has_succeeded(*slot))
    })
}

pub(crate) fn problem(service: &Service) -> Option<Problem> {
    let schedule = service.schedule()?;
    let last = schedule
        .records
        .iter()
        .rfind(|record| match record.result {
            // A run that hangs would otherwise keep all later ones from starting, unseen.
            RunResult::Skipped => schedule
                .running()
                .is_some_and(|run| run.number + 2 < record.number),
            RunResult::Replaced => {
                schedule
                    .records
                    .iter()
                    .rev()
                    .take(4)
                    .filter(|run| run.result == RunResult::Replaced)
                    .count()
                    >= 3
            }
            RunResult::Running | RunResult::Stopped => false,
            RunResult::Succeeded | RunResult::Failed | RunResult::TimedOut | RunResult::Missed => {
                true
            }
        })
        .filter(|last| last.result != RunResult::Succeeded)?;
    Some(Problem {
        stack: owner(&service.spec.labels).map(str::to_owned),
        since: last.finished_at,
        ..Problem::new(
            SubjectKind::Service,
            &service.spec.name,
            ProblemCause::RunFailed {
                detail: format!(
                    "run {} {}{}: {}",
                    last.number,
                    if last.since.is_none() || last.result == RunResult::Replaced {
                        "was "
                    } else {
                        ""
                    },
                    last.result,
                    last.detail
                ),
            },
        )
    })
}
