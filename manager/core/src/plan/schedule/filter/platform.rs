//! Checks that the node has one of the image's platforms. A constraint on the architecture takes the
//! place of this check, for nodes that emulate other CPU architectures.

use muster_types::{node::Node, placement::NodeField, waiting::FilterFailure};

use super::PlacementRequest;

pub(super) fn check(want: &PlacementRequest<'_>, node: &Node) -> Result<(), FilterFailure> {
    let placement = &want.template.spec.placement;
    let mut constraints = placement.constraints.iter();
    let is_chosen = constraints.any(|constraint| constraint.field == NodeField::PlatformArch);
    let Some(description) = node.description.as_ref().filter(|_| !is_chosen) else {
        return Ok(());
    };
    let platforms = &placement.platforms;
    if platforms.is_empty()
        || platforms
            .iter()
            .any(|one| one.runs_on(&description.os, &description.arch))
    {
        Ok(())
    } else {
        Err(FilterFailure::Platform(platforms.clone()))
    }
}
