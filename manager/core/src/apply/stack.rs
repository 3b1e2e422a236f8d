//! Applies the commands about stacks, which record revisions and begin and finish their deployments.
//!
//! Invariants:
//! - A deployment begins completely or not at all, and only if the stack has not changed since its plan was made.
//! - A command about a deployment is rejected unless it names the stack's present one.
//! - A stack always keeps its latest revision, and the last one that was deployed completely.

mod contents;
mod home;
mod step;

use std::sync::Arc;

use muster_types::{
    id::RequestId,
    stack::{
        Deployment, DeploymentStage, FailureReason, Release, ReleaseFile, RevisionCause,
        RevisionStatus, Stack, StackRevision, StepAction, StepFailure, owner,
    },
    version::Version,
};

pub(crate) use self::step::is_held_by_tasks;
use super::{EntryStamp, TouchedObjects, network};
use crate::{
    cluster::events,
    command::{BeginDeployment, ReleaseSource, Schedule, StackCommand},
    migrate::replay,
    rejection::Rejection,
    stacks::{release, release::rotation},
    state::{ReleasePart, State},
};

/// Number of revisions that a stack keeps, as in Kubernetes and Helm.
const REVISIONS_MAX: usize = 10;
/// Maximum number of releases that are uploaded at the same time. Each can have 64 MiB.
const UPLOADS_MAX: usize = 4;

pub(super) fn apply(
    state: &mut State,
    stamp: EntryStamp,
    command: &StackCommand,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    match command {
        StackCommand::Upload { upload, parts } => store_parts(state, stamp, *upload, parts)?,
        StackCommand::Discard { upload } => _ = state.stacks.uploads.remove(upload),
        StackCommand::Begin(command) => atomically(state, touched, |state, touched| {
            begin(state, stamp, command, touched)
        })?,
        StackCommand::Step {
            stack,
            deployment,
            step,
            event,
        } => {
            active_stack(state, stack, *deployment)?;
            step::apply(state, stamp, stack, *step, event, touched)?;
        }
        StackCommand::Finish {
            stack,
            deployment,
            failure,
            rollback,
        } => {
            let mut row = active_stack(state, stack, *deployment)?.clone();
            let rolls_back = match rollback {
                Some(schedule) if !row.is_rolling_back() => begin_rollback(
                    state,
                    stamp,
                    row.clone(),
                    failure.clone(),
                    schedule,
                    touched,
                )
                .is_ok(),
                Some(_) | None => false,
            };
            if !rolls_back {
                finish(&mut row, failure.clone());
                contents::update(state, &mut row, &[]);
                state.stacks.rows.insert(row.name.clone(), Arc::new(row));
                forget_empty(state);
            }
        }
        StackCommand::NoteRoutes {
            stack,
            deployment,
            failure,
        } => {
            let row = state
                .stacks
                .rows
                .get_mut(stack)
                .filter(|row| row.deployment.id == *deployment);
            let latest = row
                .and_then(|row| Arc::make_mut(row).revisions.last_mut())
                .filter(|latest| latest.status == RevisionStatus::Deployed);
            latest
                .ok_or_else(|| Rejection::StackChanged(stack.clone()))?
                .failure
                .clone_from(failure);
        }
        StackCommand::Home { stack, command } => {
            home::apply(state, stamp, stack, command, touched)?
        }
        StackCommand::Forget { stack } => {
            let forgotten = state.stacks.rows.remove(stack);
            if let Some(latest_move) = forgotten.as_ref().and_then(|row| row.latest_move.as_ref()) {
                home::touch_tasks(latest_move, touched);
            }
        }
    }
    touched.stacks = true;
    Ok(stamp.version())
}

/// Replaces the steps of a failed deployment with those of its rollback. It changes nothing if that is rejected.
fn begin_rollback(
    state: &mut State,
    stamp: EntryStamp,
    mut row: Stack,
    failure: Option<Box<StepFailure>>,
    schedule: &Schedule,
    touched: &mut TouchedObjects,
) -> Result<(), Rejection> {
    row.deployment.baseline = release::undoing(state, &row).map(Arc::new);
    contents::update(state, &mut row, &[]);
    set_status(&mut row, RevisionStatus::RollingBack, failure);
    atomically(state, touched, |state, touched| {
        start(state, stamp, row, schedule, touched)
    })
}

/// Stops all deployments and moves. In a recovered or restored state, their remaining steps may be long outdated.
pub(crate) fn interrupt_deployments(state: &mut State) {
    home::interrupt_moves(state);
    for row in state.stacks.rows.values_mut().filter(|row| row.is_active()) {
        let failure = StepFailure::new(&row.name, FailureReason::Interrupted, "");
        finish(Arc::make_mut(row), Some(Box::new(failure)));
    }
}

/// Forgets the stacks whose last object is gone, as after `docker stack rm`.
pub(super) fn forget_empty(state: &mut State) {
    let has_objects = |stack: &str| {
        let services = state.services().map(|service| &service.spec.labels);
        let networks = state.networks().map(|network| &network.spec.labels);
        let files = state.files.rows().map(|file| &file.spec.labels);
        networks
            .chain(files)
            .chain(services)
            .any(|labels| owner(labels) == Some(stack))
    };
    let empty: Vec<String> = state
        .stacks()
        .filter(|stack| !stack.is_active() && !has_objects(&stack.name))
        .map(|stack| stack.name.clone())
        .collect();
    for name in empty {
        state.stacks.rows.remove(&name);
    }
}

/// Makes several changes, or none if one of them is rejected.
fn atomically<T>(
    state: &mut State,
    touched: &mut TouchedObjects,
    change: impl FnOnce(&mut State, &mut TouchedObjects) -> Result<T, Rejection>,
) -> Result<T, Rejection> {
    let mut draft = state.clone();
    let mut draft_touched = touched.clone();
    let result = change(&mut draft, &mut draft_touched)?;
    *state = draft;
    *touched = draft_touched;
    Ok(result)
}

/// Returns the stack if this deployment of it is in progress.
fn active_stack<'a>(
    state: &'a State,
    stack: &str,
    deployment: Version,
) -> Result<&'a Stack, Rejection> {
    let row = state.stack(stack);
    row.filter(|row| row.is_active() && row.deployment.id == deployment)
        .ok_or_else(|| Rejection::StackChanged(stack.to_owned()))
}

fn store_parts(
    state: &mut State,
    stamp: EntryStamp,
    id: RequestId,
    parts: &[ReleasePart],
) -> Result<(), Rejection> {
    let uploads = &mut state.stacks.uploads;
    if uploads.len() >= UPLOADS_MAX && !uploads.contains_key(&id) {
        return Err(Rejection::TooManyUploads);
    }
    let upload = Arc::make_mut(uploads.entry(id).or_default());
    upload.updated_at = stamp.at;
    upload.parts.extend_from_slice(parts);
    Ok(())
}

/// Records a new revision, and starts its deployment. A rollback cancels a deployment that is in progress.
fn begin(
    state: &mut State,
    stamp: EntryStamp,
    command: &BeginDeployment,
    touched: &mut TouchedObjects,
) -> Result<(), Rejection> {
    let BeginDeployment {
        stack,
        author,
        basis,
        known_services,
        source,
        takes_over,
        schedule,
    } = command;
    let changed = || Rejection::StackChanged(stack.clone());
    let mut row = state.stack(stack).cloned().unwrap_or_else(|| Stack {
        name: stack.clone(),
        revisions: Vec::new(),
        deployment: Deployment::default(),
        contents: [].into(),
        rotated: [].into(),
        rolled_back: [].into(),
        latest_move: None,
        was_together: false,
    });
    if row.is_active() {
        match source {
            ReleaseSource::New { .. } => return Err(Rejection::StackDeploying(stack.clone())),
            ReleaseSource::Revision(_) | ReleaseSource::RevisionWithSecrets(..) => {
                set_status(&mut row, RevisionStatus::Cancelled, None);
            }
        }
    }

    if row.deployment.id.max(row.deployment.last_start) > *basis
        || release::has_newer_file(state, stack, *basis)
        || known_services.is_some_and(|planned| planned != release::known_services(state, stack))
    {
        return Err(changed());
    }
    let mut parts = Vec::new();
    let rollback_to = |to: u64, kept: &[ReleaseFile]| {
        let release = rotation::with_secrets(&row.revision(to)?.release, kept);
        Some((RevisionCause::Rollback { to }, release))
    };
    let (cause, release) = match source {
        ReleaseSource::Revision(to) => rollback_to(*to, &[]).ok_or_else(changed)?,
        ReleaseSource::RevisionWithSecrets(to, kept) => {
            rollback_to(*to, kept).ok_or_else(changed)?
        }
        ReleaseSource::New {
            upload,
            parts: last,
            on_failure,
        } => {
            if let Some((id, count)) = upload {
                let upload = state.stacks.uploads.remove(id);
                let upload = upload
                    .filter(|upload| upload.parts.len() == *count)
                    .ok_or_else(changed)?;
                parts = Arc::unwrap_or_clone(upload).parts;
            }
            parts.extend_from_slice(last);
            let release = Release {
                on_failure: *on_failure,
                ..assemble_release(&parts, row.latest())
            };
            (RevisionCause::Deploy, Arc::new(release))
        }
    };
    let baseline = Arc::new(release::current(state, stack));
    if replay::records_rolled_back_images(state) {
        let images = crate::images::rolled_back_in(state, stack);
        row.rolled_back = images
            .map(|(image, _)| (image.digest.clone(), image.pushed_at))
            .collect();
    }
    if *takes_over {
        record_revision(
            &mut row,
            stamp,
            RevisionCause::Takeover,
            Arc::clone(&baseline),
            Vec::new(),
        );
        set_status(&mut row, RevisionStatus::Deployed, None);
    }
    let steps = schedule.steps.iter();
    let changed = steps.filter(|step| {
        step.action.stage() < DeploymentStage::PruneRest && step.action != StepAction::AwaitService
    });
    record_revision(
        &mut row,
        stamp,
        cause,
        release,
        changed.map(|step| step.name.clone()).collect(),
    );
    if let Some(latest) = row.revisions.last_mut() {
        latest.author.clone_from(author);
    }
    row.deployment.baseline = Some(baseline);
    contents::update(state, &mut row, &parts);
    start(state, stamp, row, schedule, touched)
}

/// Builds a release from its uploaded parts. Unchanged services share their memory with the latest revision.
fn assemble_release(parts: &[ReleasePart], latest: Option<&StackRevision>) -> Release {
    let mut release = Release::default();
    for part in parts {
        match part {
            ReleasePart::Service(service) => {
                let name = &service.spec.name;
                let recorded = latest.and_then(|latest| latest.release.services.get(name));
                let service = recorded
                    .filter(|recorded| *recorded == service)
                    .unwrap_or(service);
                release.services.insert(name.clone(), Arc::clone(service));
            }
            ReleasePart::Network(spec) => {
                _ = release.networks.insert(spec.name.clone(), (**spec).clone())
            }
            ReleasePart::File(file) => release.files.push(file.clone()),
            ReleasePart::Content(..) => {}
        }
    }
    release
        .files
        .sort_by(|left, right| left.key().cmp(&right.key()));
    release
}

fn record_revision(
    row: &mut Stack,
    stamp: EntryStamp,
    cause: RevisionCause,
    release: Arc<Release>,
    changed: Vec<String>,
) {
    row.revisions.push(StackRevision {
        number: row
            .latest()
            .map_or(1, |latest| latest.number.saturating_add(1)),
        version: stamp.version(),
        created_at: stamp.at,
        author: String::new(),
        cause,
        status: RevisionStatus::Deploying,
        failure: None,
        changed,
        release,
    });
    while row.revisions.len() > REVISIONS_MAX && drop_oldest(row) {}
}

/// Drops the oldest revision, but never the latest or the last one that worked. Returns false if none is left
/// to drop.
fn drop_oldest(row: &mut Stack) -> bool {
    let kept_numbers = [row.latest(), row.last_deployed()]
        .map(|revision| revision.map(|revision| revision.number));
    let oldest = row
        .revisions
        .iter()
        .position(|revision| !kept_numbers.contains(&Some(revision.number)));
    let Some(position) = oldest else {
        return false;
    };
    row.revisions.remove(position);
    true
}

/// Stores the row with new steps, and gives the stack the networks, secrets and configs of their target.
fn start(
    state: &mut State,
    stamp: EntryStamp,
    mut row: Stack,
    schedule: &Schedule,
    touched: &mut TouchedObjects,
) -> Result<(), Rejection> {
    let changed = || Rejection::StackChanged(row.name.clone());
    let target = row.target().ok_or_else(changed)?;
    for file in &target.files {
        contents::put_file(state, stamp, &row, file, touched)?;
    }
    for (id, name) in &schedule.networks {
        network::create(
            state,
            stamp,
            *id,
            target.networks.get(name).ok_or_else(changed)?,
        )?;
        events::of_network(None, state.network(*id), &mut touched.events);
    }
    row.deployment.id = stamp.version();
    row.deployment.steps.clone_from(&schedule.steps);
    row.deployment
        .skipped_jobs
        .clone_from(&schedule.skipped_jobs);
    state.stacks.rows.insert(row.name.clone(), Arc::new(row));
    Ok(())
}

fn finish(row: &mut Stack, failure: Option<Box<StepFailure>>) {
    let is_undoing = row
        .latest()
        .is_some_and(|latest| latest.status == RevisionStatus::RollingBack);
    let status = match (is_undoing, &failure) {
        (false, None) => RevisionStatus::Deployed,
        (false, Some(_)) => RevisionStatus::Failed,
        (true, None) => RevisionStatus::RolledBack,
        (true, Some(_)) => RevisionStatus::RollbackFailed,
    };
    set_status(row, status, failure);
    row.deployment.baseline = None;
}

/// Sets the status of the latest revision. It keeps its first failure; that of its rollback is in the steps.
fn set_status(row: &mut Stack, status: RevisionStatus, failure: Option<Box<StepFailure>>) {
    if let Some(latest) = row.revisions.last_mut() {
        latest.status = status;
        latest.failure = latest.failure.take().or(failure);
    }
}
