//! A node must have the task's devices, and enough free ones of each generic resource. Its agent chooses which.

use muster_types::{node::Node, privileges::ALL, waiting::FilterFailure};

use crate::plan::schedule::offer::{NodeOffer, PlacementRequest};

fn present(node: &Node, class: &str) -> u32 {
    node.description
        .as_ref()
        .and_then(|node| node.devices.resources.get(class))
        .copied()
        .unwrap_or(0)
}

pub(super) fn check(want: &PlacementRequest<'_>, node: &Node) -> Result<(), FilterFailure> {
    let wanted = &want.template.spec.container.options.privileges;
    for device in &wanted.devices {
        if node
            .description
            .as_ref()
            .is_none_or(|node| !node.devices.names.contains(&device.source))
        {
            return Err(FilterFailure::Device(device.source.clone()));
        }
    }
    for (class, count) in &wanted.resources {
        let needed = if *count == ALL { 1 } else { *count };
        if present(node, class) < needed {
            return Err(FilterFailure::Device(format!("{class}={needed}")));
        }
    }
    Ok(())
}

pub(super) fn check_free(
    want: &PlacementRequest<'_>,
    offer: &NodeOffer<'_>,
) -> Result<(), FilterFailure> {
    for (class, count) in &want.template.spec.container.options.privileges.resources {
        let all = present(offer.node, class);
        let taken = offer.in_use.devices.get(class).unwrap_or(&0);
        if taken + u64::from(all.min(*count)) > all.into() {
            return Err(FilterFailure::DevicesTaken(class.clone()));
        }
    }
    Ok(())
}
