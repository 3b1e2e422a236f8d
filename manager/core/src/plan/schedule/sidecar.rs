//! Finds the node of a sidecar, which shares the network of another service's first task.

use muster_types::{
    id::NodeId,
    task::{Slot, Template},
    waiting::{FilterFailure, WaitingOn},
};

use crate::plan::draft::Draft;

/// Returns the node of the owner's newest task, or `None` if the template is no sidecar's. `required` is the node that
/// the sidecar cannot leave.
pub(super) fn node(
    draft: &Draft<'_>,
    template: &Template,
    slot: Slot,
    required: Option<NodeId>,
) -> Result<Option<NodeId>, WaitingOn> {
    let Some(name) = &template.spec.container.options.network_of else {
        return Ok(None);
    };
    let required = match slot {
        Slot::Node(node) => Some(node),
        Slot::Number(_) => required,
    };
    let state = draft.state();
    let found = state.service_named(name).and_then(|owner| {
        let stored = if owner.spec.mode.is_global() {
            let slots = state
                .nodes()
                .map(|node| node.id)
                .filter(|node| required.is_none_or(|own| own == *node));
            slots
                .flat_map(|node| state.tasks_of_slot(owner.id, Slot::Node(node)))
                .collect::<Vec<_>>()
        } else {
            state
                .tasks_of_slot(owner.id, Slot::Number(1))
                .collect::<Vec<_>>()
        };
        let placed = draft.tasks_of_slot(&stored).filter(|task| {
            task.is_active()
                && task
                    .node_id
                    .is_some_and(|node| required.is_none_or(|own| own == node))
        });
        placed
            .max_by_key(|task| (task.created_at, task.id))?
            .node_id
    });
    found.map(Some).ok_or_else(|| {
        let nodes = required.map_or_else(
            || u32::try_from(state.nodes().count()).unwrap_or(u32::MAX),
            |_| 1,
        );
        WaitingOn::NoSuitableNode {
            nodes,
            rejections: vec![(nodes, FilterFailure::NetworkOwner(name.clone()))],
        }
    })
}
