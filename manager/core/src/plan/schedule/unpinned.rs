//! Places a task that no volume keeps on a node yet.

use std::sync::Arc;

use muster_types::{
    id::NodeId,
    service::Service,
    task::{Slot, Template},
    waiting::{FilterFailure, VolumeObstacle, WaitingOn},
};

use super::{Placer, StartCondition, pins};

impl Placer<'_> {
    /// A task that binds volumes makes a lasting choice, also for the services that will mount them later.
    pub(super) fn place_unpinned(
        &mut self,
        pins: &pins::Pins<'_>,
        service: &Service,
        template: &Arc<Template>,
        slot: Slot,
        start: StartCondition,
    ) -> Result<NodeId, WaitingOn> {
        if let Some((volume, node)) = pins.companion(service, template, slot) {
            match self.decide_among(service, template, slot, Some((node, false)), start) {
                Ok(node) => return Ok(node),
                // A new leader will know soon.
                Err(WaitingOn::NoSuitableNode { rejections, .. })
                    if matches!(rejections.first(), Some((_, FilterFailure::NodeUnknown))) =>
                {
                    let (node, rejection) = (
                        crate::volumes::node_name(self.state, node),
                        FilterFailure::NodeUnknown,
                    );
                    return Err(pins::waiting(
                        volume,
                        VolumeObstacle::Node { node, rejection },
                    ));
                }
                Err(_) => {}
            }
        }
        let joint = pins.with_joint_constraints(service, template, slot);
        let for_all =
            joint.and_then(|joint| self.decide(service, &Arc::new(joint), slot, start).ok());
        for_all.map_or_else(|| self.decide(service, template, slot, start), Ok)
    }
}
