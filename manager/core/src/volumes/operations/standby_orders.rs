//! The orders that a node gets about its standbys.
//!
//! They follow from the replicated state alone, so a new leader sends what the former one would. In particular, no
//! report of a node can take back a seal or a last round.

use muster_types::{
    assignment::Assignment,
    cluster::Cluster,
    id::NodeId,
    standby::{Standby, StandbyOrder, StandbyOrders, StandbyStep},
    version::Version,
    volume::{ExpectedContent, Volume},
};

use super::moves::VolumeGroup;
use crate::{
    assign,
    state::{OperationStep, State},
    volumes::{
        is_in_doubt,
        standbys::{current_volumes, of_move},
    },
};

/// Returns `None` while the nodes may know more than the state. They then continue with their last orders.
#[must_use]
pub fn of_node(state: &State, node: NodeId) -> Option<StandbyOrders> {
    let cluster = state.cluster()?;
    if state.volumes().is_unconfirmed() {
        return None;
    }
    let mut orders = StandbyOrders {
        incarnation: cluster.incarnation,
        version: Version(state.applied().index),
        ..StandbyOrders::default()
    };
    for standby in state.standbys().iter() {
        // A restored state may lack the promotion of this very copy. The former primary must then neither send its
        // outdated data, nor get a lease that would thaw it.
        let is_doubtful =
            || current_volumes(state, standby).any(|volume| is_in_doubt(state, volume));
        if standby.primary == node && !is_doubtful() {
            let order = order(state, standby, standby.node, Vec::new());
            orders.sends.push(order);
        } else if standby.node == node {
            let tasks = sample_tasks(state, cluster, standby);
            let mut order = order(state, standby, standby.primary, tasks);
            if is_doubtful() {
                order.fence = None;
            }
            orders.receives.push(order);
        }
    }
    for volume in state.volumes().pinned() {
        if let ExpectedContent::Imported(upload) = volume.content
            && volume.node == Some(node)
        {
            orders.kept.insert(upload);
        }
        if volume.generation > 1 {
            orders.replaced.push(volume.marker());
        }
    }
    Some(orders)
}

/// Returns whether a promotion or a move waits for the reports of the standby's nodes.
#[must_use]
pub fn is_awaited(state: &State, standby: &Standby) -> bool {
    let mut operations = state.operations().active.iter();
    standby.promotion.is_some()
        || operations
            .any(|operation| of_move(state, operation).is_some_and(|used| used.id == standby.id))
}

fn order(state: &State, standby: &Standby, peer: NodeId, tasks: Vec<Assignment>) -> StandbyOrder {
    let volumes = standby
        .volumes
        .keys()
        .filter_map(|name| state.volumes().get(name));
    StandbyOrder {
        id: standby.id,
        stack: standby.stack.clone(),
        peer,
        peer_address: state
            .node(peer)
            .map(|node| node.address.clone())
            .unwrap_or_default(),
        claims: volumes.map(Volume::claim).collect(),
        settings: standby.settings,
        fence: standby.fence,
        step: step(state, standby),
        tasks,
    }
}

fn step(state: &State, standby: &Standby) -> StandbyStep {
    if let Some(promotion) = standby.promotion {
        return StandbyStep::Seal(promotion.version);
    }
    for operation in &state.operations().active {
        if operation.step == OperationStep::FinalCopy
            && let Some((stopped, _)) = &operation.stopped
            && of_move(state, operation).is_some_and(|used| used.id == standby.id)
        {
            return StandbyStep::LastRound(*stopped);
        }
    }
    StandbyStep::Rounds
}

/// Returns one task of each service that mounts a volume of the standby.
fn sample_tasks(state: &State, cluster: &Cluster, standby: &Standby) -> Vec<Assignment> {
    let names = standby.volumes.keys().cloned().collect();
    let mut tasks = VolumeGroup::of_all(state, names).tasks(state);
    tasks.dedup_by_key(|task| task.service_id);
    tasks
        .into_iter()
        .map(|task| assign::assignment(state, &cluster.spec, task))
        .collect()
}
