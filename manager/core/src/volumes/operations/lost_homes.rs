//! Chooses the node to which a volume is restored after its stack has lost its home.
//!
//! The choice is that of a drain. So volumes that are restored one after another come to one node, and join the tasks
//! that have started elsewhere.

use muster_types::id::NodeId;

use super::moves::VolumeGroup;
use crate::{cluster::liveness::ClusterView, plan::schedule::home, volumes::homes::Application};

/// Returns the best other node for the volume, or `None` if it belongs at no home or no node takes it.
#[must_use]
pub fn successor(view: ClusterView<'_>, name: &str) -> Option<NodeId> {
    let state = view.state;
    let lost = state.volumes().get(name)?.node?;
    let application = state
        .stacks()
        .map(|stack| Application::of(state, stack))
        .find(|application| application.volumes(state).contains_key(name))?;
    let group = VolumeGroup::of(state, name);
    let volume_nodes = application.volumes(state);
    let mut nodes = home::successors(view, &application, lost);
    // The ranking ignores the data of services that have no replicas now.
    nodes.sort_by_key(|node| !volume_nodes.values().any(|holder| holder == node));
    nodes
        .into_iter()
        .find(|node| *node != lost && group.check_target(view, *node).is_ok())
}
