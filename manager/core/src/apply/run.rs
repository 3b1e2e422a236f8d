//! Applies the commands about scheduled runs and about `before_update`.

use std::sync::Arc;

use muster_types::{
    id::ServiceId,
    runs::{HookState, OverlapPolicy, RUNS_KEPT, RunRecord, RunResult, ScheduleState, ServiceRole},
    schedule::DueRun,
    service::Service,
    task_state::DesiredState,
    time::Timestamp,
    version::{TemplateVersion, Version},
};

use super::{EntryStamp, TouchedObjects, file_pins, service};
use crate::{
    command::RunCommand,
    migrate::replay,
    rejection::{Rejection, RunError},
    services::runs::single,
    state::State,
};

/// The number of `before_update` runs of a service whose logs are kept.
const HOOKS_KEPT: usize = 3;

pub(super) fn apply(
    state: &mut State,
    stamp: EntryStamp,
    id: ServiceId,
    command: &RunCommand,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    let before = state
        .service(id)
        .ok_or(Rejection::NoSuchService(id))?
        .clone();
    let mut after = Service {
        version: stamp.version(),
        ..before.clone()
    };
    let hook_id = single::hook_id(&before);
    let pending = after
        .rollout
        .as_deref_mut()
        .filter(|rollout| rollout.hook == Some(HookState::Pending));
    match command {
        RunCommand::StartHook => {
            let rollout = pending
                .filter(|_| state.service(hook_id).is_none())
                .ok_or(RunError::Stale)?;
            let settings = before.spec.runs.before_update().ok_or(RunError::Stale)?;
            let spec = single::hook(state, &before, settings);
            match service::create(state, stamp, hook_id, &spec, touched) {
                Ok(_) => rollout.message = format!("running before_update as job {}", spec.name),
                Err(why) => {
                    rollout.hook = Some(HookState::Failed(format!(
                        "before_update cannot start: {why}"
                    )))
                }
            }
        }
        RunCommand::FinishHook { run, .. } if *run == id => return Err(RunError::Stale.into()),
        RunCommand::FinishHook { run, error, task } => {
            retire_hook(state, stamp, id, *run, touched)?;
            if let Some(rollout) = pending.filter(|_| *run == hook_id) {
                rollout.hook = error.clone().map(HookState::Failed);
                rollout.progressed_at = stamp.at;
                rollout.failures.extend(task.clone());
                if rollout.state.is_moving() {
                    rollout.message = error.clone().unwrap_or_else(|| {
                        "before_update has succeeded; replacing tasks by the new version".to_owned()
                    });
                }
            }
        }
        RunCommand::Plan {
            replaces,
            cursor,
            at,
        } => {
            let schedule = schedule_of(&mut after)?;
            if schedule.is_paused || schedule.cursor.as_ref().map(|cursor| cursor.next) != *replaces
            {
                return Err(RunError::Stale.into());
            }
            schedule.cursor = Some(cursor.clone());
            schedule.moved_at = *at;
        }
        RunCommand::SetPaused(is_paused) => {
            let schedule = schedule_of(&mut after)?;
            if schedule.is_paused != *is_paused {
                schedule.is_paused = *is_paused;
                schedule.cursor = None;
                schedule.moved_at = stamp.at;
            }
        }
        RunCommand::Finish {
            number,
            result,
            detail,
            at,
        } => {
            let schedule = schedule_of(&mut after)?;
            schedule
                .running()
                .filter(|run| run.number == *number)
                .ok_or(RunError::Stale)?;
            finish(schedule, *result, detail, *at);
        }
        RunCommand::Stop { at } => stop(&mut after, *at)?,
        RunCommand::Miss { due, at } => {
            let schedule = advance(&mut after, Some(*due), *at)?;
            let why = "it could not start within its time to catch up";
            record(schedule, Some(due.due), *at, Err((RunResult::Missed, why)));
        }
        RunCommand::Start { due, at } => {
            start(&mut after, stamp, *due, *at)?;
            if after.template_version != before.template_version {
                renew_files(state, &mut after)?;
            }
        }
    }
    touched.service(Some(&before), Some(&after));
    state.put_service(after);
    Ok(stamp.version())
}

/// Removes the job of a `before_update`. The tasks of the last ones stay for their logs.
fn retire_hook(
    state: &mut State,
    stamp: EntryStamp,
    of: ServiceId,
    run: ServiceId,
    touched: &mut TouchedObjects,
) -> Result<(), Rejection> {
    if !replay::keeps_finished_hooks(state) {
        return service::remove(state, stamp, run, touched).map(drop);
    }
    let job = state
        .remove_service(run)
        .ok_or(Rejection::NoSuchService(run))?;
    touched.service(Some(&job), None);
    service::dismiss_tasks(state, stamp, run, DesiredState::Shutdown, touched);
    let kept = state.finished_hooks.entry(of).or_default();
    kept.push(run);
    if kept.len() > HOOKS_KEPT {
        let oldest = kept.remove(0);
        service::dismiss_tasks(state, stamp, oldest, DesiredState::Remove, touched);
    }
    Ok(())
}

fn schedule_of(service: &mut Service) -> Result<&mut ScheduleState, RunError> {
    if service.spec.role == ServiceRole::Held {
        return Err(RunError::Held(service.spec.name.clone()));
    }
    let schedule = service
        .run
        .as_mut()
        .and_then(|run| Arc::make_mut(run).schedule.as_deref_mut());
    schedule.ok_or_else(|| RunError::NoSchedule(service.spec.name.clone()))
}

/// Moves the cursor past the due time.
fn advance(
    service: &mut Service,
    due: Option<DueRun>,
    at: Timestamp,
) -> Result<&mut ScheduleState, RunError> {
    let schedule = schedule_of(service)?;
    if let Some(due) = due {
        if !schedule
            .cursor
            .as_mut()
            .is_some_and(|cursor| cursor.start(due))
        {
            return Err(RunError::Stale);
        }
        schedule.moved_at = at;
    }
    Ok(schedule)
}

fn start(
    service: &mut Service,
    stamp: EntryStamp,
    due: Option<DueRun>,
    at: Timestamp,
) -> Result<(), RunError> {
    let overlap = service
        .spec
        .runs
        .schedule()
        .map_or(OverlapPolicy::Skip, |settings| settings.overlap);
    let name = service.spec.name.clone();
    let since = TemplateVersion(stamp.position.index);
    let schedule = advance(service, due, at)?;
    let due = due.map(|run| run.due);
    match overlap {
        _ if schedule.running().is_none() => {}
        OverlapPolicy::Replace => finish(
            schedule,
            RunResult::Replaced,
            "it has not finished before the next one",
            at,
        ),
        OverlapPolicy::Skip if due.is_some() => {
            record(
                schedule,
                due,
                at,
                Err((RunResult::Skipped, "the last run has not finished")),
            );
            return Ok(());
        }
        OverlapPolicy::Skip | OverlapPolicy::Queue => return Err(RunError::Running(name)),
    }
    record(schedule, due, at, Ok(since));
    schedule.unfinished.clear();
    service.template_version = since;
    if let Some(run) = service.run.as_mut().map(Arc::make_mut) {
        run.since = since;
        run.started_at = stamp.at;
        run.completed.clear();
    }
    Ok(())
}

/// The planner stops the tasks of a schedule that has no run.
fn stop(service: &mut Service, at: Timestamp) -> Result<(), RunError> {
    let name = service.spec.name.clone();
    let schedule = schedule_of(service)?;
    schedule.running().ok_or(RunError::NotRunning(name))?;
    finish(schedule, RunResult::Stopped, "", at);
    Ok(())
}

fn finish(schedule: &mut ScheduleState, result: RunResult, detail: &str, at: Timestamp) {
    for run in schedule
        .records
        .iter_mut()
        .filter(|run| run.result == RunResult::Running)
    {
        run.result = result;
        run.detail = detail.to_owned();
        run.finished_at = Some(at);
    }
}

/// Of several runs in a row that did not start, only the last is kept.
fn record(
    schedule: &mut ScheduleState,
    due: Option<Timestamp>,
    at: Timestamp,
    started: Result<TemplateVersion, (RunResult, &str)>,
) {
    let records = &mut schedule.records;
    let (result, detail) = started.err().unwrap_or((RunResult::Running, ""));
    let number = records.last().map_or(1, |last| last.number + 1);
    records.pop_if(|last| last.since.is_none() && started.is_err());
    records.push(RunRecord {
        number,
        due,
        since: started.ok(),
        started_at: at,
        finished_at: started.is_err().then_some(at),
        result,
        detail: detail.to_owned(),
    });
    while records.iter().filter(|run| run.since.is_some()).count() > RUNS_KEPT {
        records.remove(0);
    }
}

/// Each run gets the newest content of its secrets and configs.
fn renew_files(state: &State, job: &mut Service) -> Result<(), Rejection> {
    job.spec
        .task
        .container
        .files
        .iter_mut()
        .for_each(|file| file.pin = None);
    job.spec = file_pins::pinned(state, &job.spec)?.into_owned();
    job.template = Arc::new(job.spec.template());
    Ok(())
}
