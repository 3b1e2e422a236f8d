//! Moves the volumes of a host that shuts down to their standbys, so a reboot loses nothing.
//!
//! Each standby gets an ordinary move, whose copy is its last round. The moves of all stacks run together, because the
//! host waits only for a short time. After a move that fails, the volumes wait for their host as without a standby.

use std::time::Duration;

use muster_types::{
    id::{NodeId, OperationId},
    node::NodeState,
    standby::Standby,
};

use super::{is_serving, promotion};
use crate::{
    cluster::liveness::ClusterView,
    command::{Command, OperationCommand},
    plan::IdSource,
    services::members,
    state::{OperationFailure, OperationKind, OperationSpec, VolumeOperation},
    volumes::{
        operation_tasks::tasks_with,
        operations::moves::{self, VolumeGroup},
        standbys,
    },
};

/// Time for which a move that has finished counts as part of the present shutdown. A host waits no longer.
const SHUTDOWN_MAX: Duration = Duration::from_mins(1);

/// What a standby needs next when its primary shuts down.
enum Handover {
    Move(Box<OperationSpec>),
    /// This backup or verification is in the way. The shutdown would interrupt it in any case.
    Cancel(OperationId),
}

/// Returns the next command for each standby whose primary shuts down.
pub(super) fn next(view: ClusterView<'_>, ids: &mut dyn IdSource) -> Vec<Command> {
    let mut commands = Vec::new();
    for row in view.state.standbys().iter() {
        let command = match handover(view, row) {
            Some(Handover::Move(spec)) => OperationCommand::Begin(OperationSpec {
                id: OperationId::from_bits(ids.task_id().bits()),
                ..*spec
            }),
            Some(Handover::Cancel(id)) => OperationCommand::Fail {
                id,
                failure: OperationFailure::Cancelled,
            },
            None => continue,
        };
        commands.push(command.into());
    }
    commands
}

/// Returns whether a host that shuts down has to wait: for a move to a standby, or for the tasks to start there. The
/// cluster may have no leader to start them once this host is off.
#[must_use]
pub fn delays_shutdown(view: ClusterView<'_>, node: NodeId) -> bool {
    let state = view.state;
    let mut rows = state.standbys().iter().filter(|row| row.primary == node);
    let mut active = state.operations().active.iter();
    rows.any(|row| handover(view, row).is_some())
        || active.any(|operation| {
            operation.source == Some(node) && standbys::of_move(state, operation).is_some()
        })
        || super::is_in_use(state)
            && recent_moves(view, node).any(|operation| {
                operation.failure.is_none() && operation.starting_tasks(state).next().is_some()
            })
}

/// Returns the moves off the node that have finished a short time ago.
fn recent_moves(view: ClusterView<'_>, node: NodeId) -> impl Iterator<Item = &VolumeOperation> {
    let finished = view.state.operations().finished.iter().rev();
    finished
        .take_while(move |operation| view.now < operation.step_at + SHUTDOWN_MAX)
        .filter(move |operation| {
            operation.source == Some(node)
                && matches!(operation.spec.kind, OperationKind::Move { .. })
        })
}

fn handover(view: ClusterView<'_>, row: &Standby) -> Option<Handover> {
    let state = view.state;
    let is_due = view.liveness.shutting_down().contains(&row.primary)
        && view.liveness.of(row.primary) == NodeState::Ready
        && is_serving(view, row.node)
        && row.promotion.is_none()
        && standbys::is_current(state, row)
        && !promotion::keeps_volumes(state, row)
        && promotion::copy(view, row).is_some();
    if !is_due {
        return None;
    }
    // A node changes its description when its shutdown begins. Moves from before that do not count as its attempt.
    let shutdown_at = state.node(row.primary)?.updated_at;
    let has_failed = recent_moves(view, row.primary).any(|operation| {
        let mut names = row.volumes.keys();
        operation.failure.is_some()
            && operation.spec.target() == Some(row.node)
            && operation.started_at >= shutdown_at
            && names.any(|name| operation.spec.has_volume(name))
    });
    if has_failed {
        return None;
    }
    let group = VolumeGroup::of_all(state, standbys::moving_together(state, row));
    group.check_target(view, row.node).ok()?;
    let stopped: Vec<_> = tasks_with(state, row.primary, &group.names).collect();
    members::check_stop(state, Some(view), &stopped).ok()?;
    let running: Vec<&VolumeOperation> = group
        .names
        .iter()
        .filter_map(|name| state.operations().of_volume(name))
        .collect();
    if running.iter().any(|other| other.spec.target().is_some()) {
        return None;
    }
    if let Some(other) = running.first() {
        return Some(Handover::Cancel(other.spec.id));
    }
    let spec = OperationSpec {
        id: OperationId::from_bits(0),
        volumes: group.names,
        kind: OperationKind::Move {
            to: row.node,
            is_drain: false,
        },
        bytes_per_second: 0,
    };
    moves::check_beginning(state, &spec).ok()?;
    Some(Handover::Move(Box::new(spec)))
}
