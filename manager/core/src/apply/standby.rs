//! Applies the commands about standby copies. [`crate::volumes::operations::standbys`] decides on them.
//!
//! Invariants:
//! - A volume is in at most one row, and a stack has at most one row for each primary.
//! - No row of a move's volumes is added or removed while that move is in progress.
//! - A row stays as long as it has the present data of one volume, because it may have the last copy of that.

use muster_types::{
    id::{NodeId, StandbyId},
    standby::{LostPeriod, Promotion, PromotionCause, Standby},
    version::Version,
    volume::ExpectedContent,
};

use super::{EntryStamp, TouchedObjects, operation, volume};
use crate::{command::StandbyCommand, rejection::OperationError, state::State, volumes::standbys};

pub(super) fn apply(
    state: &mut State,
    stamp: EntryStamp,
    command: &StandbyCommand,
    touched: &mut TouchedObjects,
) -> Result<(), OperationError> {
    match command {
        StandbyCommand::Put(row) => add(state, row, touched)?,
        StandbyCommand::Remove(id) => {
            check_unused(state, &row_of(state, *id)?)?;
            remove(state, *id, touched);
        }
        StandbyCommand::SetSettings { id, settings } => {
            let mut row = row_of(state, *id)?;
            row.settings = *settings;
            put(state, row, touched);
        }
        StandbyCommand::BeginPromotion { id, cause } => {
            let mut row = row_of(state, *id)?;
            row.promotion = Some(begin_promotion(state, stamp, &row, *cause)?);
            put(state, row, touched);
        }
        StandbyCommand::CancelPromotion { id, version } => {
            let mut row = promoted_row(state, *id, *version)?;
            row.promotion = None;
            put(state, row, touched);
        }
        StandbyCommand::Promote { id, version, lost } => {
            let row = promoted_row(state, *id, *version)?;
            if standbys::replacing_operation(state, &row.volumes).is_some() {
                return Err(OperationError::Stale);
            }
            promote(state, stamp, &row, *lost, touched);
        }
    }
    Ok(())
}

fn row_of(state: &State, id: StandbyId) -> Result<Standby, OperationError> {
    let row = state.standbys().get(id);
    row.cloned().ok_or(OperationError::Stale)
}

/// Returns the row if it has the promotion with this version.
fn promoted_row(state: &State, id: StandbyId, version: Version) -> Result<Standby, OperationError> {
    let row = row_of(state, id)?;
    if row.promotion.map(|promotion| promotion.version) != Some(version) {
        return Err(OperationError::Stale);
    }
    Ok(row)
}

/// Fails if a promotion, a move or a restore relies on the row, or on its absence.
fn check_unused(state: &State, row: &Standby) -> Result<(), OperationError> {
    if row.promotion.is_some() || standbys::replacing_operation(state, &row.volumes).is_some() {
        return Err(OperationError::Stale);
    }
    Ok(())
}

fn add(
    state: &mut State,
    row: &Standby,
    touched: &mut TouchedObjects,
) -> Result<(), OperationError> {
    let is_valid = row.node != row.primary
        && state.node(row.node).is_some()
        && state.node(row.primary).is_some()
        && state.standbys().get(row.id).is_none()
        && !row.volumes.is_empty()
        && standbys::is_current(state, row);
    if !is_valid {
        return Err(OperationError::Stale);
    }
    check_unused(state, row)?;
    let mut replaced = Vec::new();
    for other in state.standbys().iter() {
        let mut names = row.volumes.keys();
        if other.stack == row.stack && other.primary == row.primary
            || names.any(|name| other.volumes.contains_key(name))
        {
            check_unused(state, other)?;
            replaced.push(other.id);
        }
    }
    let earlier = state.standbys().of_stack(&row.stack, row.primary);
    let former_nodes = earlier
        .filter(|earlier| earlier.volumes == row.volumes && earlier.node != row.node)
        .map(|earlier| state.standbys().tried_nodes(earlier));
    for id in replaced {
        remove(state, id, touched);
    }
    if let Some(mut nodes) = former_nodes {
        nodes.retain(|node| state.node(*node).is_some());
        state.standbys_mut().set_former_nodes(row.id, nodes);
    }
    put(state, row.clone(), touched);
    // A cluster that is restored from an earlier backup of the state would not know this copy.
    operation::outdate_stored_states(state);
    Ok(())
}

fn put(state: &mut State, row: Standby, touched: &mut TouchedObjects) {
    touched.nodes.extend([row.primary, row.node]);
    state.standbys_mut().put(row);
}

fn remove(state: &mut State, id: StandbyId, touched: &mut TouchedObjects) {
    if let Some(row) = state.standbys_mut().remove(id) {
        touched.nodes.extend([row.primary, row.node]);
    }
}

/// Returns the row's promotion with this cause. One that has begun keeps its version, and so its seal.
fn begin_promotion(
    state: &State,
    stamp: EntryStamp,
    row: &Standby,
    cause: PromotionCause,
) -> Result<Promotion, OperationError> {
    let waits_for_fence = cause != PromotionCause::HostIsOff;
    let lacks_fence = row.fence.is_none() || row.is_recovered;
    if waits_for_fence && lacks_fence
        || standbys::replacing_operation(state, &row.volumes).is_some()
    {
        return Err(OperationError::Stale);
    }
    let Some(begun) = row.promotion else {
        let version = stamp.version();
        return Ok(Promotion { version, cause });
    };
    match (begun.cause, cause) {
        (_, PromotionCause::Failover) | (PromotionCause::HostIsOff, _) => Ok(begun),
        (PromotionCause::Failover | PromotionCause::Request, _) => Ok(Promotion { cause, ..begun }),
    }
}

/// Makes the copy the next generation. The stack's disposable volumes follow it without their data.
fn promote(
    state: &mut State,
    stamp: EntryStamp,
    row: &Standby,
    lost: LostPeriod,
    touched: &mut TouchedObjects,
) {
    let copied: Vec<String> = standbys::current_volumes(state, row)
        .map(|volume| volume.name.clone())
        .collect();
    let disposable = standbys::uncopied(state, row).disposable;
    remove(state, row.id, touched);
    for name in &copied {
        let content = ExpectedContent::Imported(row.id.upload());
        take_over(state, stamp, row, name, content, touched);
        state.standbys_mut().note_loss(name, lost);
    }
    for name in &disposable {
        take_over(state, stamp, row, name, ExpectedContent::Reset, touched);
    }
}

/// Gives the volume its next generation on the standby's node.
fn take_over(
    state: &mut State,
    stamp: EntryStamp,
    row: &Standby,
    name: &str,
    content: ExpectedContent,
    touched: &mut TouchedObjects,
) {
    let Some(id) = state.volumes().get(name).map(|volume| volume.id) else {
        return;
    };
    let node = Some(row.node);
    let mut next = volume::successor(state, stamp, id, name, node);
    if row.is_recovered {
        // Only a user promotes such a copy. As in a restore, that is a choice against the data of all other nodes.
        next.unknown_generations.clear();
    }
    state.volumes_mut().accept(name);
    volume::replace(state, stamp, next, node, content, touched);
}

/// Removes the rows that have the present data of no volume any more.
pub(super) fn remove_outdated(state: &mut State, touched: &mut TouchedObjects) {
    let mut outdated = Vec::new();
    for row in state.standbys().iter() {
        if standbys::current_volumes(state, row).next().is_none() {
            outdated.push(row.id);
        }
    }
    for id in outdated {
        remove(state, id, touched);
    }
}

/// Follows the removal of a volume.
pub(super) fn forget_volume(state: &mut State, name: &str, touched: &mut TouchedObjects) {
    if state.standbys().lost_period(name).is_some() {
        state.standbys_mut().forget_loss(name);
    }
    remove_outdated(state, touched);
}

/// Removes the rows whose copies were on a node that has left. Those of a removed primary stay for their promotion.
pub(super) fn forget_node(state: &mut State, node: NodeId, touched: &mut TouchedObjects) {
    let on_node = state.standbys().iter().filter(|row| row.node == node);
    let ids: Vec<StandbyId> = on_node.map(|row| row.id).collect();
    for id in ids {
        remove(state, id, touched);
    }
}
