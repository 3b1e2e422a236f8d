//! Checks that the node is below the service's limit of replicas. A replica is a slot. The old and
//! the new task of one slot, side by side in a start-first replacement, count as one.

use muster_types::waiting::FilterFailure;

use crate::plan::schedule::offer::{NodeOffer, PlacementRequest};

pub(super) fn check(
    want: &PlacementRequest<'_>,
    offer: &NodeOffer<'_>,
) -> Result<(), FilterFailure> {
    match want.template.spec.placement.max_replicas_per_node {
        Some(max) if offer.replicas >= max => Err(FilterFailure::MaxReplicas(max)),
        Some(_) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{plan::schedule::fixture, state::counts::NodeUse};

    #[test]
    fn the_limit_itself_may_be_reached_and_not_passed() {
        let mut template = fixture::template();
        let node = fixture::node(1);
        let in_use = NodeUse::default();
        let mut checked = |max, replicas| {
            template.spec.placement.max_replicas_per_node = max;
            check(
                &fixture::want(&template),
                &fixture::offer(&node, &in_use, replicas),
            )
        };
        assert_eq!(checked(None, 1_000), Ok(()));
        assert_eq!(checked(Some(2), 1), Ok(()));
        assert_eq!(checked(Some(2), 2), Err(FilterFailure::MaxReplicas(2)));
    }
}
