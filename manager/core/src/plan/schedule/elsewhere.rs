//! Finds another node for the successor of a task that has stalled.

use std::collections::BTreeSet;

use muster_types::{id::NodeId, service::Service, task::Task};

use super::{Placer, StartCondition};
use crate::{plan::draft::Draft, volumes};

impl Placer<'_> {
    /// Returns a node outside of `avoided` for the successor of `task`, or `None` if none can take it.
    pub(in crate::plan) fn place_elsewhere(
        &mut self,
        draft: &Draft<'_>,
        service: &Service,
        task: &Task,
        start: StartCondition,
        avoided: &BTreeSet<NodeId>,
    ) -> Option<NodeId> {
        let state = self.state;
        let template = &task.template;
        if volumes::is_pinned(state, task) {
            return None;
        }
        let best = self
            .place(draft, service, template, task.slot, start)
            .ok()?;
        if !avoided.contains(&best) {
            return Some(best);
        }
        let pins = draft.pins();
        let mut mounts = template.spec.container.mounts.iter();
        let has_data_of_swarm = pins.node_in_swarm(service, task.slot).is_some()
            && mounts.any(|mount| service.spec.pinning(mount).is_some());
        if has_data_of_swarm
            || template.spec.network_owner().is_some()
            || pins.locate_sidecars(service, task.slot).is_some()
        {
            return None;
        }
        let with_paths = pins.candidates(service, template, task.slot);
        let counts = state.counts_of_service(service.id);
        let mut ranked = Vec::new();
        for node in state.nodes().map(|node| node.id) {
            let lacks_paths = with_paths
                .as_ref()
                .is_some_and(|candidates| !candidates.nodes.contains(&node));
            if lacks_paths || avoided.contains(&node) {
                continue;
            }
            let placed =
                self.decide_among(service, template, task.slot, Some((node, false)), start);
            if placed.is_ok() {
                let replicas = counts.and_then(|counts| counts.active.get(&node)).copied();
                ranked.push((replicas.unwrap_or(0), self.active_on(node), node));
            }
        }
        ranked.into_iter().min().map(|(.., node)| node)
    }
}
