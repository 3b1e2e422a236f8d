//! Chooses the node of a standby.
//!
//! A node qualifies as the target of a move does. It must also have room for the tasks of the other standbys that it
//! keeps for the same primary, because those would come at the same time. Nothing reserves that room.

use std::{collections::BTreeSet, time::Duration};

use muster_types::{
    id::NodeId,
    node::{Availability, EngineHealth},
    standby::{Standby, StandbyFailure},
    volume::VolumeCopy,
};

use super::{is_serving, preparation_failure};
use crate::{
    cluster::liveness::ClusterView,
    plan::schedule::home,
    rejection::OperationError,
    state::State,
    volumes::{
        homes::Application,
        host_storage, node_name,
        operations::moves::{self, VolumeGroup},
        standbys::StandbyGroup,
    },
};

/// Time for which a standby's node may be down before another one takes its place. It covers a reboot, after which
/// only the changes have to be sent.
const DOWN_MAX: Duration = Duration::from_mins(10);

/// Time for a new standby's node to prepare itself, before a failure that it reports counts.
const PREPARATION_MAX: Duration = Duration::from_secs(30);
/// Age of a standby after which a failure no longer costs a copy that exists. The cause is then more likely to pass.
const TRIAL_MAX: Duration = Duration::from_mins(10);

/// Why a group gets no standby.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoStandby {
    #[error("some nodes still run the previous release; upgrade them")]
    NotUpgraded,
    /// Has the rule that the settings break, with the next step.
    #[error("{0}")]
    Settings(String),
    #[error("the cluster has no second node; add one with `muster join-token worker`")]
    SingleNode,
    #[error(
        "the daemon cannot read the files of volume {0}; run it as root on the host of its engine"
    )]
    Unreadable(String),
    #[error(
        "volume {0} shares its files with volume {1}, so neither can be copied; mount paths that do not contain each \
         other, or unpin an unused one with `muster volume rm VOLUME`"
    )]
    Nested(String, String),
    /// Has the reasons of the other nodes.
    #[error(
        "no other node can run its tasks: {0}; add a node, make room or change the constraints"
    )]
    NoNode(String),
}

/// Returns the best node for the group's standby. The node of its present standby stays as long as it qualifies.
pub fn choose(view: ClusterView<'_>, group: &StandbyGroup) -> Result<NodeId, NoStandby> {
    choose_except(view, group, &BTreeSet::new())
}

/// Returns another node if the row's own reports that it cannot keep the copy or start the tasks. Each node gets one
/// attempt, so a fault that all of them share does not send the copy around for ever.
pub(super) fn after_refusal(
    view: ClusterView<'_>,
    group: &StandbyGroup,
    row: &Standby,
) -> Option<NodeId> {
    let (report, _) = view.liveness.copy_report(row)?;
    let refuses_copy = report.age.is_none()
        && matches!(
            report.failure,
            Some(StandbyFailure::DiskFull | StandbyFailure::DiskMissing | StandbyFailure::Other(_))
        );
    let refuses_tasks = preparation_failure(view, row).is_some()
        && (report.age.is_none() || view.now < row.since + TRIAL_MAX);
    let is_due = (refuses_copy || refuses_tasks)
        && is_serving(view, row.node)
        && row.since + PREPARATION_MAX <= view.now;
    if !is_due {
        return None;
    }
    choose_except(view, group, &view.state.standbys().tried_nodes(row)).ok()
}

fn choose_except(
    view: ClusterView<'_>,
    group: &StandbyGroup,
    excluded: &BTreeSet<NodeId>,
) -> Result<NodeId, NoStandby> {
    let state = view.state;
    if !state.is_upgraded() {
        return Err(NoStandby::NotUpgraded);
    }
    group.settings.check().map_err(NoStandby::Settings)?;
    if state.nodes().all(|node| node.id == group.primary) {
        return Err(NoStandby::SingleNode);
    }
    for name in group.volumes.keys() {
        if state.volumes().copy(name, group.primary) == Some(VolumeCopy::Unreadable) {
            return Err(NoStandby::Unreadable(name.clone()));
        }
        // As in a move, the outer path would take the place of the inner one.
        if let Some(storage) = host_storage::of(state, name)
            && let Some(other) =
                host_storage::overlapping(state, name, &storage, group.primary).next()
        {
            return Err(NoStandby::Nested(name.clone(), other.name.clone()));
        }
    }
    let tied = VolumeGroup::of_all(state, group.volumes.keys().cloned().collect());
    let mut nodes = tied.targets(view).map_err(|error| {
        if let OperationError::NoTarget { reasons, .. } = error {
            NoStandby::NoNode(reasons)
        } else {
            NoStandby::NoNode(error.to_string())
        }
    })?;
    nodes.retain(|node| !excluded.contains(node));
    let homes = match state.stack(&group.stack) {
        Some(stack) => home::successors(view, &Application::of(state, stack), group.primary),
        None => Vec::new(),
    };
    let present = group.standby(state).map(|row| row.node);
    nodes.sort_by_cached_key(|node| {
        let on_node = || state.standbys().iter().filter(|row| row.node == *node);
        // A task that mounts the volumes of two stacks needs both copies on one node.
        let has_tied_copy = on_node().any(|row| {
            let mut names = tied.names.iter();
            names.any(|name| row.volumes.contains_key(name))
        });
        (
            Some(*node) != present,
            !has_tied_copy,
            on_node().count(),
            homes.iter().position(|home| home == node),
        )
    });
    let chosen = nodes
        .iter()
        .find(|node| is_serving(view, **node) && has_room(view, group, **node));
    chosen.copied().ok_or_else(|| {
        let name = nodes.first().map(|node| node_name(state, *node));
        NoStandby::NoNode(format!(
            "node {} needs its room or one of the paths for other volumes",
            name.unwrap_or_default()
        ))
    })
}

/// Returns whether the node takes the group's paths and tasks, together with the tasks of its other standbys for the
/// same primary.
fn has_room(view: ClusterView<'_>, group: &StandbyGroup, node: NodeId) -> bool {
    let mut own_names = group.volumes.keys();
    if own_names.any(|name| moves::check_storage(view.state, name, node, false).is_err()) {
        return false;
    }
    let mut names: Vec<String> = group.volumes.keys().cloned().collect();
    for row in view.state.standbys().iter() {
        if row.node == node && row.primary == group.primary && row.stack != group.stack {
            names.extend(row.volumes.keys().cloned());
        }
    }
    let together = VolumeGroup::of_all(view.state, names);
    together.check_target(view, node).is_ok()
}

/// Returns whether the row's node cannot take the tasks, for a reason that does not pass by itself.
pub(super) fn must_leave(view: ClusterView<'_>, group: &StandbyGroup, row: &Standby) -> bool {
    if let Some(since) = view.liveness.down_since(row.node) {
        return is_drained(view.state, row.node) || since + DOWN_MAX <= view.now;
    }
    let node = view.state.node(row.node);
    let description = node.and_then(|node| node.description.as_ref());
    is_serving(view, row.node)
        && description.is_some_and(|description| description.engine_health == EngineHealth::Ok)
        && !has_room(view, group, row.node)
}

pub(super) fn is_drained(state: &State, node: NodeId) -> bool {
    let node = state.node(node);
    node.is_some_and(|node| node.spec.availability == Availability::Drain)
}
