//! Decides the commands that keep a standby copy for each group of volumes, and that continue on it (ADR 45).
//!
//! The leader calls [`next`] and proposes the result. Nothing is remembered between two calls, so a new leader decides
//! as the former one would.
//!
//! Invariants:
//! - A standby is added, replaced or removed only while its primary is ready. So the copy of a lost host outlives the
//!   removal of its stack, of its settings and of its primary.
//! - A deployment replaces no standby until it is over. One that is rolled back thus costs no copy.

mod placement;
mod promotion;
mod shutdown;

use std::collections::BTreeSet;

use muster_types::{
    id::{NodeId, StandbyId},
    node::NodeState,
    standby::{LABEL, Standby, StandbySettings},
    volume::{ExpectedContent, Volume},
};

pub use self::{
    placement::{NoStandby, choose},
    promotion::{
        CopyAge, Failover, FailoverObstacle, PromotionError, check_failover, check_removal,
        check_replacement, copy, failover, fence_remaining, preparation_failure, promote,
    },
    shutdown::delays_shutdown,
};
use crate::{
    cluster::liveness::ClusterView,
    command::{Command, StandbyCommand},
    plan::IdSource,
    state::State,
    volumes::{
        self,
        standbys::{self, StandbyGroup},
    },
};

/// Returns whether the cluster has a standby, or a setting that may ask for one.
#[must_use]
pub fn is_in_use(state: &State) -> bool {
    let mut labels = state
        .services()
        .flat_map(|service| service.spec.labels.keys());
    !state.standbys().is_empty()
        || standbys::cluster_max_loss(state).is_some()
        || labels.any(|label| label.starts_with(LABEL))
}

/// Returns the commands that are due: changes of standbys, steps of promotions, and moves off hosts that shut down.
pub fn next(view: ClusterView<'_>, ids: &mut dyn IdSource) -> Vec<Command> {
    let state = view.state;
    if !is_in_use(state) {
        return Vec::new();
    }
    let settings = standbys::settings(state);
    let groups = standbys::groups(state);
    let mut commands = Vec::new();
    for row in state.standbys().iter() {
        let wanted = settings.get(row.stack.as_str()).copied();
        let group = groups
            .iter()
            .find(|group| group.stack == row.stack && group.primary == row.primary);
        // The settings come first, because they may withdraw the consent to a failover.
        let command = follow_settings(row, wanted)
            .or_else(|| promotion::next(view, row))
            .or_else(|| removal(view, row, group));
        commands.extend(command.map(Command::from));
    }
    // The standbys of one primary compete for room, so each choice has to know the earlier ones.
    let mut changed_primaries = BTreeSet::new();
    for group in &groups {
        if !changed_primaries.contains(&group.primary)
            && let Some(node) = node_of_new_standby(view, group)
        {
            changed_primaries.insert(group.primary);
            let row = Standby {
                id: StandbyId::from_bits(ids.task_id().bits()),
                stack: group.stack.clone(),
                primary: group.primary,
                node,
                volumes: group.volumes.clone(),
                settings: group.settings,
                fence: group.settings.fence(),
                since: view.now,
                promotion: None,
                is_recovered: false,
            };
            commands.push(StandbyCommand::Put(Box::new(row)).into());
        }
    }
    commands.extend(shutdown::next(view, ids));
    commands
}

/// Returns the command that gives the row the `wanted` settings. Without any, only the consent to a failover goes.
fn follow_settings(row: &Standby, wanted: Option<StandbySettings>) -> Option<StandbyCommand> {
    let settings = match wanted {
        Some(wanted) if wanted.check().is_ok() => wanted,
        // A rollback may return to settings that conflict with the cluster's `max_loss`. That limit still holds.
        Some(wanted) => StandbySettings {
            max_loss: wanted.max_loss,
            ..row.settings
        },
        None => StandbySettings {
            max_loss: None,
            ..row.settings
        },
    };
    let id = row.id;
    (settings != row.settings).then_some(StandbyCommand::SetSettings { id, settings })
}

/// Returns the command that removes a row which nobody wants, or whose volumes have other data now.
fn removal(
    view: ClusterView<'_>,
    row: &Standby,
    group: Option<&StandbyGroup>,
) -> Option<StandbyCommand> {
    let state = view.state;
    let is_unwanted = group.is_none() && !is_deploying(state, &row.stack);
    // A fence that stays without `max_loss` would freeze the tasks for nothing.
    let has_needless_fence = group.is_some_and(|group| group.settings.max_loss.is_none())
        && row.fence.is_some()
        && !is_deploying(state, &row.stack);
    // A drained node gets no failover either, and its host may be switched off next.
    let fences_for_drained_node = row.fence.is_some() && placement::is_drained(state, row.node);
    let is_due = is_unwanted
        || has_needless_fence
        || fences_for_drained_node
        || !standbys::is_current(state, row);
    (is_due && may_give_up(view, row)).then_some(StandbyCommand::Remove(row.id))
}

/// Returns the node for a new standby of the group, if one is due.
fn node_of_new_standby(view: ClusterView<'_>, group: &StandbyGroup) -> Option<NodeId> {
    let state = view.state;
    let mut volumes = group
        .volumes
        .keys()
        .filter_map(|name| state.volumes().get(name));
    let is_settled = is_serving(view, group.primary)
        && !awaits_deployment(state, group)
        && standbys::replacing_operation(state, &group.volumes).is_none()
        && volumes
            .all(|volume| volume.content == ExpectedContent::Marked && is_intact(state, volume));
    if !is_settled {
        return None;
    }
    let mut earlier = group
        .volumes
        .keys()
        .filter_map(|name| state.standbys().of_volume(name))
        .chain(group.standby(state));
    if !earlier.all(|row| may_give_up(view, row)) {
        return None;
    }
    if let Some(row) = group.standby(state) {
        let has_same_terms = row.volumes == group.volumes
            && row.fence == group.settings.fence()
            && !row.is_recovered;
        if has_same_terms && !placement::must_leave(view, group, row) {
            return placement::after_refusal(view, group, row);
        }
        let node = choose(view, group).ok()?;
        return (!has_same_terms || node != row.node).then_some(node);
    }
    choose(view, group).ok()
}

/// Returns whether the row's copy is not needed now: its primary runs, and has all the data that the copy has.
fn may_give_up(view: ClusterView<'_>, row: &Standby) -> bool {
    let state = view.state;
    is_serving(view, row.primary)
        && row.promotion.is_none()
        && standbys::replacing_operation(state, &row.volumes).is_none()
        && standbys::current_volumes(state, row).all(|volume| is_intact(state, volume))
}

/// Returns whether the node is ready, and its host is not shutting down.
fn is_serving(view: ClusterView<'_>, node: NodeId) -> bool {
    view.state.node(node).is_some()
        && view.liveness.of(node) == NodeState::Ready
        && !view.liveness.shutting_down().contains(&node)
}

/// Returns whether a deployment may still change the group. An update can last long, so it delays no missing standby.
fn awaits_deployment(state: &State, group: &StandbyGroup) -> bool {
    state.stack(&group.stack).is_some_and(|stack| {
        stack.is_active() && (group.standby(state).is_some() || stack.last_deployed().is_none())
    })
}

fn is_deploying(state: &State, stack: &str) -> bool {
    state.stack(stack).is_some_and(|stack| stack.is_active())
}

/// Returns whether the volume's node has its data, and no other node may have newer data.
fn is_intact(state: &State, volume: &Volume) -> bool {
    let volume_state = state.volumes();
    !volume_state.is_unconfirmed()
        && !volume_state.lacks_reports(&volume.name)
        && !volume_state.is_missing(volume)
        && !volume_state.is_contested(volume)
        && volumes::unknown_generation(state, volume).is_none()
}
