//! Applies the commands about moves, backups, restores and verifications of volumes.
//!
//! [`crate::volumes::operations`] describes their steps and invariants. The leader decides on a state that may be
//! outdated, so the conditions for a beginning or a step are checked here again, as far as the state shows them.

mod stores;

use std::collections::BTreeSet;

use muster_types::{
    event::Action,
    id::{NodeId, OperationId, UploadId, VolumeId},
    node::Availability,
    time::Timestamp,
    version::Version,
    volume::{ExpectedContent, Volume},
};

pub(super) use self::stores::outdate_stored_states;
use super::{EntryStamp, TouchedObjects, node, service, volume};
use crate::{
    cluster::events,
    command::OperationCommand,
    migrate::replay,
    rejection::{OperationError, Rejection},
    state::{
        LeftCopy, OperationFailure, OperationKind, OperationSpec, OperationStep, State, StepOutput,
        VolumeDrain, VolumeOperation,
    },
    volumes::{
        operations::{dumps, moves, returns, verification},
        standbys,
    },
};

/// Number of finished operations that clients and nodes can still look up.
const FINISHED_MAX: usize = 200;

pub(super) fn apply(
    state: &mut State,
    stamp: EntryStamp,
    command: &OperationCommand,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    match command {
        OperationCommand::Begin(spec) => begin(state, stamp, spec, touched)?,
        OperationCommand::Advance { id, step, output } => {
            advance(state, stamp, *id, *step, output, touched)?
        }
        OperationCommand::Progress {
            id,
            done_bytes,
            total_bytes,
        } => {
            let operation = active_mut(state, *id)?;
            operation.done_bytes = *done_bytes;
            operation.total_bytes = *total_bytes;
            operation.progress_at = stamp.at;
        }
        OperationCommand::Fail { id, failure } => {
            let operation = active_mut(state, *id)?.clone();
            finish(state, stamp.at, operation, Some(failure.clone()), touched);
        }
        OperationCommand::Drain {
            id,
            version,
            spec,
            keeps_volumes,
        } => {
            let version = node::update(state, stamp, *id, *version, spec, touched)?;
            if spec.availability == Availability::Drain {
                drain(state, stamp, *id, *keeps_volumes, touched);
            }
            return Ok(version);
        }
        OperationCommand::ForgetCopy(copy) => state
            .operations_mut()
            .left_behind
            .retain(|left_copy| left_copy != copy),
        // Tasks may wait for the decision about a store.
        OperationCommand::PutStore { store, is_update } => {
            stores::put(state, store, *is_update)?;
            volume::touch_all(state, touched);
        }
        OperationCommand::ReplaceOriginal => {
            stores::replace_original(state);
            crate::routing::dns::set_inherited(state, false);
            volume::touch_all(state, touched);
        }
        OperationCommand::RemoveStore { name } => stores::remove(state, name)?,
        OperationCommand::SetBackups(changes) => stores::set_backups(state, changes)?,
        OperationCommand::FollowLabels(changes) => stores::follow_labels(state, changes),
        OperationCommand::BeginDefaultBackups => stores::begin_default_backups(state, stamp.at),
        OperationCommand::SetCursor {
            subject,
            before,
            after,
        } => stores::set_cursor(state, subject, before.as_ref(), after.as_ref())?,
        OperationCommand::NoteOverdue(subject) => {
            stores::note_overdue(state, stamp.at, subject, touched)?
        }
        OperationCommand::Return(id) => return_to_source(state, stamp, *id, touched)?,
    }
    Ok(stamp.version())
}

/// Fails all operations. The disks may be far ahead of a recovered state.
pub(crate) fn interrupt_operations(state: &mut State) {
    let operations = state.operations_mut();
    operations.left_behind.retain(|copy| copy.is_written);
    for operation in operations.active.clone() {
        finish(
            state,
            operation.step_at,
            operation,
            Some(OperationFailure::Interrupted),
            &mut TouchedObjects::default(),
        );
    }
}

fn active_mut(state: &mut State, id: OperationId) -> Result<&mut VolumeOperation, OperationError> {
    let mut active = state.operations_mut().active.iter_mut();
    active
        .find(|operation| operation.spec.id == id)
        .ok_or(OperationError::Stale)
}

/// Records whether the volumes of a drained node stay or move. It also forgets the drains of removed nodes.
fn drain(
    state: &mut State,
    stamp: EntryStamp,
    node: NodeId,
    keeps_volumes: bool,
    touched: &mut TouchedObjects,
) {
    let members: BTreeSet<NodeId> = state.nodes.keys().copied().collect();
    let drains = &mut state.operations_mut().drains;
    drains.retain(|node, _| members.contains(node));
    drains.insert(
        node,
        VolumeDrain {
            keeps_volumes,
            since: stamp.at,
        },
    );
    touched.every_service(state.services.keys().copied());
}

fn begin(
    state: &mut State,
    stamp: EntryStamp,
    spec: &OperationSpec,
    touched: &mut TouchedObjects,
) -> Result<(), OperationError> {
    moves::check_beginning(state, spec)?;
    let step = *spec.steps().first().ok_or(OperationError::Stale)?;
    stores::note_beginning(state, stamp.at, spec)?;
    for name in &spec.volumes {
        // Only a restore gets here beside another operation.
        if let Some(running) = state.operations().of_volume(name).cloned() {
            finish(
                state,
                stamp.at,
                running,
                Some(OperationFailure::Cancelled),
                touched,
            );
        }
        // The target's empty volume must not count as a competing copy.
        if matches!(spec.kind, OperationKind::Move { .. })
            && let Some(volume) = state.volumes().get(name).cloned()
        {
            state.volumes_mut().put(Volume {
                provisional_for: None,
                unsearched: None,
                ..volume
            });
        }
    }
    let volumes = || spec.volumes.iter().map(|name| state.volumes().get(name));
    let operation = VolumeOperation {
        spec: spec.clone(),
        source: volumes().find_map(|volume| volume?.node),
        markers: volumes().map(|volume| volume.map(Volume::marker)).collect(),
        started_at: stamp.at,
        step,
        step_at: stamp.at,
        deadline: stamp.at + step.timeout(),
        stopped: None,
        done_bytes: 0,
        total_bytes: 0,
        progress_at: stamp.at,
        output: StepOutput::default(),
        failure: None,
    };
    events::of_operation(state, &operation, Action::Start, &mut touched.events);
    state.operations_mut().active.push(operation);
    Ok(())
}

/// Completes `step`, and begins the next one. After the last step, it finishes the operation.
fn advance(
    state: &mut State,
    stamp: EntryStamp,
    id: OperationId,
    step: OperationStep,
    output: &StepOutput,
    touched: &mut TouchedObjects,
) -> Result<(), OperationError> {
    let mut operation = active_mut(state, id)?.clone();
    let has_writer = operation.holds_volumes()
        && !operation.spec.is_restore()
        && operation.tasks(state).next().is_some();
    let lacks_target = operation
        .spec
        .target()
        .is_some_and(|node| state.node(node).is_none());
    // A restore does not wait for a node that is down, which only the leader knows.
    let has_job = replay::operations_wait_for_jobs(state)
        && !operation.spec.is_restore()
        && operation.jobs_to_finish(state).next().is_some();
    // The leader may have decided this step at the same time as another stop, which has used up a disruption budget.
    let must_wait =
        has_job || crate::services::members::check_next_step(state, None, &operation).is_err();
    if operation.step != step
        || !operation.is_current(state)
        || has_writer
        || lacks_target
        || must_wait
    {
        return Err(OperationError::Stale);
    }
    // A verification keeps the backup that an earlier step has chosen.
    let earlier_backup = if operation.spec.is_verification() {
        operation.output.backup.take()
    } else {
        None
    };
    operation.output = StepOutput {
        key: operation.output.key.or_else(|| output.key.clone()),
        backup: output.backup.clone().or(earlier_backup),
        others: if step == OperationStep::Prepare {
            output.others.clone()
        } else {
            operation.output.others
        },
        expected_bytes: [
            operation.output.expected_bytes,
            output.expected_bytes.clone(),
        ]
        .concat(),
        killed_tasks: [operation.output.killed_tasks, output.killed_tasks.clone()].concat(),
        command_output: output
            .command_output
            .clone()
            .or(operation.output.command_output),
        ..output.clone()
    };
    let Some(next) = operation
        .spec
        .steps()
        .iter()
        .skip_while(|earlier| **earlier != step)
        .nth(1)
    else {
        replace_volumes(state, stamp, &operation, touched);
        finish(state, stamp.at, operation, None, touched);
        return Ok(());
    };
    if *next == OperationStep::Start
        && let Err(failure) = create_runs(state, stamp, &operation, touched)
    {
        finish(state, stamp.at, operation, Some(failure), touched);
        return Ok(());
    }
    if *next == OperationStep::Clean {
        for run in operation.run_ids() {
            drop(service::remove(state, stamp, run, touched));
        }
    }
    operation.step = *next;
    operation.step_at = stamp.at;
    operation.deadline = stamp.at + next.timeout();
    operation.done_bytes = 0;
    operation.total_bytes = 0;
    let uploads_directly = *next == OperationStep::FinalCopy && operation.output.is_direct;
    let loads_dumps = *next == OperationStep::Check && operation.spec.is_restore();
    if uploads_directly || loads_dumps {
        operation.deadline = stamp.at + OperationStep::Upload.timeout();
    }
    if *next == OperationStep::Stop {
        let grace = operation
            .tasks(state)
            .map(|task| task.template.spec.container.stop_grace_period)
            .max();
        let active = operation.tasks(state).filter(|task| task.is_active());
        let services: BTreeSet<_> = active.map(|task| task.service_id).collect();
        operation.deadline = operation.deadline + grace.unwrap_or_default();
        operation.stopped = Some((stamp.version(), services.into_iter().collect()));
    }
    if *next == OperationStep::Stop || step == OperationStep::FinalCopy {
        touched.every_service(state.services.keys().copied());
    }
    *active_mut(state, id)? = operation;
    Ok(())
}

/// Creates the single run of a verification, or those that load the dumps of a restore.
fn create_runs(
    state: &mut State,
    stamp: EntryStamp,
    operation: &VolumeOperation,
    touched: &mut TouchedObjects,
) -> Result<(), OperationFailure> {
    for (index, run) in operation.run_ids().into_iter().enumerate() {
        let spec = if operation.spec.is_verification() {
            verification::run_spec(state, operation, run)
        } else {
            dumps::run_spec(state, &operation.spec, index, run)
        };
        let spec = spec.ok_or(OperationFailure::Changed)?;
        service::create(state, stamp, run, &spec, touched)
            .map_err(|rejection| OperationFailure::Job(rejection.to_string()))?;
    }
    Ok(())
}

/// Makes the target's copies the next generation.
fn replace_volumes(
    state: &mut State,
    stamp: EntryStamp,
    operation: &VolumeOperation,
    touched: &mut TouchedObjects,
) {
    let target = operation.spec.target();
    let bits = operation.spec.id.bits();
    if target.is_none() {
        return;
    }
    let standby = standbys::of_move(state, operation).cloned();
    for ((name, marker), index) in operation
        .spec
        .volumes
        .iter()
        .zip(&operation.markers)
        .zip(0..)
    {
        let mut next = volume::successor(
            state,
            stamp,
            VolumeId::from_bits(bits ^ index),
            name,
            target,
        );
        let is_latest = replay::tracks_copies_left_behind(state);
        let left = &mut state.operations_mut().left_behind;
        if let Some((node, marker)) = operation.reader().zip(*marker) {
            left.push(LeftCopy {
                name: name.clone(),
                node,
                marker,
                since: stamp.at,
                is_latest,
                is_written: false,
            });
        } else {
            // These copies may be newer than the backup, so only a user removes them.
            left.retain(|copy| copy.name != *name || copy.is_written);
            next.unknown_generations.clear();
            state.volumes_mut().accept(name);
        }
        let upload = match &standby {
            Some(standby) if standby.volumes.contains_key(name) => standby.id.upload(),
            Some(_) | None => UploadId::from_bits(bits),
        };
        volume::replace(
            state,
            stamp,
            next,
            target,
            ExpectedContent::Imported(upload),
            touched,
        );
    }
}

/// Makes the source's copies the next generation, and turns the move into a failed one.
fn return_to_source(
    state: &mut State,
    stamp: EntryStamp,
    id: OperationId,
    touched: &mut TouchedObjects,
) -> Result<(), OperationError> {
    let operation = state.operations().get(id).ok_or(OperationError::Stale)?;
    let failure = returns::failure(state, operation).ok_or(OperationError::Stale)?;
    let operation = operation.clone();
    for name in &operation.spec.volumes {
        let Some(moved) = state.volumes().get(name) else {
            continue;
        };
        let Some(node) = moved.node else {
            continue;
        };
        let marker = moved.marker();
        let left = &mut state.operations_mut().left_behind;
        left.retain(|copy| copy.name != *name || !operation.markers.contains(&Some(copy.marker)));
        left.push(LeftCopy {
            name: name.clone(),
            node,
            marker,
            since: stamp.at,
            is_latest: false,
            is_written: false,
        });
        let next = volume::successor(state, stamp, marker.id, name, operation.source);
        volume::replace(
            state,
            stamp,
            next,
            operation.source,
            ExpectedContent::Existing,
            touched,
        );
    }
    state
        .operations_mut()
        .finished
        .retain(|finished| finished.spec.id != id);
    // The tasks may start at the source once more, whatever its availability.
    let stopped = operation
        .stopped
        .clone()
        .map(|(_, services)| (stamp.version(), services));
    finish(
        state,
        stamp.at,
        VolumeOperation {
            stopped,
            ..operation
        },
        Some(failure),
        touched,
    );
    Ok(())
}

/// Ends the operation, records its result, and moves it to the finished ones. Its keys are dropped.
fn finish(
    state: &mut State,
    at: Timestamp,
    mut operation: VolumeOperation,
    failure: Option<OperationFailure>,
    touched: &mut TouchedObjects,
) {
    if operation.holds_volumes() {
        touched.every_service(state.services.keys().copied());
    }
    let (step, action) = if failure.is_some() {
        (OperationStep::Failed, Action::Fail)
    } else {
        (OperationStep::Done, Action::Complete)
    };
    operation.failure = failure;
    operation.output.key = None;
    for repository in &mut operation.output.others {
        repository.key = None;
    }
    stores::note_result(state, &operation);
    operation.step = step;
    operation.step_at = at;
    events::of_operation(state, &operation, action, &mut touched.events);
    let operations = state.operations_mut();
    operations
        .active
        .retain(|active| active.spec.id != operation.spec.id);
    operations.finished.push(operation);
    if operations.finished.len() > FINISHED_MAX {
        // Drains and nodes need the failed operations and those with a target for longer, so another one is dropped if
        // the older half has one.
        let mut older = operations.finished.iter().take(FINISHED_MAX / 2);
        let dropped = older
            .position(|finished| finished.failure.is_none() && finished.spec.target().is_none());
        operations.finished.remove(dropped.unwrap_or_default());
    }
}
