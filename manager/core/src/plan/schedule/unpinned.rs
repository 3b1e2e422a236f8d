//! Places a task that no volume keeps on a node yet.

use std::sync::Arc;

use muster_types::{
    id::NodeId,
    service::Service,
    task::{Slot, Template},
    waiting::{FilterFailure, VolumeObstacle, WaitingOn},
};

use super::{Placer, StartCondition, pins};
use crate::plan::draft::Draft;

impl Placer<'_> {
    /// A task that binds volumes makes a lasting choice, also for the services that will mount them later.
    pub(super) fn place_unpinned(
        &mut self,
        draft: &Draft<'_>,
        service: &Service,
        template: &Arc<Template>,
        slot: Slot,
        start: StartCondition,
    ) -> Result<NodeId, WaitingOn> {
        let pins = draft.pins();
        if let Some(node) = pins.node_in_swarm(service, slot) {
            let placed = self.decide_among(service, template, slot, Some((node, false)), start);
            // On another node, it would start without its data.
            let mut mounts = template.spec.container.mounts.iter();
            if placed.is_ok() || mounts.any(|mount| service.spec.pinning(mount).is_some()) {
                return placed;
            }
        }
        let candidates = pins.candidates(service, template, slot);
        let has_paths = |node: &NodeId| {
            candidates
                .as_ref()
                .is_none_or(|all| all.nodes.contains(node))
        };
        let companion = pins.companion(service, template, slot);
        if let Some((volume, node)) = companion.filter(|(_, node)| has_paths(node)) {
            match self.decide_among(service, template, slot, Some((node, false)), start) {
                Ok(node) => return Ok(node),
                // A new leader will know soon.
                Err(WaitingOn::NoSuitableNode { rejections, .. })
                    if matches!(rejections.first(), Some((_, FilterFailure::NodeUnknown))) =>
                {
                    let node = crate::volumes::node_name(self.state, node);
                    let rejection = FilterFailure::NodeUnknown;
                    return Err(pins::waiting(
                        volume,
                        VolumeObstacle::Node { node, rejection },
                    ));
                }
                Err(_) => {}
            }
        }
        let joint = pins
            .with_joint_constraints(service, template, slot)
            .map(Arc::new);
        let demanded = joint.as_ref().unwrap_or(template);
        if let Some(placed) = self.place_by_home(draft, service, demanded, slot, start) {
            return placed;
        }
        let mut rejected = None;
        for template in joint.iter().chain([template]) {
            let best = self.decide(service, template, slot, start);
            if let Some(node) = best.as_ref().ok().filter(|node| has_paths(node)) {
                return Ok(*node);
            }
            for node in candidates.iter().flat_map(|all| &all.nodes) {
                match self.decide_among(service, template, slot, Some((*node, false)), start) {
                    Ok(node) => return Ok(node),
                    Err(why) => rejected = Some(why),
                }
            }
            if candidates.as_ref().is_none_or(|all| !all.have_files) {
                rejected = best.err();
            }
        }
        rejected.map_or_else(|| self.decide(service, template, slot, start), Err)
    }
}
