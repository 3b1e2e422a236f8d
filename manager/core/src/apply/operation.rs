//! Commands about moves, backups and restores. [`crate::volumes::operations`] has their steps and invariants.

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
    volumes::operations::{moves, returns, verification},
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
            let row = active_mut(state, *id)?;
            row.done_bytes = *done_bytes;
            row.total_bytes = *total_bytes;
            row.progress_at = stamp.at;
        }
        OperationCommand::Fail { id, failure } => {
            let row = active_mut(state, *id)?.clone();
            finish(state, stamp.at, row, Some(failure.clone()), touched);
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
        OperationCommand::ForgetCopy(copy) => {
            state.operations_mut().left_behind.retain(|own| own != copy)
        }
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
    for row in operations.active.clone() {
        finish(
            state,
            row.step_at,
            row,
            Some(OperationFailure::Interrupted),
            &mut TouchedObjects::default(),
        );
    }
}

fn active_mut(state: &mut State, id: OperationId) -> Result<&mut VolumeOperation, OperationError> {
    let mut active = state.operations_mut().active.iter_mut();
    active
        .find(|one| one.spec.id == id)
        .ok_or(OperationError::Stale)
}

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
        if let Some(other) = state.operations().of_volume(name).cloned() {
            finish(
                state,
                stamp.at,
                other,
                Some(OperationFailure::Cancelled),
                touched,
            );
        }
        // The target's empty volume must not count as a competing copy.
        if let (OperationKind::Move { .. }, Some(volume)) =
            (&spec.kind, state.volumes().get(name).cloned())
        {
            state.volumes_mut().put(Volume {
                provisional_for: None,
                unsearched: None,
                ..volume
            });
        }
    }
    let rows = || spec.volumes.iter().map(|name| state.volumes().get(name));
    let row = VolumeOperation {
        spec: spec.clone(),
        source: rows().find_map(|volume| volume?.node),
        markers: rows().map(|volume| volume.map(Volume::marker)).collect(),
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
    events::of_operation(state, &row, Action::Start, &mut touched.events);
    state.operations_mut().active.push(row);
    Ok(())
}

fn advance(
    state: &mut State,
    stamp: EntryStamp,
    id: OperationId,
    step: OperationStep,
    output: &StepOutput,
    touched: &mut TouchedObjects,
) -> Result<(), OperationError> {
    let mut row = active_mut(state, id)?.clone();
    let has_writer =
        row.holds_volumes() && !row.spec.is_restore() && row.tasks(state).next().is_some();
    let lacks_target = row
        .spec
        .target()
        .is_some_and(|node| state.node(node).is_none());
    // A restore does not wait for a node that is down, which only the leader knows.
    let has_job = replay::operations_wait_for_jobs(state)
        && !row.spec.is_restore()
        && row.jobs_to_finish(state).next().is_some();
    // The leader may have decided this beside another stop.
    let must_wait =
        has_job || crate::services::members::check_next_step(state, None, &row).is_err();
    if row.step != step || !row.is_current(state) || has_writer || lacks_target || must_wait {
        return Err(OperationError::Stale);
    }
    row.output = StepOutput {
        key: row.output.key.or_else(|| output.key.clone()),
        backup: output
            .backup
            .clone()
            .or(row.output.backup.filter(|_| row.spec.is_verification())),
        others: if step == OperationStep::Prepare {
            output.others.clone()
        } else {
            row.output.others
        },
        expected_bytes: [row.output.expected_bytes, output.expected_bytes.clone()].concat(),
        killed_tasks: [row.output.killed_tasks, output.killed_tasks.clone()].concat(),
        ..output.clone()
    };
    let Some(next) = row
        .spec
        .steps()
        .iter()
        .skip_while(|own| **own != step)
        .nth(1)
    else {
        replace_volumes(state, stamp, &row, touched);
        finish(state, stamp.at, row, None, touched);
        return Ok(());
    };
    if *next == OperationStep::Start {
        let run = verification::run_spec(state, &row)
            .ok_or(OperationFailure::Changed)
            .and_then(|spec| {
                let created = service::create(state, stamp, row.run_id(), &spec, touched);
                created.map_err(|why| OperationFailure::Job(why.to_string()))
            });
        if let Err(failure) = run {
            finish(state, stamp.at, row, Some(failure), touched);
            return Ok(());
        }
    }
    if *next == OperationStep::Clean {
        drop(service::remove(state, stamp, row.run_id(), touched));
    }
    row.step = *next;
    row.step_at = stamp.at;
    row.deadline = stamp.at + next.timeout();
    row.done_bytes = 0;
    row.total_bytes = 0;
    if *next == OperationStep::FinalCopy && row.output.is_direct {
        row.deadline = stamp.at + OperationStep::Upload.timeout();
    }
    if *next == OperationStep::Stop {
        let grace = row
            .tasks(state)
            .map(|task| task.template.spec.container.stop_grace_period)
            .max();
        let active = row.tasks(state).filter(|task| task.is_active());
        let services: BTreeSet<_> = active.map(|task| task.service_id).collect();
        row.deadline = row.deadline + grace.unwrap_or_default();
        row.stopped = Some((stamp.version(), services.into_iter().collect()));
    }
    if *next == OperationStep::Stop || step == OperationStep::FinalCopy {
        touched.every_service(state.services.keys().copied());
    }
    *active_mut(state, id)? = row;
    Ok(())
}

/// Makes the target's copies the next generation.
fn replace_volumes(
    state: &mut State,
    stamp: EntryStamp,
    row: &VolumeOperation,
    touched: &mut TouchedObjects,
) {
    let target = row.spec.target();
    let bits = row.spec.id.bits();
    if target.is_none() {
        return;
    }
    for ((name, marker), at) in row.spec.volumes.iter().zip(&row.markers).zip(0..) {
        let mut next =
            volume::successor(state, stamp, VolumeId::from_bits(bits ^ at), name, target);
        let is_latest = replay::tracks_copies_left_behind(state);
        let left = &mut state.operations_mut().left_behind;
        if let Some((node, marker)) = row.reader().zip(*marker) {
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
        volume::replace(
            state,
            stamp,
            next,
            target,
            ExpectedContent::Imported(UploadId::from_bits(bits)),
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
    let row = state.operations().get(id).ok_or(OperationError::Stale)?;
    let failure = returns::failure(state, row).ok_or(OperationError::Stale)?;
    let row = row.clone();
    for name in &row.spec.volumes {
        let Some((Some(node), marker)) = state
            .volumes()
            .get(name)
            .map(|volume| (volume.node, volume.marker()))
        else {
            continue;
        };
        let left = &mut state.operations_mut().left_behind;
        left.retain(|copy| copy.name != *name || !row.markers.contains(&Some(copy.marker)));
        left.push(LeftCopy {
            name: name.clone(),
            node,
            marker,
            since: stamp.at,
            is_latest: false,
            is_written: false,
        });
        let next = volume::successor(state, stamp, marker.id, name, row.source);
        volume::replace(
            state,
            stamp,
            next,
            row.source,
            ExpectedContent::Existing,
            touched,
        );
    }
    state
        .operations_mut()
        .finished
        .retain(|one| one.spec.id != id);
    // The tasks may start at the source once more, whatever its availability.
    let stopped = row
        .stopped
        .clone()
        .map(|(_, services)| (stamp.version(), services));
    finish(
        state,
        stamp.at,
        VolumeOperation { stopped, ..row },
        Some(failure),
        touched,
    );
    Ok(())
}

fn finish(
    state: &mut State,
    at: Timestamp,
    mut row: VolumeOperation,
    failure: Option<OperationFailure>,
    touched: &mut TouchedObjects,
) {
    if row.holds_volumes() {
        touched.every_service(state.services.keys().copied());
    }
    let (step, action) = if failure.is_some() {
        (OperationStep::Failed, Action::Fail)
    } else {
        (OperationStep::Done, Action::Complete)
    };
    row.failure = failure;
    row.output.key = None;
    row.output
        .others
        .iter_mut()
        .for_each(|other| other.key = None);
    stores::note_result(state, &row);
    row.step = step;
    row.step_at = at;
    events::of_operation(state, &row, action, &mut touched.events);
    let operations = state.operations_mut();
    operations.active.retain(|one| one.spec.id != row.spec.id);
    operations.finished.push(row);
    if operations.finished.len() > FINISHED_MAX {
        // Drains and nodes need the failed ones for longer.
        let mut older = operations.finished.iter().take(FINISHED_MAX / 2);
        let dropped = older.position(|one| one.failure.is_none() && one.spec.target().is_none());
        operations.finished.remove(dropped.unwrap_or_default());
    }
}
