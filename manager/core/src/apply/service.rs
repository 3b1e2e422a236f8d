//! Commands about services. This module decides whether an update starts a rollout. The rules for
//! `previous` are in `docs/adr/0005-previous-spec.md`.

use std::sync::Arc;

use muster_types::{
    canary::AnalysisState,
    id::{ServiceId, TaskId},
    rollout::{PauseReason, Rollout, RolloutState},
    runs::{HookState, ServiceRole},
    service::{PreviousSpec, Service, ServiceSpec},
    task::Template,
    task_state::DesiredState,
    time::Timestamp,
    version::{TemplateVersion, Version},
};

use super::{EntryStamp, TouchedObjects, deployment_guard, file_pins, job};
use crate::{
    migrate::replay,
    plan::allocate,
    rejection::{Rejection, RunError},
    services::task_steps,
    state::State,
};

pub(super) fn create(
    state: &mut State,
    stamp: EntryStamp,
    id: ServiceId,
    spec: &ServiceSpec,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    deployment_guard::check_unscheduled(state, &spec.labels, |name| name == spec.name)?;
    let service = created(state, stamp, id, spec)?;
    touched.service(None, Some(&service));
    state.put_service(service);
    Ok(stamp.version())
}

/// Returns the row of a new service.
pub(super) fn created(
    state: &State,
    stamp: EntryStamp,
    id: ServiceId,
    spec: &ServiceSpec,
) -> Result<Service, Rejection> {
    if let Some(other) = state
        .service_named(&spec.name)
        .or_else(|| state.service(id))
    {
        return Err(Rejection::NameTaken {
            name: other.spec.name.clone(),
            id: other.id,
        });
    }
    if let Some(left_over) = state.tasks_of_service(id).next() {
        return Err(Rejection::NameTaken {
            name: left_over.service_name.clone(),
            id,
        });
    }
    let spec = &*file_pins::pinned(state, spec)?;
    let allocation = allocate::service(state, id, spec)?;
    let mut service = Service {
        id,
        version: stamp.version(),
        created_at: stamp.at,
        updated_at: stamp.at,
        ports: allocation.ports,
        virtual_addresses: allocation.virtual_addresses,
        template: Arc::new(spec.template()),
        template_version: TemplateVersion(stamp.position.index),
        spec: spec.clone(),
        previous: None,
        rollout: first_rollout(spec, stamp),
        run: job::first_run(spec, stamp),
    };
    if spec.runs.origin().is_some_and(|origin| origin.is_complete) {
        job::count_as_complete(state, &mut service);
    }
    Ok(service)
}

pub(super) fn update(
    state: &mut State,
    stamp: EntryStamp,
    id: ServiceId,
    read: Version,
    spec: &ServiceSpec,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    let before = read_at(state, id, read)?;
    deployment_guard::check_unscheduled(state, &before.spec.labels, |name| {
        name == before.spec.name
    })?;
    let renewed = job::with_newest_files(before, spec);
    let spec = file_pins::pinned(state, renewed.as_ref().unwrap_or(spec))?;
    let Some(after) = updated(state, stamp, before, &spec)? else {
        return Ok(before.version);
    };
    touched.service(Some(before), Some(&after));
    state.put_service(after);
    Ok(stamp.version())
}

/// Returns the service with the new spec, or None if the update changes nothing.
pub(super) fn updated(
    state: &State,
    stamp: EntryStamp,
    before: &Service,
    spec: &ServiceSpec,
) -> Result<Option<Service>, Rejection> {
    check_identity(&before.spec, spec)?;
    // The admission has seen the service before the undo of its import, and a step of a deployment comes later.
    if before.spec.role == ServiceRole::Held
        && spec.role != ServiceRole::Held
        && replay::protects_held_services(state)
    {
        return Err(RunError::Held(spec.name.clone()).into());
    }
    let allocation = allocate::service(state, before.id, spec)?;
    let (template, template_version) = number_template(before, spec, stamp);
    let mut rollout = match &before.run {
        Some(_) => None,
        None => rollout_after(before, spec, template_version, stamp.at),
    };
    if let Some(rollout) = &mut rollout {
        hold_for_hook(rollout, Some(before), spec);
    }
    if before.spec == *spec && before.rollout == rollout {
        return Ok(None);
    }
    let mut after = Service {
        id: before.id,
        version: stamp.version(),
        created_at: before.created_at,
        updated_at: stamp.at,
        previous: previous_after(before, spec, template_version),
        run: job::run_after(before, spec, &template, stamp),
        spec: spec.clone(),
        template,
        template_version,
        ports: allocation.ports,
        virtual_addresses: allocation.virtual_addresses,
        rollout,
    };
    // The removal of a schedule starts no run.
    if before
        .schedule()
        .is_some_and(|schedule| schedule.running().is_none())
    {
        job::count_as_complete(state, &mut after);
    }
    Ok(Some(after))
}

/// Rolls the service back to its previous spec on request. As in Swarm, the current spec becomes
/// the previous one so that a second rollback undoes the first.
pub(super) fn roll_back(
    state: &mut State,
    stamp: EntryStamp,
    id: ServiceId,
    read: Version,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    let before = read_at(state, id, read)?.clone();
    let Some(previous) = before.previous.as_deref() else {
        return Err(Rejection::NoPreviousSpec(before.spec.name));
    };
    if before.run.is_some() {
        let mut spec = previous.spec.clone();
        spec.copy_stop_from(&before.spec);
        return update(state, stamp, id, read, &spec, touched);
    }
    deployment_guard::check_unscheduled(state, &before.spec.labels, |name| {
        name == before.spec.name
    })?;
    file_pins::pinned(state, &previous.spec)?;
    crate::routing::check_files(state, &previous.spec)?;
    let allocation = allocate::service(state, id, &previous.spec)?;
    let mut after = task_steps::restore(state, &before, previous, allocation);
    // A further rollback must not start a version whose `before_update` has not succeeded.
    after.previous = before
        .hook()
        .is_none()
        .then(|| Arc::new(previous_of(&before)));
    after.version = stamp.version();
    after.updated_at = stamp.at;
    if after.template_version != before.template_version {
        let message = "rolling back to the previous spec, as requested".to_owned();
        let rollout = task_steps::begin_rollout(
            RolloutState::RollbackStarted,
            after.template_version,
            stamp.at,
            message,
        );
        let analysis = crate::routing::canary::split(state, &before)
            .filter(|_| {
                before
                    .rollout
                    .as_ref()
                    .is_some_and(|update| !update.state.is_rollback())
            })
            .map(|_| AnalysisState::Failed("rolled back by hand".to_owned()));
        after.rollout = Some(Box::new(Rollout {
            analysis,
            ..rollout
        }));
    }
    touched.service(Some(&before), Some(&after));
    state.put_service(after);
    Ok(stamp.version())
}

/// Removes a service. Its row is deleted immediately, which frees its name and ports. The rows of
/// its tasks are deleted once their agents have cleaned up.
pub(super) fn remove(
    state: &mut State,
    stamp: EntryStamp,
    id: ServiceId,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    let service = state
        .remove_service(id)
        .ok_or(Rejection::NoSuchService(id))?;
    touched.service(Some(&service), None);
    crate::images::unused::note_use(state, &service.spec.task);
    let hooks = state.finished_hooks.remove(&id).unwrap_or_default();
    for id in hooks.into_iter().chain([id]) {
        dismiss_tasks(state, stamp, id, DesiredState::Remove, touched);
    }
    Ok(stamp.version())
}

pub(super) fn dismiss_tasks(
    state: &mut State,
    stamp: EntryStamp,
    service: ServiceId,
    desired: DesiredState,
    touched: &mut TouchedObjects,
) {
    let tasks: Vec<TaskId> = state
        .tasks_of_service(service)
        .map(|task| task.id)
        .collect();
    for task in tasks {
        let edited = state.edit_task(task, |task| {
            task.version = stamp.version();
            task_steps::desire(task, desired);
        });
        if let Some((before, after)) = edited {
            touched.task(state, Some(&before), Some(&after));
        }
    }
}

pub(super) fn read_at(state: &State, id: ServiceId, read: Version) -> Result<&Service, Rejection> {
    let service = state.service(id).ok_or(Rejection::NoSuchService(id))?;
    if service.version == read {
        Ok(service)
    } else {
        Err(Rejection::ServiceChanged {
            read,
            now: service.version,
        })
    }
}

fn check_identity(before: &ServiceSpec, after: &ServiceSpec) -> Result<(), Rejection> {
    if before.name != after.name {
        return Err(Rejection::NameChanged(before.name.clone()));
    }
    if before.mode.is_job() != after.mode.is_job() {
        Err(Rejection::NotAJob)
    } else if before.mode.is_global() != after.mode.is_global() {
        Err(Rejection::ModeChanged)
    } else {
        Ok(())
    }
}

/// Returns the template of `spec` and its version. A template that the service still knows keeps
/// its version so that tasks which already run it are kept. The versions of a job only grow,
/// because they distinguish its runs.
fn number_template(
    before: &Service,
    spec: &ServiceSpec,
    stamp: EntryStamp,
) -> (Arc<Template>, TemplateVersion) {
    if spec.is_of(&before.template) {
        return (Arc::clone(&before.template), before.template_version);
    }
    match before
        .previous
        .as_deref()
        .filter(|previous| before.run.is_none() && spec.is_of(&previous.template))
    {
        Some(previous) => (Arc::clone(&previous.template), previous.template_version),
        None => (
            Arc::new(spec.template()),
            TemplateVersion(stamp.position.index),
        ),
    }
}

/// Returns the service's rollout after an update. A new template starts a rollout even if no
/// replica is wanted. Such a rollout completes immediately, so watching clients need no
/// special case. An update that changes nothing, or that changes the rollout settings, resumes a
/// paused rollout. Scaling or new labels leave it paused.
fn rollout_after(
    before: &Service,
    spec: &ServiceSpec,
    target: TemplateVersion,
    at: Timestamp,
) -> Option<Box<Rollout>> {
    if target != before.template_version {
        let message = "replacing tasks by the new version".to_owned();
        return Some(Box::new(task_steps::begin_rollout(
            RolloutState::Updating,
            target,
            at,
            message,
        )));
    }
    let rollout = before.rollout.clone()?;
    if resumed(rollout.state) == rollout.state {
        return Some(rollout);
    }
    // A user may raise the disruption budget for a drain, which says nothing about a failed version.
    let mut update = spec.update.clone();
    if !rollout.is_over_budget || rollout.hold != Some(PauseReason::Failure) {
        update.max_unavailable = before.spec.update.max_unavailable;
    }
    let rolls_out_otherwise = before.spec.update != update || before.spec.rollback != spec.rollback;
    // Canaries have to be promoted. An update that changes nothing does not release them.
    let unchanged = does_the_same(&before.spec, spec) && rollout.hold != Some(PauseReason::Canary);
    let corrects_hook = matches!(rollout.hook, Some(HookState::Failed(_)))
        && before.spec.runs.hook_as_written() != spec.runs.hook_as_written();
    if unchanged || rolls_out_otherwise || corrects_hook {
        Some(Box::new(taken_up_again(&rollout, at)))
    } else {
        Some(rollout)
    }
}

/// Returns whether the specs differ in nothing but a client's wording and credentials.
fn does_the_same(before: &ServiceSpec, after: &ServiceSpec) -> bool {
    // Destructured so that this code does not compile if it misses a field that is added later.
    let ServiceSpec {
        name,
        labels,
        runs,
        role,
        task,
        mode,
        update,
        rollback,
        endpoint,
        as_written: _,
        credentials: _,
    } = before;
    (name, labels, task, mode) == (&after.name, &after.labels, &after.task, &after.mode)
        && (runs, role) == (&after.runs, &after.role)
        && (update, rollback, endpoint) == (&after.update, &after.rollback, &after.endpoint)
}

/// Returns whether the update does nothing but stop or start the service. That makes no new version of it.
fn only_stops_or_starts(before: &ServiceSpec, after: &ServiceSpec) -> bool {
    if before.is_stopped() == after.is_stopped() {
        return false;
    }
    let mut marked = before.clone();
    marked.copy_stop_from(after);
    does_the_same(&marked, after)
}

/// Returns the state of a paused rollout after it is resumed.
pub(super) fn resumed(state: RolloutState) -> RolloutState {
    match state {
        RolloutState::Paused => RolloutState::Updating,
        RolloutState::RollbackPaused => RolloutState::RollbackStarted,
        RolloutState::Updating
        | RolloutState::Completed
        | RolloutState::RollbackStarted
        | RolloutState::RollbackCompleted => state,
    }
}

/// Resumes a rollout and forgives its failures. Finished slots stay finished.
pub(super) fn taken_up_again(rollout: &Rollout, at: Timestamp) -> Rollout {
    let fresh = task_steps::begin_rollout(
        resumed(rollout.state),
        rollout.target,
        at,
        "taken up again".to_owned(),
    );
    Rollout {
        done: rollout.done.clone(),
        canaries: rollout.canaries.clone(),
        trust: rollout.trust,
        hook: rollout.hook.as_ref().map(|_| HookState::Pending),
        ..fresh
    }
}

/// Returns the previous spec after an update. An update that supersedes an unfinished one keeps the
/// spec from before both, because the half-rolled one is not known to work. Scaling in the meantime
/// also applies to the spec that a rollback restores.
fn previous_after(
    before: &Service,
    spec: &ServiceSpec,
    target: TemplateVersion,
) -> Option<Arc<PreviousSpec>> {
    if does_the_same(&before.spec, spec) || only_stops_or_starts(&before.spec, spec) {
        return before.previous.clone();
    }
    let rollout = before.rollout.as_deref();
    if !rollout.is_some_and(|rollout| rollout.state.may_roll_back()) {
        return Some(Arc::new(previous_of(before)));
    }
    let mut kept = before
        .previous
        .clone()
        .filter(|previous| previous.template_version != target)?;
    if kept.spec.mode != spec.mode {
        Arc::make_mut(&mut kept).spec.mode = spec.mode;
    }
    if target == before.template_version && before.spec.endpoint.routes != spec.endpoint.routes {
        crate::routing::transition::carry_edit(
            &before.spec,
            spec,
            &mut Arc::make_mut(&mut kept).spec,
        );
    }
    Some(kept)
}

pub(super) fn previous_of(service: &Service) -> PreviousSpec {
    PreviousSpec {
        spec: service.spec.clone(),
        template: Arc::clone(&service.template),
        template_version: service.template_version,
    }
}

/// Holds a rollout for `before_update` if the spec has that, and its container is new or has not passed it yet.
fn hold_for_hook(rollout: &mut Rollout, before: Option<&Service>, spec: &ServiceSpec) {
    let is_new = before.is_none_or(|before| {
        before.hook().is_some() || before.spec.task.container != spec.task.container
    });
    let is_reverted = before.is_some_and(|before| {
        before.hook().is_some()
            && before
                .previous
                .as_ref()
                .is_some_and(|running| running.template_version == rollout.target)
    });
    if spec.runs.before_update().is_none() || is_reverted {
        rollout.hook = None;
    } else if is_new && rollout.hook.is_none() && rollout.state == RolloutState::Updating {
        rollout.hook = Some(HookState::Pending);
        "running before_update".clone_into(&mut rollout.message);
    }
}

/// A new service has a rollout only for `before_update`.
fn first_rollout(spec: &ServiceSpec, stamp: EntryStamp) -> Option<Box<Rollout>> {
    let mut rollout = task_steps::begin_rollout(
        RolloutState::Updating,
        TemplateVersion(stamp.position.index),
        stamp.at,
        String::new(),
    );
    hold_for_hook(&mut rollout, None, spec);
    (rollout.hook.is_some() && !spec.mode.is_job()).then(|| Box::new(rollout))
}
