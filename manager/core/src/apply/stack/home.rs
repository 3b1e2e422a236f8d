//! Applies the commands about the home of a stack. [`crate::volumes::operations::stack_moves`] decides on them.

use std::sync::Arc;

use muster_types::{
    home::{MoveCause, MoveStep, StackMove},
    stack::Stack,
    version::Version,
};

use super::super::{EntryStamp, TouchedObjects, operation};
use crate::{
    command::{HomeCommand, OperationCommand},
    rejection::Rejection,
    state::State,
};

pub(super) fn apply(
    state: &mut State,
    stamp: EntryStamp,
    stack: &str,
    command: &HomeCommand,
    touched: &mut TouchedObjects,
) -> Result<(), Rejection> {
    let changed = || Rejection::StackChanged(stack.to_owned());
    let mut row = state.stack(stack).cloned().ok_or_else(changed)?;
    let next = match command {
        HomeCommand::NoteTogether => {
            row.was_together = true;
            row.latest_move.clone()
        }
        HomeCommand::BeginMove { to, cause, step } => {
            if state.node(*to).is_none() {
                return Err(Rejection::NoSuchNode(*to));
            }
            if !may_begin(&row, *cause) {
                return Err(changed());
            }
            Some(StackMove {
                id: stamp.version(),
                version: stamp.version(),
                to: *to,
                cause: *cause,
                step: step.clone(),
                step_at: stamp.at,
            })
        }
        HomeCommand::MoveVolumes { version, spec } => {
            let step = MoveStep::Volumes(Some(spec.id));
            let next = advanced(&row, stamp, *version, step).ok_or_else(changed)?;
            let begin = OperationCommand::Begin((**spec).clone());
            operation::apply(state, stamp, &begin, touched)?;
            Some(next)
        }
        HomeCommand::AdvanceMove { version, step } => {
            let next = advanced(&row, stamp, *version, step.clone()).ok_or_else(changed)?;
            row.was_together |= next.cause == MoveCause::Request && next.step == MoveStep::Done;
            Some(next)
        }
    };
    for stack_move in row.latest_move.iter().chain(&next) {
        touch_tasks(stack_move, touched);
    }
    row.latest_move = next;
    state.stacks.rows.insert(row.name.clone(), Arc::new(row));
    Ok(())
}

/// Lets the planner check the tasks that the move takes away, or no longer does.
pub(super) fn touch_tasks(stack_move: &StackMove, touched: &mut TouchedObjects) {
    for moved in stack_move.step.tasks() {
        touched.dirty.add_service(moved.service);
    }
}

/// Fails all moves. The volumes and tasks may be far ahead of a recovered state.
pub(super) fn interrupt_moves(state: &mut State) {
    for row in state.stacks.rows.values_mut() {
        let is_moving = row
            .latest_move
            .as_ref()
            .is_some_and(|latest_move| latest_move.step.is_active());
        if is_moving && let Some(active) = &mut Arc::make_mut(row).latest_move {
            let reason = "the cluster was recovered or restored meanwhile";
            active.step = MoveStep::Failed(reason.to_owned());
        }
    }
}

/// A request supersedes a move that copies no data. A deployment supersedes none.
fn may_begin(row: &Stack, cause: MoveCause) -> bool {
    let step = row
        .latest_move
        .as_ref()
        .map(|latest_move| &latest_move.step);
    match cause {
        MoveCause::Request => !row.is_active() && !matches!(step, Some(MoveStep::Volumes(_))),
        MoveCause::Deployment { id, .. } => {
            row.is_active() && row.deployment.id == id && !step.is_some_and(MoveStep::is_active)
        }
    }
}

/// Returns the move in its next step, or `None` unless it is in progress and has this version.
fn advanced(row: &Stack, stamp: EntryStamp, version: Version, step: MoveStep) -> Option<StackMove> {
    let active = row
        .latest_move
        .as_ref()
        .filter(|active| active.version == version && active.step.is_active())?;
    Some(StackMove {
        id: active.id,
        version: stamp.version(),
        to: active.to,
        cause: active.cause,
        step,
        step_at: stamp.at,
    })
}
